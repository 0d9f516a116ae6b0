//! Automatic rewinds save what they discard, and take one member at a time.

use crate::common::cluster::{Cluster, data, signal};
use nix::sys::signal::Signal;
use std::fs;

/// Makes a standby diverge.
fn promote(cluster: &Cluster, name: &str) {
    cluster.sql(name, "select pg_promote(false)");
}

#[test]
fn diverged_members_are_repaired_in_turn_and_only_if_their_wal_is_saved() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    // A rewind needs a checkpoint on the primary, so the first member keeps its turn meanwhile.
    let checkpointer = cluster.backend("m1", "checkpointer").unwrap();
    signal(checkpointer, Signal::SIGSTOP);
    promote(&cluster, "m2");
    promote(&cluster, "m3");
    cluster.until_status_says("waiting for the repair of");
    signal(checkpointer, Signal::SIGCONT);
    cluster.until_event("m2: rewound");
    cluster.until_event("m3: rewound");
    cluster.until_healthy();

    // Without its agent, m3 is written to until its first diverged segment is gone.
    cluster.kill_agent("m3");
    cluster.sql("m3", "select pg_promote()");
    let first = cluster.sql("m3", "select pg_walfile_name(pg_current_wal_lsn())");
    cluster.sql("m3", "set synchronous_commit = local; create table only_here as select 1");
    let table =
        cluster.data_dir("m3").join(cluster.sql("m3", "select pg_relation_filepath('only_here')"));
    cluster.sql("m3", "select pg_switch_wal(); checkpoint");
    fs::remove_file(cluster.data_dir("m3").join("pg_wal").join(first)).unwrap();
    cluster.run("m3");
    cluster.until_warning("m3 keeps its data");
    assert!(table.exists());
    cluster.ok(&["reinit", "m3", "--yes"]);
    cluster.until_healthy();
    assert!(cluster.try_sql("m3", "table only_here").unwrap_err().contains("does not exist"));
}
