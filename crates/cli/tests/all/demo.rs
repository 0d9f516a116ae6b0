//! Tests of `sempre demo --json` with real databases.

use crate::common::{demo::Demo, processes_below, psql, sempre, told, until};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

impl Demo {
    fn member(&self, number: usize) -> &Value {
        &self.ready["members"][number]
    }

    fn status(&self) -> Option<Value> {
        let (code, out, _) = self.sempre(&["status", "--json"]);
        (code == 0).then(|| serde_json::from_str(&out).unwrap())
    }

    fn sql(&self, dsn: &str, statement: &str) -> String {
        let mut command = psql();
        let (code, out, err) =
            told(command.args([self.text(dsn), "-c", statement]).output().unwrap());
        assert_eq!(code, 0, "{statement}: {err}");
        out.trim().to_owned()
    }

    fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        nix::sys::signal::kill(pid, signal).unwrap();
    }
}

/// The nice value of a process.
fn nice(pid: &str) -> i64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // Field 19 is the 17th field after the name in parentheses.
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').nth(16).unwrap().parse().unwrap()
}

/// Whether this process may raise priorities (CAP_SYS_NICE).
fn may_raise_priority() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let held = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap().trim();
    u64::from_str_radix(held, 16).unwrap() >> 23 & 1 == 1
}

#[test]
fn three_members_serve_switch_over_and_stop() {
    let mut demo = Demo::start("", &[]);
    assert_eq!(demo.ready["members"].as_array().unwrap().len(), 3);
    let first = demo.member(0).clone();
    assert!(PathBuf::from(first["data_dir"].as_str().unwrap()).join("PG_VERSION").exists());
    // Where permitted, the agent and the guard have a higher priority than the database.
    let (agent, guard) =
        (nice(&first["agent_pid"].to_string()), nice(&first["guard_pid"].to_string()));
    if nice("self") >= 0 && may_raise_priority() {
        assert_eq!((agent, guard), (-10, -10));
    }
    let pid_file =
        fs::read_to_string(format!("{}/postmaster.pid", first["data_dir"].as_str().unwrap()));
    assert!(nice(pid_file.unwrap().lines().next().unwrap()) >= 0);
    for pid in ["agent_pid", "guard_pid"] {
        let pid = first[pid].as_u64().unwrap();
        assert!(PathBuf::from(format!("/proc/{pid}")).exists());
    }

    // A row written through one port is read through the other.
    demo.sql("read_write", "create table t (i int); insert into t values (1)");
    assert_eq!(demo.sql("read_write", "select pg_is_in_recovery()"), "f");
    assert_eq!(demo.sql("read_only", "select pg_is_in_recovery()"), "t");
    until("the row is read from a standby", || {
        let mut command = psql();
        let output = command.args([demo.text("read_only"), "-c", "select i from t"]).output();
        output.ok().filter(|output| output.stdout == b"1\n")
    });

    // Operator commands.
    let status = demo.status().unwrap();
    assert_eq!(status["primary"], "m1");
    assert_eq!(status["writable"], true);
    assert_eq!(status["sync"]["record"]["members"].as_array().unwrap().len(), 2);
    let (code, out, err) = demo.sempre(&["--json", "switchover", "--to", "m2", "--yes"]);
    assert_eq!(code, 0, "{err}");
    let done: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(done["primary"], "m2");
    assert!(done["stall_ms"].is_u64(), "{out}");
    demo.sql("read_write", "insert into t values (2)");
    let (code, out, _) = demo.sempre(&["history"]);
    assert!(code == 0 && out.contains("m1 → m2") && out.contains("switchover"), "{out}");
    demo.console_shows("", "Accepting writes on m2");
    demo.console_shows("/backups", "has no backup repository");
    let (code, _, err) = demo.sempre(&["switchover", "--to", "m9", "--yes"]);
    assert!(code == 3 && err.contains("SEMPRE-0020"), "{err}");
    let (code, _, err) = demo.sempre(&["config", "set", "postgresql.work_mem=7MB"]);
    assert_eq!(code, 0, "{err}");
    until("the parameter is in force", || {
        (demo.sql("read_write", "show work_mem") == "7MB").then_some(())
    });

    // A killed agent is restarted and reconnects to the same guard.
    let agent = first["agent_pid"].as_i64().unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(agent).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    let status = until("the agent is back", || {
        demo.status()
            .filter(|s| s["answered_by"] == "m1" && s["agent"]["pid"].as_i64() != Some(agent))
    });
    assert_eq!(status["agent"]["guard_pid"], first["guard_pid"]);
    assert_eq!(demo.sql("read_write", "select count(*) from t"), "2");

    // Shutdown.
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
    assert!(demo.folder.path().join("m1/data/PG_VERSION").exists(), "a named folder stays");
}

#[test]
fn two_sites_switch_over_and_back_through_one_router() {
    let mut demo = Demo::start("", &["--sites", "2", "--members", "2"]);
    let sites = demo.ready["sites"].as_array().unwrap().clone();
    let names = |site: &Value| -> Vec<Value> {
        site["members"].as_array().unwrap().iter().map(|m| m["name"].clone()).collect()
    };
    assert_eq!([&sites[0]["name"], &sites[1]["name"]], ["east", "west"]);
    assert_eq!([names(&sites[0]), names(&sites[1])], [["m1", "m2"], ["m3", "m4"]]);
    assert_eq!(sites[0]["config"], demo.ready["config"]);
    assert_eq!(sites[0]["members"], demo.ready["members"]);
    demo.sql("read_write", "create table t (i int); insert into t values (0)");
    demo.console_shows("", "west follows east");

    let west = sites[1]["config"].as_str().unwrap();
    for (count, site) in [(1, &sites[1]), (2, &sites[0])] {
        let mut command = sempre();
        command.args(["--config", west, "--json", "site", "switchover", "--yes"]);
        let (code, out, err) = told(command.output().unwrap());
        assert_eq!(code, 0, "{err}");
        assert_eq!(serde_json::from_str::<Value>(&out).unwrap()["site"], site["name"]);
        assert_eq!(demo.sql("read_write", "select count(*) from t"), count.to_string());
        demo.sql("read_write", "insert into t values (1)");
        let port: u64 = demo.sql("read_write", "show port").parse().unwrap();
        let members = site["members"].as_array().unwrap();
        assert!(members.iter().any(|member| member["database_port"] == port), "{port}");
        until("both sites are ready for a site switchover", || {
            let ready = |site: &Value| {
                let mut command = sempre();
                command.args(["--config", site["config"].as_str()?, "--json", "site", "status"]);
                let status: Value = serde_json::from_slice(&command.output().ok()?.stdout).ok()?;
                (status["not_ready"].is_null() && status["switchover"] == false).then_some(())
            };
            sites.iter().try_for_each(ready)
        });
    }

    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
}

#[test]
fn impossible_sites_are_refused_before_anything_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("demo");
    for (arguments, expected) in [
        ("--sites 0", "0 is not in 1..=2"),
        ("--sites 3", "3 is not in 1..=2"),
        ("--sites two", "invalid value 'two' for '--sites"),
        ("--sites 2 --engine mongodb", "replica set cannot have a standby site"),
        ("--sites 2 --engine mariadb --topology group", "one primary with standbys"),
    ] {
        let mut command = sempre();
        command.args(["demo", "--dir"]).arg(&dir).args(arguments.split(' '));
        let (code, _, err) = told(command.output().unwrap());
        assert!(code != 0 && err.contains(expected) && !dir.exists(), "{arguments}: {err}");
    }
}

#[test]
fn demo_switches_over_with_mariadb_standbys() {
    switches_over("mariadb", "standbys", None);
}

#[test]
fn demo_switches_over_with_galera_group() {
    switches_over("mariadb", "group", None);
}

#[test]
#[ignore = "needs MySQL"]
fn demo_switches_over_with_mysql_group() {
    let named = std::env::var_os("SEMPRE_MYSQLD").map(PathBuf::from);
    let mysqld = named.unwrap_or_else(|| "/var/tmp/sempre-mysql/usr/sbin/mysqld".into());
    switches_over("mysql", "group", mysqld.parent());
}

/// Runs a switchover in a demo. The demo checks client connections before it reports that it is
/// ready.
fn switches_over(engine: &str, topology: &str, mysql: Option<&Path>) {
    let mut command = sempre();
    command.envs(mysql.map(|folder| ("SEMPRE_MYSQL_BIN", folder)));
    let mut demo = Demo::by(&mut command, "", &["--engine", engine, "--topology", topology]);
    assert!(demo.text("read_write").starts_with("mysql://"));
    assert_eq!(demo.status().unwrap()["writable"], true);
    // Members report the group size with their next heartbeat.
    let size = (topology == "group").then_some(3_u64);
    until("all three see each other", || {
        let status = demo.status().unwrap();
        let sizes =
            status["members"].as_array()?.iter().map(|m| m["database"]["group"]["size"].as_u64());
        sizes.eq([size; 3]).then_some(())
    });
    until("the switchover is done", || {
        let (code, _, err) = demo.sempre(&["switchover", "--to", "m2", "--yes"]);
        assert!(code == 0 || err.contains("has just connected"), "{err}");
        (code == 0).then_some(())
    });
    demo.console_shows("", "Accepting writes on m2");
    demo.console_shows("", "lag 0 txns");
    demo.console_shows("/history", "m1 → m2");
    demo.console_shows("/backups", "This cluster has no backup repository");
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
}

#[test]
fn killed_demo_leaves_no_processes() {
    // When run as root, the members' user cannot access this directory.
    let mut demo = Demo::start("private/demo", &["--members", "1"]);
    let home = demo.home().to_owned();
    assert_eq!(demo.sql("read_only", "select 1"), "1");
    assert!(!processes_below(&home).is_empty());
    demo.child.kill().unwrap();
    demo.child.wait().unwrap();
    until("all is gone", || processes_below(&home).is_empty().then_some(()));
    if home.parent() == Some(Path::new("/tmp")) {
        assert_eq!(fs::read_link(demo.folder.path().join("private/demo/cluster")).unwrap(), home);
    }
}
