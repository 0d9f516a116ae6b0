//! Planned stops, short pauses and servers that were started by hand.

use crate::common::{
    Background, base_port,
    cluster::{Cluster, data, dsn, query, signal, witness},
    conditions::warning,
    program, route, sempre, until,
    writer::{Writer, connect},
};
use nix::{sys::signal::Signal, unistd::Pid};
use sempre_model::Condition;
use serde_json::Value;
use std::{
    fs,
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::CommandExt,
    },
    process::{Command, Stdio},
};
use tokio::runtime::Runtime;

/// One client session. Any error fails the test.
struct Session(Runtime, tokio_postgres::Client);

impl Session {
    fn open(dsn: &str) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(connect(dsn));
        Self(runtime, client)
    }

    fn run(&self, statements: &str) {
        self.0.block_on(self.1.batch_execute(statements)).unwrap();
    }
}

/// Starts `sempre route run`. Returns it with the address of its read-write port.
fn standalone_router(cluster: &Cluster) -> (Background, String) {
    let members: Vec<_> = cluster.members.iter().map(|member| member.rest()).collect();
    let port = base_port();
    let router = route(&members.join(","), "127.0.0.1", port, &[]);
    let address = dsn("127.0.0.1", port);
    until("the router leads to the primary", || query(&address, "select 1").ok());
    (router, address)
}

fn member<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap()
}

/// Waits until a member has been silent for longer than both the lease and the routers' wait, which
/// is 5 s more than `detect_ms`.
fn until_long_silent(cluster: &Cluster, name: &str) -> Value {
    let policy = cluster.json(&["config", "show"])["policy"].take();
    let [lease_ms, detect_ms] =
        ["lease_ttl_ms", "detect_ms"].map(|key| policy[key].as_u64().unwrap());
    cluster.until_status("the agent has long been silent", |status| {
        member(status, name)["age_ms"].as_u64() > Some(lease_ms.max(detect_ms + 5_000) + 500)
    })
}

fn start(names: &[&str]) -> Cluster {
    Cluster::start(names.iter().map(|name| data(name)).collect(), &[])
}

fn has_event(cluster: &Cluster, rule: &str) -> bool {
    cluster.events().iter().any(|event| event["rule"] == rule)
}

fn database_log(cluster: &Cluster, name: &str) -> String {
    fs::read_to_string(cluster.member(name).dir.join("log/postgresql.log")).unwrap()
}

/// Runs `pg_ctl` on a member's data directory, as its owner.
fn pg_ctl(cluster: &Cluster, name: &str, arguments: &[&str]) {
    let data_dir = cluster.data_dir(name);
    let owner = fs::metadata(&data_dir).unwrap();
    let mut command = Command::new(program("pg_ctl"));
    command.uid(owner.uid()).gid(owner.gid()).current_dir("/").arg("-D").arg(&data_dir);
    command.arg("-l").arg(cluster.member(name).dir.join("by-hand.log")).args(arguments);
    assert!(command.stdout(Stdio::null()).status().unwrap().success(), "{arguments:?}");
}

#[test]
fn agent_that_does_not_return_ends_in_a_clean_shutdown_and_a_failover() {
    let mut cluster = start(&["m1", "m2", "m3"]);
    // The guard begins no shutdown while the lease lasts, so the hold must be the longer one.
    cluster.ok(&["config", "set", "agent_restart_ms=10s"]);
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    cluster.stop_agent("m1");
    let status = cluster
        .until_status("another member serves", |s| s["primary"] != "m1" && s["writable"] == true);
    assert!(database_log(&cluster, "m1").trim_end().ends_with("database system is shut down"));
    cluster.run("m1");
    cluster.until_healthy();

    // A primary that is lost in maintenance mode is replaced only on the operator's request.
    let primary = status["primary"].as_str().unwrap();
    let rows = writer.stop();
    cluster.ok(&["maintenance", "on"]);
    cluster.kill_members(&[primary]);
    assert_eq!(until_long_silent(&cluster, primary)["primary"], primary);
    cluster.ok(&["maintenance", "off", "--force"]);
    cluster.until_status("another member serves", |s| {
        s["primary"] != primary && s["writable"] == true
    });
    cluster.has_rows(&rows);
}

#[test]
fn primary_of_two_voters_outlives_a_restart_of_the_other_agent() {
    let mut cluster = start(&["m1", "m2"]);
    let (server, route) = (cluster.postmaster("m1"), cluster.member("m1").read_write());
    assert!(cluster.ok(&["status"]).contains("two voters tolerate no failure"));
    cluster.stop_agent("m2");
    until_long_silent(&cluster, "m2");
    query(&route, "insert into w values (1)").unwrap();
    cluster.run("m2");
    cluster.until_healthy();
    assert_eq!(cluster.postmaster("m1"), server);
}

#[test]
fn machine_shutdown_switches_over_and_stops_the_database_cleanly() {
    let mut cluster = start(&["m1", "m2", "m3"]);
    // The agent of m1 runs where systemd says that the machine shuts down.
    let bin = cluster.folder.path().join("bin");
    fs::create_dir(&bin).unwrap();
    fs::write(bin.join("systemctl"), "#!/bin/sh\necho stopping\nexit 1\n").unwrap();
    fs::set_permissions(bin.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    cluster.stop_agent("m1");
    let mut agent = sempre();
    agent.arg("--config").arg(&cluster.member("m1").config).arg("run").stderr(Stdio::null());
    agent.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    let mut agent = Background(agent.spawn().unwrap());
    assert_eq!(cluster.until_healthy()["primary"], "m1");

    let session = Session::open(&cluster.member("m2").read_write());
    session.run("insert into w values (1)");
    signal(Pid::from_raw(agent.0.id().try_into().unwrap()), Signal::SIGTERM);
    assert!(agent.0.wait().unwrap().success());
    session.run("insert into w values (2)");
    assert_eq!(cluster.last_change()["cause"], "switchover");
    assert_eq!(cluster.postmaster("m1"), None);
    assert!(database_log(&cluster, "m1").trim_end().ends_with("database system is shut down"));
    cluster.has_rows(&[1, 2]);
}

#[test]
fn server_started_by_hand_is_killed_and_a_hung_standby_is_restarted() {
    let mut cluster = start(&["m1", "m2", "m3"]);
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    // In a pause, the agent does not start the database before pg_ctl does.
    cluster.ok(&["pause"]);
    pg_ctl(&cluster, "m1", &["restart", "--mode=fast", "--no-wait"]);
    cluster.until("the server is killed", |c| has_event(c, "unmanaged-server").then_some(()));
    cluster.ok(&["resume"]);
    let status = cluster.until_healthy();
    writer.goes_on();
    cluster.has_rows(&writer.stop());

    let mut names = ["m1", "m2", "m3"].into_iter();
    let standby = names.find(|name| status["primary"] != *name).unwrap();
    let hung = cluster.postmaster(standby).unwrap();
    cluster.ok(&["config", "set", "hang_ms=2s"]);
    signal(Pid::from_raw(hung), Signal::SIGSTOP);
    cluster.until("the standby is restarted", |c| c.postmaster(standby).filter(|pid| *pid != hung));
    assert!(has_event(&cluster, "hung-standby"));
    cluster.until_healthy();

    // Without an agent, the guard kills the server.
    cluster.stop_agent(standby);
    pg_ctl(&cluster, standby, &["restart", "--mode=fast", "--no-wait"]);
    let guard_log = cluster.member(standby).dir.join("run/guard.log");
    until("the guard kills the server", || {
        fs::read_to_string(&guard_log).ok()?.contains("that no guard started").then_some(())
    });
}

#[test]
fn maintenance_mode_keeps_the_primary_and_its_sessions() {
    let mut cluster = start(&["m1", "m2", "m3"]);
    let (_router, standalone) = standalone_router(&cluster);

    let (server, generation) =
        (cluster.postmaster("m1"), cluster.until_healthy()["generation"].clone());

    let session = Session::open(&standalone);
    session.run("select 1");

    // In maintenance mode, every agent can be stopped or killed.
    cluster.ok(&["maintenance", "on"]);
    cluster.refused(&["switchover", "--yes"], "maintenance mode");
    cluster.refused(&["resume"], "maintenance off");
    cluster.kill_agent("m1");
    until_long_silent(&cluster, "m1");
    cluster.refused(&["maintenance", "off"], "--force");
    cluster.stop_agent("m2");
    cluster.stop_agent("m3");
    session.run("insert into w values (-3)");
    query(&standalone, "insert into w values (-4)").unwrap();
    for name in ["m1", "m2", "m3"] {
        cluster.run(name);
    }
    cluster.until_status("the agents are back", |status| {
        status["writable"] == true && status["raft"]["quorum"] == true
    });
    cluster.ok(&["maintenance", "off"]);
    assert_eq!(cluster.until_healthy()["generation"], generation);
    assert_eq!(cluster.postmaster("m1"), server);

    // The lease needs renewals again: without its agent, the primary is stopped and replaced.
    cluster.kill_agent("m1");
    cluster.until_successor("m1");
    assert_eq!(cluster.postmaster("m1"), None);
    cluster.has_rows(&[-3, -4]);
}

mod smoke {
    use super::*;

    #[test]
    fn agent_restart_keeps_the_primary_and_its_sessions() {
        let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
        let (_router, standalone) = standalone_router(&cluster);
        let (routes, server) =
            ([cluster.member("m2").read_write(), standalone], cluster.postmaster("m1"));

        // Open transactions and new sessions work while the primary's agent is stopped.
        let sessions = routes.each_ref().map(|route| Session::open(route));
        sessions[0].run("begin; insert into w values (-1)");
        sessions[1].run("begin; insert into w values (-2)");
        cluster.stop_agent("m1");
        let status = until_long_silent(&cluster, "m1");
        assert_eq!(status["writable"], true, "{status}");
        assert!(warning(&status, Condition::LeaseHeld, "").is_some(), "{status}");
        sessions.iter().for_each(|session| session.run("commit"));
        for route in &routes {
            assert_eq!(query(route, "select count(*) from w").unwrap(), "2");
        }
        cluster.refused(&["failover", "--to", "m2", "--allow-data-loss", "--yes"], "lease is held");
        cluster.refused(&["maintenance", "off", "--force"], "still runs");
        cluster.run("m1");
        assert_eq!(cluster.until_healthy()["generation"], 1);
        assert_eq!(cluster.postmaster("m1"), server);
        cluster.has_rows(&[-1, -2]);
    }
}
