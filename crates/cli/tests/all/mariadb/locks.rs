//! The locks of an administrator, and tables that prevent a switchover in a group.

use crate::{
    common::cluster::Cluster,
    mariadb::{
        operations::LockHolder,
        rig::{EngineSetup, MARIADB, administer, cluster_of, mysql},
    },
};
use sempre_model::Condition;

const ALL: [&str; 3] = ["a", "b", "c"];
pub const READ_LOCK: &str = "FLUSH TABLES WITH READ LOCK";

/// Holds a lock on the primary `a` until the status reports `condition`, and `blocked` has waited for
/// longer than any detection of a failure takes. Calls `meanwhile` before it releases the lock.
pub fn keeps_primary(
    cluster: &Cluster,
    make: &EngineSetup,
    (lock, blocked): (&str, &str),
    condition: Condition,
    meanwhile: impl FnOnce(),
) {
    cluster.ok(&["config", "set", "hang_ms=6s"]);
    let generation = cluster.until_healthy()["generation"].clone();
    let find = |filter: &str| {
        let sql = format!("SELECT ID FROM information_schema.PROCESSLIST WHERE {filter}");
        administer(cluster, "a", &sql).trim().parse::<u64>().ok()
    };
    let holder = LockHolder::start(cluster, make, "a", lock);
    std::thread::scope(|scope| {
        // The client ends by itself if an assertion fails.
        let statements = format!("SET lock_wait_timeout = 90; {blocked}");
        let client = scope.spawn(move || administer(cluster, "a", &statements));
        cluster.until("the statement has waited", |_| {
            find(&format!("INFO = '{blocked}' AND STATE LIKE 'Waiting for%lock' AND TIME >= 12"))
        });
        let is_global = condition == Condition::NotWritable;
        // By default, neither server shows the holders of locks.
        let words = match is_global {
            true => format!(" {} (", find("INFO LIKE 'DO SLEEP%'").unwrap()),
            false => "does not show the holder".into(),
        };
        let status = cluster.until_condition(condition, &words);
        assert_eq!(status["writable"], !is_global, "{lock}: {status:#}");
        meanwhile();
        holder.release(cluster, "a");
        client.join().unwrap();
    });
    assert_eq!(cluster.until_healthy()["generation"], generation, "{lock}");
}

fn read_lock_keeps_primary(cluster: &Cluster, make: &EngineSetup) {
    let statements = (READ_LOCK, "INSERT INTO t.w VALUES (1)");
    keeps_primary(cluster, make, statements, Condition::NotWritable, || ());
}

/// A dump on the target of a switchover must not stop the writes. The primary is `a`.
fn read_lock_of_the_next_primary_is_ended(cluster: &Cluster, make: &EngineSetup) {
    let _dump = LockHolder::start(cluster, make, "c", READ_LOCK);
    administer(cluster, "a", "INSERT INTO t.w VALUES (101)");
    cluster.switchover(&["--to", "c"]);
    cluster.primary_is("c");
    cluster.until_event("c disconnected clients");
    administer(cluster, "c", "INSERT INTO t.w VALUES (102)");
    assert_eq!(administer(cluster, "c", "SELECT id FROM t.w WHERE id > 100"), "101\n102\n");
    cluster.until_healthy();
    cluster.switchover(&["--to", "a"]);
    cluster.primary_is("a");
}

#[test]
fn mariadb_locks_are_reported_and_cause_no_failover() {
    let cluster = cluster_of(&MARIADB, "standbys", &ALL);
    read_lock_keeps_primary(&cluster, &MARIADB);
    let stage = |name: &str| format!("BACKUP STAGE START; BACKUP STAGE {name}");
    for (lock, blocked, condition) in [
        (stage("BLOCK_COMMIT"), "INSERT INTO t.w VALUES (2)", Condition::NotWritable),
        (stage("BLOCK_DDL"), "CREATE TABLE t.x (id INT PRIMARY KEY)", Condition::StatementsBlocked),
        ("LOCK TABLES t.w READ".into(), "INSERT INTO t.w VALUES (3)", Condition::StatementsBlocked),
    ] {
        keeps_primary(&cluster, &MARIADB, (lock.as_str(), blocked), condition, || ());
    }
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_locks_are_reported_and_cause_no_failover() {
    let make = mysql();
    let cluster = cluster_of(&make, "standbys", &ALL);
    read_lock_keeps_primary(&cluster, &make);
    let statements = ("LOCK INSTANCE FOR BACKUP", "CREATE TABLE t.x (id INT PRIMARY KEY)");
    keeps_primary(&cluster, &make, statements, Condition::StatementsBlocked, || ());
}

#[test]
#[ignore = "needs MySQL"]
fn group_replication_keeps_its_primary_under_a_read_lock() {
    let make = mysql();
    let cluster = cluster_of(&make, "group", &ALL);
    read_lock_keeps_primary(&cluster, &make);
    read_lock_of_the_next_primary_is_ended(&cluster, &make);
}

#[test]
fn galera_keeps_its_primary_under_a_read_lock_and_with_myisam_rows() {
    let cluster = cluster_of(&MARIADB, "group", &ALL);
    read_lock_keeps_primary(&cluster, &MARIADB);
    read_lock_of_the_next_primary_is_ended(&cluster, &MARIADB);

    let sql =
        "CREATE TABLE t.old (id INT PRIMARY KEY) ENGINE = MyISAM; INSERT INTO t.old VALUES (1)";
    administer(&cluster, "a", sql);
    cluster.exits("b", &["switchover", "--yes"], 3, "only the primary has: MYISAM table t.old");
    cluster.switchover(&["--to", "b", "--force"]);
    cluster.primary_is("b");
}
