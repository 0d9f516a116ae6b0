//! One scenario for every engine and topology: under writes, back up, switch over and kill the
//! primary; then restore to a time, and compare the rows.
//!
//! The full tier repeats each test with other versions of the engine that its name begins with.

mod ageing;
pub mod database;
pub mod differential;
mod drills;
mod replays;
mod slow_disk;
mod unrestorable;

use crate::{
    common::{
        cluster::{Cluster, Spec},
        succeeds, text, until,
        writer::Writer,
    },
    mariadb::rig::{MARIADB, mysql},
};
use database::{Database, Rows};
use jiff::Timestamp;
use std::{collections::BTreeSet, path::Path, process::Command};

const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// Waits for a whole second to pass, and returns it as a recovery target. It lies between the
/// earlier and the later commits, although MariaDB's binary log has only seconds.
pub fn quiet_time() -> String {
    let second = Timestamp::now().as_second() + 1;
    until("that second has passed", || (Timestamp::now().as_second() > second).then_some(()));
    Timestamp::from_second(second).unwrap().to_string()
}

/// Waits until Raft has a leader other than this lost member, so that commands can be committed.
pub fn until_leader_replaces(cluster: &Cluster, lost: &str) {
    cluster.until_status("Raft has a leader", |status| {
        status["raft"]["quorum"] == true
            && status["raft"]["leader"].as_str().is_some_and(|it| it != lost)
    });
}

/// Stops a writer, and returns the rows of the primary, which must include the acknowledged ones.
fn checked_rows(database: &Database, cluster: &Cluster, writer: Writer) -> Rows {
    let acknowledged = Rows::from_iter(writer.stop());
    let rows = database.rows(cluster, &cluster.until_successor("b")).unwrap();
    assert!(!acknowledged.is_empty());
    assert_eq!(&acknowledged - &rows, Rows::new(), "acknowledged rows are lost");
    rows
}

/// Creates a repository, and saves its key.
fn start_archiving(cluster: &Cluster) {
    cluster.add_repository();
    cluster.save_key();
}

/// The paths of the repository's packs.
fn packs(cluster: &Cluster) -> BTreeSet<String> {
    let mut find = Command::new("find");
    find.arg(cluster.folder.path().join("repository")).args(["-type", "f", "-path", "*pack*"]);
    succeeds(&mut find).lines().map(str::to_owned).collect()
}

/// Waits until all members have these rows, and the repository has the primary's log.
pub fn until_replicated_and_archived(database: &Database, cluster: &Cluster, expected: &Rows) {
    cluster.until_healthy();
    for member in MEMBERS {
        until(&format!("{member} has the rows of the primary"), || {
            database.rows(cluster, member).ok().filter(|rows| rows == expected)
        });
    }
    database.until_archived(cluster);
}

/// The rows of a new cluster that is restored from the repository of `cluster`.
pub fn restored_rows(database: &Database, cluster: &Cluster, target: &[&str]) -> Rows {
    let copy = restored_cluster(cluster, target);
    until("the copy accepts clients", || database.rows(&copy, "r").ok())
}

/// That cluster. Its only member is `r`.
pub fn restored_cluster(cluster: &Cluster, target: &[&str]) -> Cluster {
    let spec = Spec { name: "r".into(), ..cluster.members[0].spec.clone() };
    let mut copy = Cluster::configure(vec![spec]);
    let [repository, key] = ["repository", "key"].map(|name| cluster.folder.path().join(name));
    restore_into(&mut copy, (&repository, &key), target);
    copy.primary_is("r");
    copy
}

/// Creates a cluster from a repository on the first member, and starts that member. The policy is
/// the one that the repository has saved.
pub fn restore_into(cluster: &mut Cluster, (repository, key): (&Path, &Path), options: &[&str]) {
    let first = cluster.members[0].spec.name.clone();
    let init = ["init", "--from-backup", "--dir", text(repository), "--key-file", text(key)];
    cluster.ok_at(&first, &[&init[..], options].concat());
    cluster.run(&first);
}

fn run(database: &Database) {
    run_on(database, database.cluster(&MEMBERS));
}

fn run_on(database: &Database, mut cluster: Cluster) {
    let writer = database.writer(&cluster, "c", 0);
    start_archiving(&cluster);
    cluster.ok(&["backup", "run"]);
    writer.goes_on();

    cluster.until_healthy();
    cluster.switchover(&["--to", "b"]);
    cluster.primary_is("b");
    writer.goes_on();

    cluster.until_healthy();
    cluster.kill_members(&["b"]);
    cluster.until_successor("b");
    writer.goes_on();
    let at_target = checked_rows(database, &cluster, writer);
    cluster.run("b");
    let target = quiet_time();

    let writer = database.writer(&cluster, "c", 1_000_000);
    let at_end = checked_rows(database, &cluster, writer);
    assert!(at_end.is_superset(&at_target) && at_end != at_target);
    until_replicated_and_archived(database, &cluster, &at_end);
    cluster.kill_members(&MEMBERS);

    assert_eq!(restored_rows(database, &cluster, &["--to-time", &target]), at_target);
}

#[test]
fn mariadb_group_fails_over_and_restores() {
    run(&Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standbys_fail_over_and_restore() {
    run(&Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_fails_over_and_restores() {
    run(&Database::Mysql(mysql(), "group"));
}

mod smoke {
    use super::*;

    #[test]
    fn postgresql_standbys_fail_over_and_restore() {
        run(&Database::Postgresql);
    }

    #[test]
    fn mariadb_standbys_fail_over_and_restore() {
        run(&Database::Mysql(MARIADB, "standbys"));
    }

    #[test]
    #[ignore = "needs MongoDB"]
    fn mongodb_replica_set_fails_over_and_restores() {
        run(&Database::Mongodb);
    }
}
