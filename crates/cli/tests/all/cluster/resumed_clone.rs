//! A clone that a change of primary interrupts.

use crate::common::{
    Background,
    cluster::{Cluster, data, signal},
    processes_below,
};
use nix::{sys::signal::Signal, unistd::Pid};
use std::time::{Duration, Instant};

/// Interrupts a clone of m1 with `change`. Returns the log line of its completion.
fn resumed_after(change: impl FnOnce(&mut Cluster)) -> String {
    // The new member clones the primary, which is in its zone.
    let specs = vec![data("m1").zone("a"), data("m2").zone("b"), data("m3").zone("a")];
    let mut cluster = Cluster::start(specs, &[]);
    let fill = "create table big as select n, repeat(md5(n::text), 30) as f from generate_series(1, 250000) n";
    cluster.sql("m1", fill);
    let content = |cluster: &Cluster, member| {
        cluster.try_sql(member, "select sum(hashtext(big::text)) from big").ok()
    };
    let expected = cluster.until("m2 has the table", |cluster| content(cluster, "m2"));

    let reinit = cluster.member("m2").command().args(["reinit", "m3", "--yes"]).spawn();
    let mut reinit = Background(reinit.unwrap());
    let staging = sempre_fs_util::beside(&cluster.data_dir("m3"), "clone");
    let began = Instant::now();
    while sempre_fs_util::bytes_below(&staging.join("base")) < 80 << 20 {
        assert!(began.elapsed() < Duration::from_secs(120), "m3 is not cloned");
        std::thread::sleep(Duration::from_millis(2));
    }
    // Stopped processes hear nothing of the source's end, as after the loss of its host.
    for line in processes_below(&staging).iter().filter(|line| line.contains("pg_basebackup")) {
        signal(Pid::from_raw(line.split(' ').next().unwrap().parse().unwrap()), Signal::SIGSTOP);
    }
    assert_eq!(reinit.0.try_wait().unwrap(), None, "the command waits for the clone");
    change(&mut cluster);

    let line = cluster.until("m3 completes its clone", |cluster| {
        let log = cluster.member("m3").log();
        log.lines().find(|line| line.contains("completed an interrupted clone")).map(str::to_owned)
    });
    assert_eq!(cluster.until("m3 runs", |cluster| content(cluster, "m3")), expected);
    assert!(!staging.exists());
    assert!(reinit.0.wait().unwrap().success());
    line
}

#[test]
fn clone_continues_from_the_new_primary_if_its_source_is_lost() {
    let line = resumed_after(|cluster| cluster.kill_members(&["m1"]));
    assert!(line.contains("source=m2"), "{line}");
}

#[test]
fn clone_keeps_its_source_and_its_files_after_a_switchover() {
    let line = resumed_after(|cluster| drop(cluster.switchover(&["--to", "m2"])));
    let reused: u64 = line.rsplit("reused_bytes=").next().unwrap().parse().unwrap();
    assert!(line.contains("source=m1") && reused > 50 << 20, "{line}");
}
