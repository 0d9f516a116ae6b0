//! Cascading replication (`replicate_from`).

use crate::{
    common::cluster::{Cluster, data},
    mariadb::rig::{EngineSetup, MARIADB, Writer, cluster_with, has_rows, try_to_administer},
};

#[test]
fn cascaded_mariadb_standby_survives_loss_of_upstream() {
    survives_failures(&MARIADB);
}

/// The intermediate standby fails and returns; then the primary fails.
pub fn survives_failures(make: &EngineSetup) {
    let last = data("c").tags("replicate_from = \"b\"");
    let mut cluster = cluster_with(make, "standbys", vec![data("a"), data("b"), last]);
    // Commits wait for b, and never for c's acknowledgements to b.
    serves(&cluster, "a", &["sempre_sync_b"]);
    serves(&cluster, "b", &["sempre_async_c"]);
    let writer = Writer::direct(&cluster, 0);
    writer.until_written(50);
    let written = writer.stop();
    has_rows(&cluster, "c", &written);

    cluster.kill_members(&["b"]);
    serves(&cluster, "a", &["sempre_sync_c"]);
    let writer = Writer::direct(&cluster, 1_000_000);
    writer.until_written(50);
    // When b returns, it lacks what c has received from a meanwhile.
    cluster.run("b");
    serves(&cluster, "b", &["sempre_async_c"]);
    serves(&cluster, "a", &["sempre_sync_b"]);
    writer.until_written(50);
    let written = writer.stop();
    has_rows(&cluster, "c", &written);
    let log = cluster.member("c").log();
    assert!(!log.contains("this member must be cloned again"), "c had nothing of its own");

    let writer = Writer::direct(&cluster, 2_000_000);
    writer.until_written(50);
    cluster.kill_members(&["a"]);
    writer.until_written(50);
    let written = writer.stop();
    cluster.run("a");
    cluster.until_healthy();
    for member in ["a", "b", "c"] {
        has_rows(&cluster, member, &written);
    }
}

/// Waits until exactly these accounts replicate from this member.
fn serves(cluster: &Cluster, member: &str, accounts: &[&str]) {
    let receivers = "SELECT USER FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%' ORDER BY USER";
    cluster.until(&format!("{member} serves {accounts:?}"), |cluster| {
        let found = try_to_administer(cluster, member, receivers).ok()?;
        found.lines().eq(accounts.iter().copied()).then_some(())
    });
}
