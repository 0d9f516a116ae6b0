//! Tests of failover with MariaDB and MySQL.

use crate::{
    common::cluster::Cluster,
    mariadb::{
        operations::{LockHolder, wait_for_event, wait_for_value},
        rig::{EngineSetup, MARIADB, Writer, administer, cluster, has_rows, signal_database},
    },
};
use nix::sys::signal::Signal;
use std::path::PathBuf;

#[test]
fn no_acknowledged_row_is_lost() {
    lost_and_back(&MARIADB);
}

#[test]
fn killed_mariadb_loses_no_acknowledged_row() {
    killed(&MARIADB);
}

#[test]
fn mariadb_standby_with_errant_transactions_is_cloned() {
    written_to(&MARIADB);
}

/// An administrator writes on a standby, which creates an errant transaction.
pub fn written_to(make: &EngineSetup) {
    let cluster = cluster(make, &["a", "b", "c"]);
    let unlock = if make.name == "mysql" { "super_read_only" } else { "read_only" };
    administer(&cluster, "b", &format!("SET GLOBAL {unlock} = 0; INSERT INTO t.w VALUES (66)"));
    // The primary is idle, so no conflict can reveal the transaction.
    wait_for_value(&cluster, "b", "SELECT COUNT(*) FROM t.w", "0");
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    wait_for_value(&cluster, "b", "SELECT id FROM t.w ORDER BY id", "1");
    cluster.until_healthy();
    was_saved(&cluster, "b", 66);

    // The standby lacks a row that the primary then changes.
    let behind = format!(
        "SET GLOBAL {unlock} = 0; SET SESSION sql_log_bin = 0; DELETE FROM t.w WHERE id = 1"
    );
    administer(&cluster, "b", &behind);
    administer(&cluster, "a", "UPDATE t.w SET id = 2 WHERE id = 1");
    wait_for_value(&cluster, "b", "SELECT id FROM t.w ORDER BY id", "2");
    wait_for_value(&cluster, "c", "SELECT id FROM t.w ORDER BY id", "2");
    cluster.until_healthy();
    passed_over(cluster, unlock);
}

/// The primary is lost while b has an errant transaction. Commits waited for b or c, and c has
/// everything that b received, so c is promoted.
fn passed_over(mut cluster: Cluster, unlock: &str) {
    cluster.until_protected_by(2);
    // While the cluster is paused, no member is promoted and b has no clone source.
    cluster.ok(&["pause"]);
    cluster.kill_members(&["a"]);
    cluster.until("the loss is noted", |cluster| cluster.events_of(&["lost-in-pause"]).pop());
    administer(&cluster, "b", &format!("SET GLOBAL {unlock} = 0; INSERT INTO t.w VALUES (67)"));
    cluster.ok(&["resume"]);
    cluster.primary_is("c");
    administer(&cluster, "c", "INSERT INTO t.w VALUES (3)");
    cluster.run("a");
    cluster.until_healthy();
    for member in ["a", "b", "c"] {
        wait_for_value(&cluster, member, "SELECT id FROM t.w ORDER BY id", "2\n3");
    }
    was_saved(&cluster, "b", 67);
}

/// Asserts that this row was salvaged to a file, and that an event names the file.
fn was_saved(cluster: &Cluster, member: &str, row: u64) {
    let saved = std::fs::read_dir(cluster.member(member).dir.join("salvage")).unwrap();
    // Saved tables are in directories beside the files of saved transactions.
    let has_row = |path: &PathBuf| {
        path.is_file() && std::fs::read_to_string(path).unwrap().contains(&format!("@1={row}"))
    };
    let file = saved.map(|file| file.unwrap().path()).find(has_row).expect("it was saved");
    let name = file.file_name().unwrap().to_str().unwrap();
    wait_for_event(cluster, member, name);
}

/// The primary's host fails under writes and returns. A switchover follows.
pub fn lost_and_back(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b", "c"]);
    let writer = Writer::direct(&cluster, 0);
    writer.until_written(50);
    cluster.kill_members(&["a"]);
    writer.until_written(50);
    let written = writer.stop();
    let change = cluster.last_change();
    let second = change["primary"].as_str().unwrap().to_owned();
    assert_ne!(second, "a");
    has_rows(&cluster, &second, &written);

    // The old primary's first login fails, and its retry must not restore its primary state. The
    // read lock keeps the new primary's agent from unlocking the accounts.
    let lock = "SET SESSION sql_log_bin = 0; ALTER USER sempre_async_a@'%' ACCOUNT LOCK; FLUSH TABLES WITH READ LOCK";
    let lock = LockHolder::start(&cluster, make, &second, lock);
    cluster.run("a");
    cluster.until_logged("a", "job=\"rejoin\"");
    lock.release(&cluster, &second);
    cluster.until_healthy();
    has_rows(&cluster, "a", &written);
    // `read_only` alone does not stop a privileged user.
    let locks = if make.name == "mysql" { "super_read_only" } else { "read_only" };
    assert_eq!(administer(&cluster, "a", &format!("SELECT @@global.{locks}")), "1\n");

    let writer = Writer::direct(&cluster, 1_000_000);
    writer.until_written(50);
    cluster.switchover(&["--to", "a"]);
    cluster.primary_is("a");
    writer.until_written(50);
    let written = writer.stop();
    cluster.until_healthy();
    for member in ["a", "b", "c"] {
        has_rows(&cluster, member, &written);
    }
}

/// `kill -9` of the database alone.
pub fn killed(make: &EngineSetup) {
    let cluster = cluster(make, &["a", "b", "c"]);
    let writer = Writer::direct(&cluster, 0);
    writer.until_written(50);
    signal_database(&cluster, "a", Signal::SIGKILL);
    writer.until_written(50);
    let written = writer.stop();
    let status = cluster.until_healthy();

    // Operator commands on the healthy cluster.
    let standby = if status["primary"] == "b" { "c" } else { "b" };
    cluster.ok(&["restart", standby]);
    cluster.until_healthy();
    cluster.ok(&["failover", "--to", standby, "--yes"]);
    cluster.primary_is(standby);
    cluster.until_healthy();
    for member in ["a", "b", "c"] {
        has_rows(&cluster, member, &written);
    }
}
