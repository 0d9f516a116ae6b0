//! A restore that cannot succeed leaves the only database as it is, and makes its cause known.

use super::{Database, packs, quiet_time, start_archiving};
use crate::{
    common::{cluster::Cluster, conditions::warning},
    mariadb::rig::{MARIADB, administer, mysql},
};
use sempre_model::Condition;
use std::{fs, os::unix::fs::symlink};

fn backed_up(database: &Database) -> Cluster {
    let cluster = database.alone();
    start_archiving(&cluster);
    cluster.ok(&["backup", "run"]);
    cluster
}

fn damage_all_packs(cluster: &Cluster) {
    for pack in &packs(cluster) {
        let mut content = fs::read(pack).unwrap();
        content.iter_mut().step_by(16).for_each(|byte| *byte ^= 1);
        fs::write(pack, content).unwrap();
    }
}

fn in_place_fails(database: &Database, cluster: &Cluster, target: &[&str], cause: &str) {
    let state = || (database.rows(cluster, "a"), cluster.status().unwrap()["generation"].take());
    let before = state();
    let (exit, _, error) = cluster.at("a", &[&["restore", "--in-place", "--yes"], target].concat());
    assert!(
        exit != 0 && error.contains("trial restore failed") && error.contains(cause),
        "{error}"
    );
    assert_eq!(state(), before);
}

#[test]
fn postgresql_keeps_its_data_if_the_target_or_the_backup_is_bad() {
    let database = &Database::Postgresql;
    let cluster = backed_up(database);
    database.insert(&cluster, 1);
    in_place_fails(database, &cluster, &["--to-name", "mistyped"], "mistyped");
    damage_all_packs(&cluster);
    in_place_fails(database, &cluster, &["--to-backup"], "damaged");
    database.insert(&cluster, 2);
}

#[test]
fn target_and_backup_are_checked_without_a_drill_directory() {
    let database = &Database::Postgresql;
    let cluster = backed_up(database);
    symlink("absent", sempre_backup_jobs::drill_dir(&cluster.data_dir("a"))).unwrap();
    in_place_fails(database, &cluster, &["--to-name", "mistyped"], "mistyped");
    cluster.exits(
        "a",
        &["restore", "--in-place", "--yes", "--to-backup"],
        0,
        "without a trial restore",
    );
    damage_all_packs(&cluster);
    in_place_fails(database, &cluster, &["--to-backup"], "damaged");
}

#[test]
fn in_place_restore_does_not_replace_values_that_the_log_lacks() {
    for members in [&["a"][..], &["a", "b"]] {
        let cluster = Database::Mysql(MARIADB, "standbys").cluster(members);
        let sql = |statements| administer(&cluster, "a", statements);
        start_archiving(&cluster);
        cluster.ok(&["backup", "run"]);
        sql("INSERT INTO t.w VALUES (1); ALTER TABLE t.w ADD u CHAR(36) DEFAULT UUID()");
        let (rows, time) = (sql("SELECT * FROM t.w"), quiet_time());
        cluster.fails(
            "a",
            &["restore", "--in-place", "--yes", "--to-time", &time],
            "UUID() was added to t.w",
        );
        assert_eq!(sql("SELECT * FROM t.w"), rows);
    }
}

fn keeps_its_data_if_the_replay_fails(database: &Database) {
    let cluster = backed_up(database);
    let unlogged = "SET sql_log_bin = 0; INSERT INTO t.w VALUES (1); SET sql_log_bin = 1";
    administer(&cluster, "a", &format!("{unlogged}; UPDATE t.w SET id = 2"));
    let time = quiet_time();
    in_place_fails(database, &cluster, &["--to-time", &time], "a change of t.w");
    assert!(cluster.ok(&["backup", "list"]).contains("could not replay"));
    database.insert(&cluster, 3);
    cluster.ok(&["restore", "--in-place", "--yes", "--to-backup"]);
    assert_eq!(database.rows(&cluster, "a"), Ok([].into()));
}

#[test]
fn mariadb_keeps_its_data_if_the_replay_fails() {
    keeps_its_data_if_the_replay_fails(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_keeps_its_data_if_the_replay_fails() {
    keeps_its_data_if_the_replay_fails(&Database::Mysql(mysql(), "group"));
}

fn restore_of_a_database_reports_damage(database: &Database, name: &str) {
    let cluster = backed_up(database);
    damage_all_packs(&cluster);
    let (exit, _, error) =
        cluster.at("a", &["restore", "--yes", "--database", name, "--into", "again"]);
    let status = cluster.status().unwrap();
    let damage = warning(&status, Condition::RepositoryDamaged, "");
    assert!(exit != 0 && damage.is_some(), "{error}\n{status:#}");
}

#[test]
fn restore_of_a_postgresql_database_reports_damage() {
    restore_of_a_database_reports_damage(&Database::Postgresql, "postgres");
}

#[test]
fn restore_of_a_mariadb_database_reports_damage() {
    restore_of_a_database_reports_damage(&Database::Mysql(MARIADB, "standbys"), "t");
}

#[test]
#[ignore = "needs MongoDB"]
fn restore_of_a_mongodb_database_reports_damage() {
    restore_of_a_database_reports_damage(&Database::Mongodb, "app");
}
