//! The MySQL variants of the MariaDB tests.

use crate::{
    common::{cluster::Cluster, conditions::warning},
    mariadb::{
        cascade, commits, failover, group,
        operations::{LockHolder, wait_for_value},
        rig::{
            administer, cluster_of, connect, mysql, routed, signal_database, trust,
            try_to_administer,
        },
        routing,
    },
};
use nix::sys::signal::Signal;
use sempre_model::Condition;

#[test]
#[ignore = "needs MySQL"]
fn mysql_failover_loses_no_acknowledged_row() {
    failover::lost_and_back(&mysql());
}

#[test]
#[ignore = "needs MySQL"]
fn killed_mysql_loses_no_acknowledged_row() {
    failover::killed(&mysql());
}

/// Standbys acknowledge transactions on receipt. The primary is lost while they are still applying
/// them.
#[test]
#[ignore = "needs MySQL"]
fn mysql_failover_keeps_unapplied_transactions() {
    let make = mysql();
    let mut cluster = cluster_of(&make, "standbys", &["a", "b", "c"]);
    let _holders =
        ["b", "c"].map(|name| LockHolder::start(&cluster, &make, name, "LOCK TABLES t.w READ"));
    administer(&cluster, "a", "INSERT INTO t.w VALUES (7)");
    cluster.kill_members(&["a"]);
    let primary = cluster.until_successor("a");
    assert_eq!(administer(&cluster, &primary, "SELECT id FROM t.w"), "7\n");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_sessions_survive_change_of_primary() {
    routing::carried(&mysql());
}

#[test]
#[ignore = "needs MySQL"]
fn status_warns_about_mysql_accounts_that_depend_on_an_address() {
    let cluster = cluster_of(&mysql(), "standbys", &["a", "b"]);
    administer(&cluster, "a", "CREATE USER ann@'10.%'");
    cluster.until_condition(Condition::AccountsDependOnAddress, "ann@10.%");
    administer(&cluster, "a", "DROP USER ann@'10.%'");
    cluster.until_healthy();
}

#[test]
#[ignore = "needs MySQL"]
fn a_group_of_mysql_loses_no_acknowledged_row() {
    group::survives_failures(&mysql());
}

#[test]
#[ignore = "needs MySQL"]
fn planned_stop_right_after_a_failure_keeps_the_mysql_group() {
    group::planned_stop_after_a_failure(&mysql(), &["restart", "b"]);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_member_serves_neither_writes_nor_old_data() {
    group::member_serves_neither_writes_nor_old_data(&mysql(), "FLUSH TABLES WITH READ LOCK");
}

/// In a group, MySQL refuses writes to a table without a primary key, and everything else
/// continues. The same cluster then takes writes on all members.
#[test]
#[ignore = "needs MySQL"]
fn mysql_group_refuses_writes_to_keyless_table() {
    let make = mysql();
    let cluster = group::without_a_key(&make);
    let refused = try_to_administer(&cluster, "a", "INSERT INTO t.plain VALUES (1)").unwrap_err();
    assert!(refused.contains("3098"), "{refused}");
    administer(
        &cluster,
        "a",
        "ALTER TABLE t.plain ADD PRIMARY KEY (w); INSERT INTO t.plain VALUES (1)",
    );
    for member in ["a", "b", "c"] {
        wait_for_value(&cluster, member, "SELECT w FROM t.plain", "1");
    }
    cluster.until_healthy();
    group::written_anywhere(&cluster, &make);
}

/// MySQL forgets at a savepoint that a write on another member has aborted the transaction.
#[test]
#[ignore = "needs MySQL"]
fn mysql_group_with_write_anywhere_warns_of_savepoints() {
    let cluster = cluster_of(&mysql(), "group", &["a", "b", "c"]);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    cluster.ok(&["config", "set", "write_anywhere=true"]);
    cluster.until("b takes writes", |cluster| {
        try_to_administer(cluster, "b", "INSERT INTO t.w VALUES (2)").ok()
    });

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut session = runtime.block_on(connect(&routed(&cluster, "a"), &trust(&cluster))).unwrap();
    runtime.block_on(session.run(["BEGIN", "DELETE FROM t.w WHERE id = 1"])).unwrap();
    administer(&cluster, "b", "UPDATE t.w SET id = 3 WHERE id = 1");
    wait_for_value(&cluster, "a", "SELECT id FROM t.w WHERE id = 3", "3");
    let error = runtime.block_on(session.run(["COMMIT"])).unwrap_err().to_string();
    assert!(error.contains("Lock deadlock"), "{error}");

    assert!(warning(&cluster.status().unwrap(), Condition::GroupSavepoints, "").is_none());
    administer(&cluster, "a", "BEGIN; SAVEPOINT s; COMMIT");
    cluster.until_condition(Condition::GroupSavepoints, "");
    cluster.ok(&["config", "set", "write_anywhere=false"]);
    cluster.until_condition_ends(Condition::GroupSavepoints);
}

/// The primary continues alone after the others have failed to apply a transaction. It then crashes,
/// and bootstraps the group again. One member learns of the transaction only when it joins.
#[test]
#[ignore = "needs MySQL"]
fn mysql_group_clones_its_members_after_an_applier_error() {
    let mut cluster = cluster_of(&mysql(), "group", &["a", "b", "c"]);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    for member in ["b", "c"] {
        wait_for_value(&cluster, member, "SELECT id FROM t.w", "1");
        let remove = "SET GLOBAL super_read_only = 0; SET sql_log_bin = 0; DELETE FROM t.w; SET GLOBAL super_read_only = 1";
        administer(&cluster, member, remove);
    }
    cluster.kill_members(&["c"]);
    cluster.until_status("c has left the sync set", |status| status["sync"]["record"]["k"] == 1);
    administer(&cluster, "a", "UPDATE t.w SET id = 2");
    cluster.until_status("a commits alone", |status| status["sync"]["observed"]["k"] == 0);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (3)");
    signal_database(&cluster, "a", Signal::SIGKILL);
    cluster.run("c");
    let status = cluster.until_status("all members are in the group", |status| {
        status["sync"]["observed"]["members"].as_array().is_some_and(|others| others.len() == 2)
    });
    assert_eq!(status["sync"]["observed"]["k"], 1);
    for member in ["a", "b", "c"] {
        let rows = administer(&cluster, member, "SELECT id FROM t.w ORDER BY id");
        assert_eq!(rows, "2\n3\n", "on {member}");
    }
}

/// An operator continues without the transactions of some members. Those members salvage them and
/// are cloned again.
#[test]
#[ignore = "needs MySQL"]
fn mysql_group_salvages_abandoned_transactions() {
    let make = mysql();
    let mut cluster = cluster_of(&make, "group", &["a", "b", "c"]);
    cluster.kill_members(&["b"]);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (66)");
    cluster.kill_members(&["a", "c"]);
    cluster.run("a");
    cluster.run("b");
    cluster.until("c is waited for", group::waits);
    cluster.ok_at("a", &["failover", "--to", "b", "--allow-data-loss", "--yes"]);
    cluster.primary_is("b");
    cluster.run("c");
    cluster.until_healthy();
    for member in ["a", "b", "c"] {
        assert_eq!(administer(&cluster, member, "SELECT id FROM t.w"), "", "on {member}");
    }
    assert!(was_saved(&cluster, "a") && was_saved(&cluster, "c"));
}

/// Whether row 66 was salvaged to a file.
fn was_saved(cluster: &Cluster, member: &str) -> bool {
    let saved = std::fs::read_dir(cluster.member(member).dir.join("salvage")).unwrap();
    let files = saved.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let mut texts = files.map(|file| std::fs::read_to_string(file).unwrap());
    texts.any(|text| text.contains("@1=66"))
}

#[test]
#[ignore = "needs MySQL"]
fn in_flight_mysql_commit_outcome_is_resolved() {
    commits::found_out(&mysql());
}

#[test]
#[ignore = "needs MySQL"]
fn cascaded_mysql_standby_survives_loss_of_upstream() {
    cascade::survives_failures(&mysql());
}

/// MySQL itself keeps replicating to such a standby.
#[test]
#[ignore = "needs MySQL"]
fn mysql_standby_with_errant_transactions_is_cloned() {
    failover::written_to(&mysql());
}
