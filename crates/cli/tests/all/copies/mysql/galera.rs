//! A state transfer of Galera destroys no transaction that only one member has.

use crate::{
    common::cluster::Cluster,
    mariadb::{
        group::waits,
        operations::wait_for_event,
        rig::{MARIADB, administer, cluster_of, try_to_administer},
    },
};
use std::{fs, path::PathBuf};

fn saved_copies(cluster: &Cluster, member: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.member(member).dir.join("salvage")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn member_that_returns_after_a_forced_bootstrap_saves_its_commits() {
    let mut cluster = cluster_of(&MARIADB, "group", &["a", "b", "c"]);
    cluster.switchover(&["--to", "c"]);
    cluster.primary_is("c");
    cluster.stop("b");
    cluster.stop("a");
    administer(&cluster, "c", "CREATE TABLE t.last (id INT PRIMARY KEY) SELECT 1 AS id");
    cluster.kill_members(&["c"]);
    cluster.run("a");
    cluster.run("b");
    cluster.until("the group waits for c", waits);
    cluster.ok_at("a", &["failover", "--to", "a", "--allow-data-loss", "--yes"]);
    cluster.primary_is("a");
    cluster.run("c");
    wait_for_event(&cluster, "c", "its data directory is saved");
    cluster.until_healthy();

    assert_eq!(administer(&cluster, "c", "SHOW TABLES FROM t LIKE 'last'"), "");
    let [copy] = &saved_copies(&cluster, "c")[..] else { panic!("c has no single copy") };
    assert!(copy.join("t/last.ibd").exists());
    assert_eq!(saved_copies(&cluster, "b"), Vec::<PathBuf>::new(), "a has all that b had");
}

#[test]
fn outvoted_primary_saves_its_data() {
    let cluster = cluster_of(&MARIADB, "group", &["a", "b", "c"]);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    administer(&cluster, "a", "SET wsrep_on = 0; INSERT INTO t.w VALUES (2), (3)");
    // The other members cannot apply this.
    let _ = try_to_administer(&cluster, "a", "UPDATE t.w SET id = 4 WHERE id = 2");
    wait_for_event(&cluster, "a", "its data directory is saved");
    assert_eq!(saved_copies(&cluster, "a").len(), 1);
}
