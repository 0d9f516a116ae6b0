//! Tables that replication or a clone leaves out.

use super::{fail_over, protected_by};
use crate::{
    common::cluster::{Spec, data},
    mariadb::{
        operations::{patient, wait_for_value, wait_for_warning},
        rig::{EngineSetup, MARIADB, administer, mysql},
    },
};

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
    let mut cluster = patient(make, &["a", "b", "c"]);
    protected_by(&cluster, 2);
    administer(
        &cluster,
        "a",
        "SET sql_log_bin = 0; INSERT INTO t.w VALUES (1); CREATE TABLE t.`odd``name` (id INT PRIMARY KEY)",
    );
    let (code, _, error) = cluster.at("a", &["switchover", "--to", "b", "--yes"]);
    assert!(code != 0 && error.contains("t.w") && error.contains("odd`name"), "{error}");
    cluster.primary_is("a");
    wait_for_warning(&cluster, "b lacks tables or rows that a has: t.odd`name, t.w");

    // The former primary cannot apply this row, and would be cloned.
    let primary = fail_over(&mut cluster, "a");
    administer(&cluster, &primary, "INSERT INTO t.w VALUES (1)");
    cluster.run("a");
    wait_for_warning(&cluster, "its data are kept");
    assert_eq!(administer(&cluster, "a", "SHOW TABLES FROM t"), "odd`name\nw\n");
    cluster.ok(&["reinit", "a", "--yes"]);
    cluster.until_healthy();
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_clone_waits_until_myisam_tables_are_converted() {
    let mut cluster = patient(&mysql(), &["a"]);
    administer(
        &cluster,
        "a",
        "CREATE TABLE t.old (id INT PRIMARY KEY) ENGINE = MyISAM; INSERT INTO t.old VALUES (1)",
    );
    cluster.place(Spec { more: mysql().config, ..data("b") });
    cluster.join("b");
    wait_for_warning(&cluster, "would lack the rows of t.old");
    administer(&cluster, "a", "ALTER TABLE t.old ENGINE = InnoDB");
    wait_for_value(&cluster, "b", "SELECT id FROM t.old", "1");
}
