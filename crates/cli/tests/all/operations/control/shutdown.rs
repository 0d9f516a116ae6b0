//! A restart waits for a shutdown that advances, and reports one that it had to force.

use super::start;
use crate::common::cluster::{Cluster, data, signal};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{
    process::Command,
    time::{Duration, Instant},
};

#[test]
#[ignore = "needs strace"]
fn restart_waits_for_a_slow_checkpoint_and_reports_a_stuck_one() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let fill =
        "create unlogged table carts as select ''::char(1000) from generate_series(1, 10000)";
    cluster.sql("m1", fill);
    let checkpointer =
        || cluster.until("the checkpointer runs", |c| c.backend("m1", "checkpointer"));
    let pid = checkpointer().to_string();
    let delay = "inject=pwrite64,pwritev:delay_enter=10000";
    let mut tracer = Command::new("strace")
        .args(["-qqo", "/dev/null", "-e", delay, "-p", &pid])
        .spawn()
        .unwrap();
    cluster.until("the writes are delayed", |_| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        (!status.contains("TracerPid:\t0")).then_some(())
    });
    let began = Instant::now();
    cluster.ok(&["restart", "m1"]);
    tracer.wait().unwrap();
    assert!(began.elapsed() > Duration::from_secs(12), "the checkpoint was not slow");
    cluster.until_sql("m1", "select count(*) from carts", "10000");

    signal(checkpointer(), Signal::SIGSTOP);
    let (_, _, messages) = cluster.at("m1", &["restart", "m1"]);
    assert!(messages.contains("warning: m1: the shutdown made no progress"), "{messages}");
}

#[test]
fn silent_consumer_stays_connected_and_does_not_force_a_shutdown() {
    let cluster = start(&["m1", "m2"], &["postgresql.wal_level=logical"]);
    cluster.sql("m1", "select pg_create_logical_replication_slot('feed', 'test_decoding')");
    let dsn = cluster.member("m1").direct();
    let mut consumer = Command::new("pg_recvlogical")
        .args(["-d", &dsn, "-S", "feed", "--start", "--no-loop", "-f", "/dev/null"])
        .spawn()
        .unwrap();
    let active = "select active from pg_replication_slots where slot_name = 'feed'";
    cluster.until_sql("m1", active, "t");
    signal(Pid::from_raw(consumer.id().try_into().unwrap()), Signal::SIGSTOP);
    cluster.sql("m1", "create unlogged table carts as select 1; insert into w values (1)");
    // A member is disconnected after 5 s.
    std::thread::sleep(Duration::from_secs(7));
    let is_active = cluster.sql("m1", active);
    let (exit, _, messages) = cluster.at("m1", &["restart", "m1"]);
    consumer.kill().unwrap();
    consumer.wait().unwrap();
    assert_eq!((is_active.as_str(), exit), ("t", 0), "{messages}");
    cluster.until_sql("m1", "select count(*) from carts", "1");
}

#[test]
fn restarted_primary_does_not_commit_alone() {
    // The standbys reconnect only after the leader has seen the primary without them.
    let settings = ["postgresql.wal_retrieve_retry_interval=1s", "sync_timeout_ms=1s"];
    let cluster = start(&["m1", "m2", "m3"], &settings);
    let before = cluster.events();
    let is_alone = |event: &serde_json::Value| event.to_string().contains("relies on 0 of");
    assert!(before.iter().any(is_alone), "the first join is reported in these words");
    cluster.ok(&["restart", "m1"]);
    cluster.until_healthy();
    let mut events = cluster.events();
    events.retain(|event| !before.contains(event));
    assert!(!events.iter().any(is_alone), "{events:#?}");
}
