//! `sempre operations`, and what the status and the history say of failures.

use crate::common::cluster::{Cluster, data, signal, witness};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{
    fs,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

fn id(cluster: &Cluster, kind: &str) -> String {
    cluster.operation(kind)["id"].to_string()
}

/// Starts a rolling restart, and suspends its command once it is registered.
fn suspended_rolling_restart(cluster: &Cluster) -> (Child, Pid) {
    let mut command = cluster.member("m1").command();
    let child = command.args(["restart", "--rolling"]).stderr(Stdio::piped()).spawn().unwrap();
    let pid = Pid::from_raw(child.id().try_into().unwrap());
    cluster.operation("rolling_restart");
    signal(pid, Signal::SIGSTOP);
    (child, pid)
}

mod smoke {
    use super::*;

    #[test]
    fn operations_are_listed_awaited_and_cancelled() {
        let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
        cluster.ok(&["switchover", "--at", "2099-01-01T00:00:00Z", "--yes"]);
        assert!(cluster.ok(&["status"]).contains("operation 1, switchover: it is scheduled"));
        cluster.ok(&["operations", "--cancel", "1", "--yes"]);
        cluster.refused(&["operations", "--wait", "1"], "an operator cancelled it");
        cluster.ok(&["restart", "m2"]);
        assert_eq!(
            cluster.ok(&["operations", "--wait", "2"]).trim(),
            "the restart of m2 has succeeded"
        );
        cluster.until_healthy();
        cluster.switchover(&[]);
        assert!(cluster.ok(&["operations", "--wait", "3"]).contains("switchover to m2"));
        assert_eq!(cluster.at("m1", &["operations", "--wait", "4"]).0, 2);
    }
}

#[test]
fn rolling_restart_refuses_a_rotation_and_stops_when_it_is_cancelled() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let (child, pid) = suspended_rolling_restart(&cluster);
    cluster.refused(&["rotate", "token", "--yes"], "a rolling restart is in progress");
    cluster.ok(&["operations", "--cancel", &id(&cluster, "rolling_restart"), "--yes"]);
    signal(pid, Signal::SIGCONT);
    let (code, _, error) = crate::common::told(child.wait_with_output().unwrap());
    assert!(code != 0 && error.contains("an operator cancelled it"), "{error}");
    assert_eq!(cluster.until_healthy()["primary"], "m1");
}

#[test]
fn rolling_restart_fails_when_its_command_is_killed() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let (mut child, _) = suspended_rolling_restart(&cluster);
    child.kill().unwrap();
    child.wait().unwrap();
    cluster.refused(&["operations", "--wait", &id(&cluster, "rolling_restart")], "interrupted");
}

#[test]
fn stall_includes_the_time_before_a_manual_failover() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    cluster.ok(&["pause"]);
    cluster.kill_database("m1");
    let (killed, outage) = (Instant::now(), Duration::from_secs(8));
    std::thread::sleep(outage);
    cluster.ok_at("m2", &["failover", "--to", "m2", "--allow-data-loss", "--yes"]);
    let stall = Duration::from_millis(cluster.last_change()["stall_ms"].as_u64().unwrap());
    let slack = Duration::from_secs(2);
    assert!((outage - slack..killed.elapsed() + slack).contains(&stall), "{stall:?}");
}

fn lose_data(cluster: &Cluster, member: &str) {
    let server = Pid::from_raw(cluster.postmaster(member).unwrap());
    signal(server, Signal::SIGSTOP);
    fs::rename(cluster.data_dir(member), cluster.folder.path().join("lost")).unwrap();
    signal(server, Signal::SIGKILL);
}

#[test]
fn status_advises_a_restore_when_the_only_data_are_lost() {
    let cluster = Cluster::start(vec![data("m1")], &["durability=async"]);
    lose_data(&cluster, "m1");
    let status = cluster.until_condition(sempre_model::Condition::DataMissing, "sempre restore");
    assert!(!status["oddities"].to_string().contains("wait for the automatic"), "{status}");
}

#[test]
fn primary_that_loses_its_data_is_replaced_although_a_restart_is_preferred() {
    let cluster =
        Cluster::start(vec![data("m1"), data("m2"), witness("m3")], &["on_crash=restart"]);
    lose_data(&cluster, "m1");
    cluster.primary_is("m2");
    assert_eq!(cluster.last_change()["cause"], "data_lost");
}

#[test]
fn removal_names_what_depended_on_the_member() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), witness("m3")], &[]);
    cluster.ok(&["config", "set", "preferred_member=m2"]);
    cluster.ok(&["switchover", "--to", "m2", "--at", "2099-01-01T00:00:00Z", "--yes"]);
    let (_, _, asked) = cluster.at("m1", &["remove", "m2"]);
    assert!(asked.contains("preferred_member names m2"), "{asked}");
    let said = cluster.ok(&["remove", "m2", "--yes"]);
    assert!(
        said.contains("preferred_member names m2") && said.contains("switchover to m2"),
        "{said}"
    );
    assert_eq!(cluster.operation("switchover")["state"], "failed");
}

#[test]
fn strict_primary_without_standbys_is_not_writable() {
    let specs = vec![data("m1"), data("m2"), crate::common::cluster::witness("m3")];
    let mut cluster = Cluster::start(specs, &[]);
    cluster.ok(&["config", "set", "strict=true"]);
    cluster.kill_members(&["m2"]);
    cluster.until_status("the status says that commits wait", |status| {
        let is_explained = status["oddities"].to_string().contains("writes are blocked");
        is_explained && status["writable"] == false && !status["lease"].is_null()
    });
    cluster.run("m2");
    assert_eq!(cluster.until_healthy()["writable"], true);
}

#[test]
fn primary_whose_commits_wait_for_a_paused_replay_is_not_writable() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let [primary, standby] = ["m1", "m2"].map(|name| cluster.member(name).direct());
    let sql = |dsn: &str, text| crate::common::cluster::query(dsn, text).unwrap();
    sql(&standby, "select pg_wal_replay_pause()");
    let write = "set synchronous_commit = remote_apply; insert into w values (1)";
    let writer = std::thread::spawn(move || sql(&primary, write));
    let status = cluster.until_field("/writable", false);
    assert!(status["oddities"].to_string().contains("remote_apply"), "{status}");
    sql(&standby, "select pg_wal_replay_resume()");
    writer.join().unwrap();
    cluster.until_healthy();
}

#[test]
fn primary_whose_files_keep_new_sessions_out_is_not_writable() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::start(vec![data("m1")], &["durability=async"]);
    let oid = cluster.sql("m1", "select oid from pg_database where datname = 'postgres'");
    let file = cluster.data_dir("m1").join("base").join(oid).join("PG_VERSION");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o000)).unwrap();
    cluster.until_condition(sempre_model::Condition::NotWritable, "Permission denied");
    assert_eq!(cluster.status().unwrap()["writable"], false);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.until_field("/writable", true);
}

#[test]
fn subscription_that_does_not_wait_for_the_standbys_is_reported() {
    let condition = sempre_model::Condition::SynchronousCommitWeakened;
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let source = "connection 'host=/nowhere' publication p with (connect = false)";
    cluster.sql("m1", &format!("create subscription feed {source}"));
    cluster.sql("m1", "alter subscription feed enable");
    cluster.until_condition(condition, "subscription feed");
    cluster.sql("m1", "alter subscription feed set (synchronous_commit = on)");
    cluster.until_condition_ends(condition);
}

#[test]
fn procedure_that_commits_in_a_loop_leaves_the_primary_writable() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let [primary, standby] = ["m1", "m2"].map(|name| cluster.member(name).direct());
    let sql = |dsn: &str, text| crate::common::cluster::query(dsn, text).unwrap();
    // The procedure then waits for the standby nearly all the time.
    sql(&standby, "alter system set recovery_min_apply_delay = '300ms'");
    sql(&standby, "select pg_reload_conf()");
    let write = "do $$ begin set synchronous_commit = remote_apply;
        for n in 1..30 loop insert into w values (n); commit; end loop; end $$";
    let writer = std::thread::spawn(move || sql(&primary, write));
    cluster.until("the procedure has ended", |cluster| {
        assert_eq!(cluster.status()?["writable"], true);
        writer.is_finished().then_some(())
    });
    writer.join().unwrap();
}
