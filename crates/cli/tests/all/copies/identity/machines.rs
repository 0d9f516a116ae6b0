//! Copies of machines and removed machines stop, on every engine and topology.

use super::{place_as, until_refused};
use crate::{
    common::{
        cluster::{Cluster, data, witness},
        http_get,
    },
    mariadb::rig::{MARIADB, mysql},
    scenario::database::{Database, Rows},
};
use sempre_model::Condition;
use std::{fs, process::Command};

const REMOVED: &str = "SEMPRE-0110";
const DUPLICATE: &str = "SEMPRE-0111";

/// Copies a member directory to a new machine. Returns the machine's label.
fn copy(cluster: &mut Cluster, name: &str) -> String {
    let label = format!("copy-{name}");
    place_as(cluster, &label, name);
    let (from, to) = (&cluster.member(name).dir, &cluster.member(&label).dir);
    // A running server removes files meanwhile, so `cp` may report errors.
    Command::new("cp").arg("-a").args([from, to]).output().unwrap();
    // The process IDs there belong to the original.
    fs::remove_dir_all(to.join("run")).unwrap();
    label
}

fn assert_copy_is_refused(cluster: &mut Cluster, name: &str) {
    let label = copy(cluster, name);
    cluster.run(&label);
    until_refused(cluster, &label, DUPLICATE);
    cluster
        .until_condition(Condition::DuplicateMember, &format!("started as {name} and was refused"));
}

fn copies_and_removed_member_stop(database: &Database) {
    let mut cluster = database.cluster(&["a", "b", "c"]);
    let writer = database.writer(&cluster, "a", 0);
    for name in ["a", "b"] {
        assert_copy_is_refused(&mut cluster, name);
        writer.goes_on();
    }
    cluster.ok(&["remove", "c", "--yes"]);
    until_refused(&mut cluster, "c", REMOVED);
    assert_eq!(http_get(&cluster.member("c").rest(), "/read-only"), None);
    assert!(fs::read_dir(cluster.data_dir("c")).unwrap().count() > 5, "the data is kept");
    writer.goes_on();
    let acknowledged = Rows::from_iter(writer.stop());
    cluster.until("b has every row", |cluster| {
        database.rows(cluster, "b").ok().filter(|rows| rows.is_superset(&acknowledged))
    });

    // The refusal lasts, even when no member can repeat it.
    cluster.kill_members(&["a", "b"]);
    for (label, code) in [("copy-a", DUPLICATE), ("c", REMOVED)] {
        cluster.fails(label, &["run", "--stop-with-input"], code);
    }
}

#[test]
fn postgresql_copies_and_removed_member_stop() {
    copies_and_removed_member_stop(&Database::Postgresql);
}

#[test]
fn mariadb_copies_and_removed_member_stop() {
    copies_and_removed_member_stop(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
fn mariadb_group_copies_and_removed_member_stop() {
    copies_and_removed_member_stop(&Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_copies_and_removed_member_stop() {
    copies_and_removed_member_stop(&Database::Mysql(mysql(), "group"));
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_copies_and_removed_member_stop() {
    copies_and_removed_member_stop(&Database::Mongodb);
}

#[test]
fn copies_of_an_only_member_and_of_a_witness_are_refused() {
    let mut cluster = Cluster::formed(vec![data("a"), witness("w")], &[]);
    assert_copy_is_refused(&mut cluster, "a");
    cluster.join("w");
    cluster.until("w votes", |c| c.status_at("w").filter(|s| s["raft"]["voters"] == 2));
    assert_copy_is_refused(&mut cluster, "w");
}

#[test]
fn either_of_two_voters_is_removed_and_the_other_keeps_its_majority() {
    // The first member leads Raft, so the second round removes the leader.
    for (removed, remains) in [("b", "a"), ("a", "b")] {
        let mut cluster = Cluster::start(vec![data("a"), data("b")], &[]);
        if remains == "b" {
            cluster.ok(&["switchover", "--to", "b", "--yes"]);
            cluster.until_healthy();
        }
        cluster.exits(removed, &["remove", removed, "--yes"], 3, "on the other member");
        cluster.ok_at(remains, &["remove", removed, "--yes"]);
        until_refused(&mut cluster, removed, REMOVED);
        cluster.sql(remains, "insert into w values (1)");
        cluster.stop(remains);
        cluster.run(remains);
        cluster.primary_is(remains);
        cluster.ok_at(remains, &["config", "set", "parameters.work_mem=9MB"]);
        cluster.until_sql(remains, "show work_mem", "9MB");
        assert_eq!(cluster.status_at(remains).unwrap()["raft"]["voters"], 1);
    }
}

#[test]
fn two_removals_in_a_row_leave_a_majority() {
    let cluster = Cluster::start(vec![data("a"), data("b"), data("c")], &[]);
    for name in ["c", "b"] {
        cluster.ok_at("a", &["remove", name, "--yes"]);
    }
    cluster.ok_at("a", &["config", "set", "parameters.work_mem=9MB"]);
    cluster.sql("a", "insert into w values (1)");
}

fn member_moves_and_its_old_machine_is_refused(database: &Database) {
    let mut cluster = database.cluster(&["a", "b", "c"]);
    let writer = database.writer(&cluster, "a", 0);
    cluster.stop("c");
    let moved = copy(&mut cluster, "c");
    writer.goes_on();
    cluster.run(&moved);
    let acknowledged = Rows::from_iter(writer.stop());
    cluster.until("the moved member has every row", |cluster| {
        database.rows(cluster, &moved).ok().filter(|rows| rows.is_superset(&acknowledged))
    });
    cluster.until("its address is recorded", |c| {
        c.status().filter(|s| s["members"][2]["paths"][0]["host"] == c.member(&moved).address)
    });
    cluster.until_healthy();
    cluster.kill_members(&[&moved]);
    cluster.run("c");
    until_refused(&mut cluster, "c", DUPLICATE);
}

#[test]
fn postgresql_member_moves_and_its_old_machine_is_refused() {
    member_moves_and_its_old_machine_is_refused(&Database::Postgresql);
}

#[test]
fn mariadb_member_moves_and_its_old_machine_is_refused() {
    member_moves_and_its_old_machine_is_refused(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
fn mariadb_group_member_moves_and_its_old_machine_is_refused() {
    member_moves_and_its_old_machine_is_refused(&Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_member_moves_and_its_old_machine_is_refused() {
    member_moves_and_its_old_machine_is_refused(&Database::Mongodb);
}
