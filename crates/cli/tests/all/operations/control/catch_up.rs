//! A standby that is far behind gets its WAL without a clone.

use super::{primary, start};
use crate::common::cluster::Cluster;
use std::{fs, os::unix::fs::MetadataExt};

/// A clone would replace the data directory.
fn data_inode(cluster: &Cluster, member: &str) -> u64 {
    fs::metadata(cluster.data_dir(member)).unwrap().ino()
}

/// Writes a row in each of ten segments of 4 MB. `is_safe` says when the next checkpoint may remove WAL.
fn write_segments(cluster: &Cluster, member: &str, is_safe: impl Fn(&Cluster) -> Option<()>) {
    let insert = "insert into w select count(*) from w; select pg_switch_wal()";
    for _ in 0..10 {
        cluster.sql(member, insert);
        cluster.until("the WAL has a copy", &is_safe);
        cluster.sql(member, "checkpoint");
    }
}

#[test]
fn standby_and_former_primary_take_removed_wal_from_a_repository() {
    let settings = ["slot_max_wal_bytes=16MB", "postgresql.wal_keep_size=0"];
    let mut cluster = start(&["m1", "m2", "m3"], &settings);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    let is_archived = |cluster: &Cluster| {
        (cluster.status()?["repositories"][0]["lag_bytes"].as_u64()? < 4096).then_some(())
    };
    let returns = |cluster: &mut Cluster, member: &str, rows: &str| {
        let inode = data_inode(cluster, member);
        cluster.run(member);
        cluster.until_event(&format!("{member} takes it from the repository main"));
        cluster.until_sql(member, "select count(*) from w", rows);
        cluster.until_healthy();
        assert_eq!(data_inode(cluster, member), inode);
    };

    cluster.stop("m3");
    write_segments(&cluster, "m1", is_archived);
    returns(&mut cluster, "m3", "10");

    // This WAL begins with a new timeline.
    cluster.stop("m1");
    cluster.until_successor("m1");
    write_segments(&cluster, &primary(&cluster), is_archived);
    returns(&mut cluster, "m1", "20");
}

#[test]
fn standby_that_replays_a_backlog_keeps_receiving_wal() {
    let settings = ["durability=async", "slot_max_wal_bytes=16MB", "postgresql.wal_keep_size=0"];
    let mut cluster = start(&["m1", "m2", "m3"], &settings);
    let inode = data_inode(&cluster, "m3");
    cluster.sql("m3", "alter system set recovery_min_apply_delay = '1h'");
    cluster.sql("m3", "select pg_reload_conf()");
    cluster.until_sql("m3", "show recovery_min_apply_delay", "1h");
    cluster.sql("m1", "create table backlog ()");
    cluster.until_sql("m3", super::replay::REPLAY_WAIT, "RecoveryApplyDelay");
    cluster.stop("m3");
    cluster.run("m3");
    cluster.until_sql("m3", super::replay::REPLAY_WAIT, "RecoveryApplyDelay");

    let is_short = "select pg_current_wal_lsn() - restart_lsn < 10 << 20 \
        from pg_replication_slots where slot_name = 'sempre_m3'";
    write_segments(&cluster, "m1", |cluster| (cluster.sql("m1", is_short) == "t").then_some(()));
    assert_eq!(cluster.sql("m3", "select count(*) from pg_stat_wal_receiver"), "0");
    cluster.sql("m3", "alter system reset recovery_min_apply_delay");
    cluster.sql("m3", "select pg_reload_conf()");
    cluster.until_sql("m3", "select count(*) from w", "10");
    cluster.until_healthy();
    assert_eq!(data_inode(&cluster, "m3"), inode);
}
