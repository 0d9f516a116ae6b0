//! Tables that replication or a clone leaves out.

use super::fail_over;
use crate::{
    common::cluster::{Cluster, Spec, data},
    mariadb::{
        operations::{LockHolder, count_events, wait_for_event, wait_for_value},
        rig::{EngineSetup, MARIADB, administer, cluster, cluster_of, mysql},
    },
};
use sempre_model::Condition;
use std::fs;

#[test]
fn mariadb_unlogged_tables_abort_a_switchover_and_prevent_a_clone() {
    unlogged_tables(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_unlogged_tables_abort_a_switchover_and_prevent_a_clone() {
    unlogged_tables(&mysql());
}

fn unlogged_tables(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b", "c"]);
    cluster.until_protected_by(2);
    administer(
        &cluster,
        "a",
        "SET sql_log_bin = 0; INSERT INTO t.w VALUES (1); CREATE TABLE t.`odd``name` (id INT PRIMARY KEY)",
    );
    let (code, _, error) = cluster.at("a", &["switchover", "--to", "b", "--yes"]);
    assert!(code != 0 && error.contains("t.w") && error.contains("odd`name"), "{error}");
    cluster.primary_is("a");
    cluster.until_condition(
        Condition::TablesDiffer,
        "b lacks tables or rows that a has: t.odd`name, t.w",
    );

    // The former primary cannot apply this row, and would be cloned.
    let primary = fail_over(&mut cluster, "a");
    administer(&cluster, &primary, "INSERT INTO t.w VALUES (1)");
    cluster.run("a");
    cluster.until_warning("its data are kept");
    assert_eq!(administer(&cluster, "a", "SHOW TABLES FROM t"), "odd`name\nw\n");
    cluster.ok(&["reinit", "a", "--yes"]);
    cluster.until_healthy();
}

#[test]
fn mariadb_unlogged_load_into_an_empty_table_is_named() {
    unlogged_load(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_unlogged_load_into_an_empty_table_is_named() {
    unlogged_load(&mysql());
}

fn unlogged_load(make: &EngineSetup) {
    let cluster = cluster(make, &["a", "b"]);
    // Replication can leave a queue empty on one side, so that table is not named.
    administer(
        &cluster,
        "a",
        "CREATE TABLE t.queue (id INT PRIMARY KEY); INSERT INTO t.queue VALUES (1); DELETE FROM t.queue; \
         SET sql_log_bin = 0; INSERT INTO t.queue VALUES (2); INSERT INTO t.w VALUES (1)",
    );
    cluster.until_condition(Condition::TablesDiffer, "b lacks tables or rows that a has: t.w\"");

    // A table that cannot be read stays on the list that prevents a clone.
    let lock = LockHolder::start(&cluster, make, "a", "LOCK TABLES t.w WRITE");
    administer(&cluster, "a", "SET sql_log_bin = 0; CREATE TABLE t.later (id INT PRIMARY KEY)");
    cluster.until_condition(
        Condition::TablesDiffer,
        "b lacks tables or rows that a has: t.later, t.w",
    );
    lock.release(&cluster, "a");

    // The same holds if the other member cannot read it.
    let sql = "SET GLOBAL read_only = 0; LOCK TABLES t.w WRITE";
    let _lock = LockHolder::start(&cluster, make, "b", sql);
    administer(&cluster, "a", "SET sql_log_bin = 0; RENAME TABLE t.later TO t.renamed");
    cluster.until_condition(
        Condition::TablesDiffer,
        "b lacks tables or rows that a has: t.renamed, t.w",
    );
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_clone_waits_until_myisam_tables_are_converted() {
    let mut cluster = cluster(&mysql(), &["a"]);
    administer(
        &cluster,
        "a",
        "CREATE TABLE t.old (id INT PRIMARY KEY) ENGINE = MyISAM; INSERT INTO t.old VALUES (1)",
    );
    cluster.place(Spec { more: mysql().config, ..data("b") });
    cluster.join("b");
    cluster.until_warning("would lack the rows of t.old");
    administer(&cluster, "a", "ALTER TABLE t.old ENGINE = InnoDB");
    wait_for_value(&cluster, "b", "SELECT id FROM t.old", "1");
}

#[test]
fn mariadb_unlogged_row_is_saved_before_a_clone() {
    unlogged_row(&cluster(&MARIADB, &["a", "b", "c"]), "sql_log_bin");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_unlogged_row_is_saved_before_a_clone() {
    unlogged_row(&cluster(&mysql(), &["a", "b", "c"]), "sql_log_bin");
}

#[test]
fn galera_unlogged_row_is_saved_before_a_clone() {
    unlogged_row(&cluster_of(&MARIADB, "group", &["a", "b", "c"]), "wsrep_on");
}

/// The table is empty nowhere, so only a later conflict reveals the row.
fn unlogged_row(cluster: &Cluster, logging: &str) {
    let sql = format!(
        "CREATE TABLE t.notes (id INT PRIMARY KEY, note TEXT); INSERT INTO t.notes VALUES (1, ''); \
         SET {logging} = 0; INSERT INTO t.notes VALUES (2, 'only on a')"
    );
    administer(cluster, "a", &sql);
    cluster.switchover(&["--to", "b"]);
    cluster.until_healthy();
    administer(cluster, "b", "INSERT INTO t.notes VALUES (2, 'from b')");
    wait_for_event(cluster, "a", "its data directory is saved in");
    wait_for_value(cluster, "a", "SELECT note FROM t.notes WHERE id = 2", "from b");
    // After a kill, the row may be only in the redo log.
    let saved = fs::read_dir(cluster.member("a").dir.join("salvage")).unwrap().flatten();
    let files = saved.flat_map(|copy| ["t/notes.ibd", "ib_logfile0"].map(|f| copy.path().join(f)));
    assert!(files.flat_map(fs::read).any(|bytes| bytes.windows(9).any(|w| w == b"only on a")));
}

#[test]
fn mariadb_memory_table_causes_no_endless_clones() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    let sql = "CREATE TABLE t.m (n INT) ENGINE = MEMORY; INSERT INTO t.m VALUES (0)";
    administer(&cluster, "a", sql);
    wait_for_value(&cluster, "b", "SELECT n FROM t.m", "0");
    administer(&cluster, "b", "SET sql_log_bin = 0; DELETE FROM t.m");
    let clones = |cluster: &Cluster| count_events(cluster, "b", "it was cloned again");
    for round in [1, 2] {
        administer(&cluster, "a", "UPDATE t.m SET n = n + 1");
        cluster.until("b was cloned", |cluster| (clones(cluster) == round).then_some(()));
    }
    administer(&cluster, "a", "UPDATE t.m SET n = n + 1");
    cluster.until_warning("remove the cause of the repeated clones");
    administer(&cluster, "a", "ALTER TABLE t.m ENGINE = InnoDB");
    cluster.ok(&["reinit", "b", "--yes"]);
    wait_for_value(&cluster, "b", "SELECT n FROM t.m", "3");
    assert_eq!(clones(&cluster), 2);
}
