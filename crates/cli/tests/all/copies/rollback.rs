//! Data that was returned to a snapshot.

mod machines;
mod outside_run;

use crate::{
    common::{
        cluster::{Cluster, data, witness},
        plain_server::{done, postgres},
        succeeds, until,
    },
    mariadb::{
        operations::wait_for_event,
        rig::{MARIADB, mysql},
    },
    scenario::database::Database,
};
use machines::{Machines, Volume};
use sempre_model::Condition;
use std::fs;

const ALL: [&str; 3] = ["a", "b", "c"];

/// The primary goes back and another member takes over. Then all go back, and the cluster waits.
fn three_members(database: Database) {
    let cluster = database.cluster(&ALL);
    let mut machines = Machines::of(database, cluster);
    let old = machines.write();
    machines.until_all_have(&old);
    machines.snapshot(&ALL);
    machines.cluster.until_healthy();
    for volume in [Volume::Member, Volume::Data] {
        let (rows, lost) = (machines.write(), machines.cluster.until_primary());
        machines.cluster.kill_members(&ALL);
        machines.roll_back(&lost, volume);
        machines.run(&ALL);
        assert_eq!(machines.rows(), rows);
        machines.until_all_have(&rows);
    }

    machines.write();
    machines.cluster.kill_members(&ALL);
    ALL.iter().for_each(|name| machines.roll_back(name, Volume::Data));
    machines.run(&ALL);
    machines.until_refused("has seen");
    machines.cluster.fails("a", &["failover", "--to", "a", "--yes"], "SEMPRE-0115");
    machines.accept("a");
    assert_eq!(machines.rows(), old);
    let rows = machines.write();
    machines.until_all_have(&rows);
}

/// The only member goes back with its member directory, so only the repository knows better. The
/// second time, the repository is unreachable until the database has written past its end.
fn only_member(database: Database) {
    let mut machines = Machines::alone(database);
    let old = machines.write();
    machines.add_repository();
    let lose_writes = |machines: &mut Machines| {
        machines.snapshot(&["a"]);
        machines.write();
        machines.until_archived();
        machines.cluster.kill_members(&["a"]);
        machines.roll_back("a", Volume::Member);
    };
    lose_writes(&mut machines);
    machines.run(&["a"]);
    machines.until_refused("repository main has");
    machines.accept("a");
    assert_eq!(machines.rows(), old);
    machines.until_new_history_has_backup();

    lose_writes(&mut machines);
    let (repository, away) = (machines.path("repository"), machines.path("away"));
    fs::rename(&repository, &away).unwrap();
    machines.run(&["a"]);
    for _ in 0..3 {
        machines.write();
    }
    fs::rename(&away, &repository).unwrap();
    machines
        .cluster
        .until_condition(Condition::RepositoryDiverged, "repository main has another history");
    machines.cluster.fails("a", &["backup", "run"], "SEMPRE-0116");
    let rows = machines.rows();
    machines.accept("a");
    assert_eq!(machines.rows(), rows);
    machines.until_new_history_has_backup();
    let rows = machines.write();
    assert_eq!(machines.restored_rows(), rows);
}

#[test]
fn postgresql_old_copy_that_was_recovered_onto_a_new_timeline_does_not_serve() {
    let mut machines = Machines::of(Database::Postgresql, Database::Postgresql.cluster(&ALL));
    machines.snapshot(&ALL);
    machines.cluster.until_healthy();
    let (rows, lost) = (machines.write(), machines.cluster.until_primary());
    machines.cluster.kill_members(&ALL);
    machines.roll_back(&lost, Volume::Data);
    let data = machines.cluster.data_dir(&lost);
    fs::remove_file(data.join("postmaster.pid")).unwrap();
    fs::write(data.join("recovery.signal"), "").unwrap();
    // Without hot standby, the start returns as soon as the recovery has begun.
    let options = "-c listen_addresses= -c restore_command=false -c hot_standby=off";
    let pg_ctl = |words: &[&str]| done(postgres("pg_ctl").arg("-sD").arg(&data).args(words));
    pg_ctl(&["start", "-l", "/dev/null", "-o", options]);
    until("the recovery has ended", || {
        fs::read_to_string(data.join("postmaster.pid")).ok().filter(|lock| lock.contains("ready"))
    });
    pg_ctl(&["stop"]);
    machines.run(&ALL);
    assert_eq!(machines.rows(), rows);
    machines.until_all_have(&rows);
}

#[test]
fn postgresql_old_copy_that_ran_by_hand_past_the_real_end_does_not_serve() {
    old_copy_runs_by_hand("CREATE TABLE by_hand AS SELECT generate_series(1, 100000)\n");
}

#[test]
fn postgresql_old_copy_that_was_started_by_hand_does_not_rejoin() {
    old_copy_runs_by_hand("");
}

/// The copy stays on the cluster's timeline, so only the contents of its WAL differ.
fn old_copy_runs_by_hand(sql: &str) {
    let mut machines = Machines::of(Database::Postgresql, Database::Postgresql.cluster(&ALL));
    machines.snapshot(&ALL);
    machines.cluster.until_healthy();
    let (rows, lost) = (machines.write(), machines.cluster.until_primary());
    // The checksum of the WAL reaches the other members later than the position does.
    let written = machines.watermark(&lost)["written"].as_u64();
    let is_sampled =
        |name: &&str| machines.watermark(name)["sample"]["end"]["lsn"].as_u64() >= written;
    until("all members have the checksum", || ALL.iter().all(is_sampled).then_some(()));
    machines.cluster.kill_members(&ALL);
    machines.roll_back(&lost, Volume::Member);
    let data = machines.cluster.data_dir(&lost);
    fs::remove_file(data.join("postmaster.pid")).unwrap();
    let script = machines.path("script");
    fs::write(&script, sql).unwrap();
    let mut alone = postgres("postgres");
    alone.args(["--single", "-c", "synchronous_commit=local", "-D"]).arg(&data).arg("postgres");
    assert!(alone.stdin(fs::File::open(script).unwrap()).output().unwrap().status.success());
    let control = succeeds(postgres("pg_controldata").env("LC_ALL", "C").arg(&data));
    let end = control.lines().find_map(|line| line.strip_prefix("Latest checkpoint location:"));
    let end: sempre_model::Lsn = end.unwrap().trim().parse().unwrap();
    assert!(sql.is_empty() || end.0 > written.unwrap(), "the copy ends at {end}");

    machines.run(&ALL);
    assert_eq!(machines.rows(), rows);
    machines.cluster.until_warning("an old copy that ran outside sempre");
    machines.cluster.ok(&["reinit", &lost, "--yes"]);
    machines.until_all_have(&rows);
}

/// All member directories return to a snapshot, but only the data of a majority do. That majority
/// then writes past the position of the third member.
fn group_reuses_positions(database: Database) {
    let cluster = database.cluster(&ALL);
    let mut machines = Machines::of(database, cluster);
    machines.cluster.stop("c");
    machines.cluster.until("the group no longer counts on c", |cluster| {
        let members = cluster.status()?["sync"]["record"]["members"].take();
        (members == serde_json::json!(["a", "b"])).then_some(())
    });
    machines.snapshot(&ALL);
    machines.cluster.until_healthy();
    let lost = machines.write();
    machines.until_all_have(&lost);
    machines.cluster.kill_members(&ALL);
    let (data, newer) = (machines.cluster.data_dir("c"), machines.path("newer"));
    fs::rename(&data, &newer).unwrap();
    ALL.iter().for_each(|name| machines.roll_back(name, Volume::Member));
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&newer, &data).unwrap();

    machines.run(&["a", "b"]);
    machines.rows();
    let mut rows = machines.write();
    while rows.len() < lost.len() + 20 {
        rows = machines.write();
    }
    machines.run(&["c"]);
    wait_for_event(&machines.cluster, "c", "its data directory is saved");
    machines.until_all_have(&rows);
}

#[test]
fn mariadb_group_member_with_reused_positions_is_saved_and_cloned() {
    group_reuses_positions(Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_member_with_reused_positions_is_saved_and_cloned() {
    group_reuses_positions(Database::Mysql(mysql(), "group"));
}

#[test]
fn postgresql_failover_does_not_rely_on_a_standby_that_went_back() {
    let cluster = Cluster::start(vec![data("a"), data("b"), witness("w")], &[]);
    let mut machines = Machines::of(Database::Postgresql, cluster);
    machines.snapshot(&["b"]);
    // The Raft leader sees the standby acknowledge entries that it then forgets.
    machines.cluster.ok(&["token"]);
    until("the standby answers", || machines.cluster.status_at("b"));
    machines.cluster.until_healthy();
    let rows = machines.write();
    machines.cluster.kill_members(&["b"]);
    machines.roll_back("b", Volume::Member);
    machines.run(&["b"]);
    machines.cluster.ok(&["token"]);
    let version = machines.cluster.status().unwrap()["record_version"].as_u64();
    until("the standby has the cluster state", || {
        (machines.cluster.status_at("b")?["record_version"].as_u64() >= version).then_some(())
    });
    machines.until_all_have(&rows);

    let rows = machines.write();
    machines.cluster.kill_members(&["a", "b"]);
    until("the witness misses the primary", || {
        machines.cluster.status_at("w").filter(|status| status["writable"] == false)
    });
    machines.roll_back("b", Volume::Member);
    machines.run(&["b"]);
    machines.until_refused("the log of b ends at");
    machines.run(&["a"]);
    machines.until_all_have(&rows);
}

#[test]
fn postgresql_snapshot_from_before_the_others_joined_does_not_serve() {
    let mut machines = Machines::alone(Database::Postgresql);
    machines.snapshot(&["a"]);
    machines.write();
    for name in ["b", "c"] {
        machines.cluster.place(data(name));
        machines.cluster.join(name);
    }
    machines.cluster.until_healthy();
    machines.cluster.kill_members(&["a"]);
    machines.roll_back("a", Volume::Member);
    let starts = |cluster: &Cluster| cluster.member("a").log().matches("StartPrimary").count();
    let before = starts(&machines.cluster);
    machines.run(&["a"]);
    machines.cluster.until_logged("a", "went back to a time before");
    assert_eq!(starts(&machines.cluster), before);
}

/// The repository has a later generation than the snapshot, which fences earlier archivers.
#[test]
fn mariadb_in_place_restore_after_a_snapshot_is_archived() {
    let mut machines = Machines::alone(Database::Mysql(MARIADB, "standbys"));
    machines.add_repository();
    machines.snapshot(&["a"]);
    let lose_writes = |machines: &mut Machines| {
        let rows = machines.write();
        machines.until_archived();
        machines.cluster.kill_members(&["a"]);
        machines.roll_back("a", Volume::Member);
        machines.run(&["a"]);
        machines.until_refused("sempre restore --in-place --to-latest");
        rows
    };
    lose_writes(&mut machines);
    machines.accept("a");
    machines.until_new_history_has_backup();
    let archived = lose_writes(&mut machines);
    machines.cluster.ok(&["restore", "--in-place", "--to-latest", "--yes"]);
    assert_eq!(machines.rows(), archived);
    let rows = machines.write();
    assert_eq!(machines.restored_rows(), rows);
}

#[test]
fn postgresql_uses_the_better_copy_or_waits() {
    three_members(Database::Postgresql);
}

#[test]
fn postgresql_repository_keeps_histories_apart() {
    only_member(Database::Postgresql);
}

#[test]
fn mariadb_uses_the_better_copy_or_waits() {
    three_members(Database::Mysql(MARIADB, "standbys"));
}

#[test]
fn mariadb_repository_keeps_histories_apart() {
    only_member(Database::Mysql(MARIADB, "standbys"));
}

#[test]
fn mariadb_group_uses_the_better_copy_or_waits() {
    three_members(Database::Mysql(MARIADB, "group"));
}

#[test]
fn mariadb_group_repository_keeps_histories_apart() {
    only_member(Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_uses_the_better_copy_or_waits() {
    three_members(Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_repository_keeps_histories_apart() {
    only_member(Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_uses_the_better_copy_or_waits() {
    three_members(Database::Mysql(mysql(), "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_repository_keeps_histories_apart() {
    only_member(Database::Mysql(mysql(), "group"));
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_uses_the_better_copy_or_waits() {
    three_members(Database::Mongodb);
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_repository_keeps_histories_apart() {
    only_member(Database::Mongodb);
}
