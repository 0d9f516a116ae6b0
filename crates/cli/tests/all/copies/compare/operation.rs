//! The schedule, and comparisons that cannot finish.

use super::{assert_equal, compare, findings, start, stored};
use crate::{
    common::{cluster::query, told, until},
    mariadb::rig::{MARIADB, administer},
    scenario::database::Database,
};
use std::process::Stdio;

#[test]
fn mariadb_schedule_finds_unlogged_changes_on_the_primary() {
    let cluster = start(&Database::Mysql(MARIADB, "standbys"), &["a", "b"]);
    administer(
        &cluster,
        "a",
        "USE t; CREATE TABLE old (f FLOAT) ENGINE = MyISAM; INSERT INTO old VALUES (1000001); \
         CREATE TABLE named (k VARCHAR(9), n INT, a TEXT, b TEXT, PRIMARY KEY (k, n)); \
         INSERT INTO named SELECT CONCAT(IF(seq % 2, 'a', 'B'), seq % 7), seq, NULL, '' FROM seq_1_to_9000; \
         CREATE TABLE past (id INT PRIMARY KEY) WITH SYSTEM VERSIONING; INSERT INTO past VALUES (1); \
         UPDATE past SET id = 2; CREATE TABLE copied SELECT * FROM named LIMIT 7; CREATE SEQUENCE s",
    );
    let report = assert_equal(&cluster, &[]);
    assert_eq!(report["rows"], 9_010);
    assert_eq!(findings(&report, "not_compared"), [":s"]);
    administer(
        &cluster,
        "a",
        "USE t; SET sql_log_bin = 0; UPDATE old SET f = 1000002; \
         UPDATE named SET a = '', b = NULL WHERE n = 8000; CREATE DATABASE own; CREATE TABLE own.lone (n INT)",
    );
    cluster.ok(&["config", "set", "compare_interval_ms=1s"]);
    let found = until("the schedule has run", || {
        Some(findings(&stored(&cluster), "differences")).filter(|found| !found.is_empty())
    });
    assert_eq!(found, ["b:", "b:lone", "b:named", "b:old"]);
    // The primary's copy may be the wrong one, so nothing advises a clone.
    let warnings = cluster.status().unwrap()["oddities"].to_string();
    assert!(warnings.contains("find out which copy is correct"), "{warnings}");
}

#[test]
fn postgresql_unread_member_is_never_equal_and_a_failover_ends_the_comparison() {
    let mut cluster = start(&Database::Postgresql, &["a", "b", "c"]);
    for unknown in ["--table", "--database"] {
        let (code, report) = compare(&cluster, &[unknown, "w'; DROP TABLE w; --"]);
        assert!(code == 1 && report["verdict"] == "incomplete", "{report:#}");
    }
    cluster.kill_agent("c");
    let (code, report) = compare(&cluster, &[]);
    assert!(code == 1 && findings(&report, "undecided") == ["c:"], "{report:#}");
    cluster.run("c");
    cluster.until_healthy();

    let (primary, standby) = (cluster.member("a").direct(), cluster.member("c").direct());
    query(&standby, "SELECT pg_wal_replay_pause()").unwrap();
    query(&primary, "INSERT INTO w VALUES (1)").unwrap();
    let mut command = cluster.member("b").command();
    let running = command.arg("compare").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_last_wal_replay_lsn() >=%'";
    until("the comparison waits for c", || query(&standby, waiting).ok().filter(|n| n != "0"));
    cluster.kill_members(&["a"]);
    let (code, out, err) = told(running.unwrap().wait_with_output().unwrap());
    assert!(code == 1 && err.contains("a change of primary began"), "{out}{err}");
    cluster.until_successor("a");
    assert!(findings(&stored(&cluster), "differences").is_empty());
    until("the reader has ended", || query(&standby, waiting).ok().filter(|n| n == "0"));
}

#[test]
fn postgresql_comparison_waits_for_a_member_that_becomes_unreachable() {
    let mut cluster = start(&Database::Postgresql, &["a", "b", "c"]);
    let (primary, standby) = (cluster.member("a").direct(), cluster.member("c").direct());
    query(&standby, "SELECT pg_wal_replay_pause()").unwrap();
    query(&primary, "INSERT INTO w VALUES (1)").unwrap();
    let mut command = cluster.member("b").command();
    let running = command.arg("compare").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let readers = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_last_wal_replay_lsn() >=%'";
    until("the comparison waits for c", || query(&standby, readers).ok().filter(|n| n != "0"));
    cluster.kill_agent("c");
    query(&standby, "SELECT pg_wal_replay_resume()").unwrap();
    cluster.run("c");
    let (code, out, err) = told(running.unwrap().wait_with_output().unwrap());
    assert_eq!(code, 0, "{out}{err}");
}

#[test]
fn mariadb_changed_row_is_found_in_a_table_without_key_that_is_being_written() {
    let database = Database::Mysql(MARIADB, "standbys");
    let cluster = start(&database, &["a", "b"]);
    administer(&cluster, "a", "ALTER TABLE t.w DROP PRIMARY KEY; INSERT INTO t.w VALUES (-1)");
    let writer = database.writer(&cluster, "a", 0);
    assert_equal(&cluster, &[]);
    administer(&cluster, "b", "SET sql_log_bin = 0; UPDATE t.w SET id = -2 WHERE id = -1");
    let (_, report) = compare(&cluster, &[]);
    writer.stop();
    assert_eq!(findings(&report, "differences"), ["b:w"], "{report:#}");
}

#[test]
fn mariadb_unlogged_delete_in_a_versioned_table_is_a_difference() {
    let cluster = start(&Database::Mysql(MARIADB, "standbys"), &["a", "b"]);
    let period = |kind: &str| {
        format!(
            ", s {kind} GENERATED ALWAYS AS ROW START, e {kind} GENERATED ALWAYS AS ROW END, \
             PERIOD FOR SYSTEM_TIME (s, e)"
        )
    };
    let tables = [
        ("by_id", period("BIGINT UNSIGNED")),
        ("declared", period("TIMESTAMP(6)")),
        ("plain", "".into()),
    ];
    for (name, period) in &tables {
        let sql = format!(
            "USE t; CREATE TABLE {name} (id INT PRIMARY KEY, n INT{period}) WITH SYSTEM VERSIONING; \
             INSERT INTO {name} (id) VALUES (1), (2), (3); UPDATE {name} SET n = 1; \
             DELETE FROM {name} WHERE id = 1"
        );
        administer(&cluster, "a", &sql);
    }
    assert_equal(&cluster, &[]);
    for (name, _) in &tables {
        administer(&cluster, "b", &format!("SET sql_log_bin = 0; DELETE FROM t.{name}"));
    }
    for more in [&["--quick"][..], &[]] {
        let (_, report) = compare(&cluster, more);
        let expected = ["b:by_id", "b:declared", "b:plain"];
        assert_eq!(findings(&report, "differences"), expected, "{report:#}");
    }
}
