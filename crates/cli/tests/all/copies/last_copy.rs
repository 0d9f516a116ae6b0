//! Clones and removals in clusters with a damaged page that no query has read.

use crate::{
    cluster::major_upgrade::layouts::Volume,
    common::cluster::{Cluster, data},
    mariadb::{
        operations::wait_for_value,
        rig::{MARIADB, administer, cluster},
    },
};
use std::{fs::File, os::unix::fs::FileExt};

const READ: &str = "select count(v) from orders";
const ROWS: &str = "20000";

/// Creates a table on the primary m1, and writes its pages on both members.
fn fill(cluster: &Cluster) {
    cluster.sql(
        "m1",
        "create table orders as select i, md5(i::text) v from generate_series(1, 20000) i",
    );
    cluster.sql("m1", "vacuum freeze orders");
    cluster.sql("m1", "checkpoint");
    let end = cluster.sql("m1", "select pg_current_wal_flush_lsn()");
    cluster.until_sql("m2", &format!("select pg_last_wal_replay_lsn() >= '{end}'"), "t");
    cluster.sql("m2", "checkpoint");
}

fn pair() -> Cluster {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    fill(&cluster);
    cluster
}

/// Changes a page on disk at `offset`. The server still has the intact page in its buffers.
fn damage(cluster: &Cluster, member: &str, offset: u64) {
    let path = cluster.sql(member, "select pg_relation_filepath('orders')");
    let file = File::options().write(true).open(cluster.data_dir(member).join(path)).unwrap();
    file.write_all_at(&[0xA5; 16], 5 * 8192 + offset).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn reinit_from_a_damaged_primary_keeps_the_only_intact_copy() {
    let cluster = pair();
    // `pg_basebackup` takes this for a recent LSN, and copies the page without verifying it.
    damage(&cluster, "m1", 0);
    // The scrub of m1 gets the page from m2.
    cluster.ok(&["reinit", "m2", "--wait", "--yes"]);
    cluster.until_sql("m2", READ, ROWS);
}

#[test]
fn new_member_is_cloned_from_the_primary_if_the_only_standby_is_damaged() {
    let mut cluster = pair();
    damage(&cluster, "m2", 4000);
    cluster.place(data("m3"));
    cluster.join("m3");
    cluster.until_sql("m3", READ, ROWS);
}

#[test]
#[ignore = "needs root: mounts a file system"]
fn reinit_without_room_has_the_source_repaired_before_it_removes_the_old_data() {
    let volume = Volume::new("500m");
    let mut cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    cluster.stop("m2");
    volume.take(&cluster.data_dir("m2"), "data");
    cluster.run("m2");
    cluster.until_sql(
        "m1",
        "select count(*) from pg_stat_replication where state = 'streaming'",
        "1",
    );
    fill(&cluster);
    damage(&cluster, "m1", 4000);
    cluster.ok(&["reinit", "m2", "--wait", "--yes"]);
    cluster.until_sql("m2", READ, ROWS);
}

#[test]
fn damaged_mariadb_primary_is_not_cloned_but_gives_way_and_is_replaced() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    let fill = "USE t; CREATE TABLE orders (i INT PRIMARY KEY, v CHAR(32)); \
        INSERT INTO orders SELECT seq, MD5(seq) FROM seq_1_to_20000";
    administer(&cluster, "a", fill);
    wait_for_value(&cluster, "b", "SELECT COUNT(v) FROM t.orders", ROWS);
    // A later purge would write the page again.
    let flush = "SET GLOBAL innodb_max_purge_lag_wait = 0; FLUSH TABLES t.orders FOR EXPORT";
    administer(&cluster, "a", flush);
    let file =
        File::options().write(true).open(cluster.data_dir("a").join("t/orders.ibd")).unwrap();
    file.write_all_at(&[0xA5; 16], 10 * 16384 + 4000).unwrap();
    file.sync_all().unwrap();

    let (code, _, error) = cluster.at("b", &["reinit", "b", "--wait", "--yes"]);
    assert_ne!(code, 0, "{error}");
    cluster.primary_is("b");
    cluster.until("a is cloned", |cluster| {
        cluster.events_of(&["reinit"]).iter().any(|it| it == "a was reinitialized").then_some(())
    });
    wait_for_value(&cluster, "a", "SELECT COUNT(v) FROM t.orders", ROWS);
}
