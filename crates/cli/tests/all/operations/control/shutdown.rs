//! A restart waits for a shutdown that advances, and reports one that it had to force.

use super::{PATIENT, sql, until_sql};
use crate::common::cluster::{Cluster, data, signal};
use nix::sys::signal::Signal;
use std::{
    process::Command,
    time::{Duration, Instant},
};

#[test]
#[ignore = "needs strace"]
fn restart_waits_for_a_slow_checkpoint_and_reports_a_stuck_one() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    cluster.form(&PATIENT);
    let fill =
        "create unlogged table carts as select ''::char(1000) from generate_series(1, 10000)";
    sql(&cluster, "m1", fill);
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
    until_sql(&cluster, "m1", "select count(*) from carts", "10000");

    signal(checkpointer(), Signal::SIGSTOP);
    let (_, _, messages) = cluster.at("m1", &["restart", "m1"]);
    assert!(messages.contains("warning: m1: the shutdown made no progress"), "{messages}");
}
