//! Copies of base backups and logs.

use super::{ADD_COPY, COPY, Machine, copies::kill_a_copy};
use crate::{
    common::{
        cluster::{Cluster, data, query, witness},
        writer::Writer,
    },
    mariadb::rig::{self as mariadb, EngineSetup},
    mongodb::{backups as mongodb, rig::uri},
};

#[test]
fn killed_copy_of_postgresql_restores_across_a_switchover_and_is_taken_over() {
    let mut machine = Machine::of(Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]));
    machine.sh(&format!("sempre backup init main --dir $PWD/a; sempre backup run; sempre backup retention main last=2
        sempre backup init off --copy-of main --dir $PWD/b --member m1
        sempre --json backup key --repository off >off.key; {COPY}"));
    let routed = machine.cluster.member("m1").read_write();
    let (writer, mut kills) = (Writer::start(&routed, 0), 0);
    let noise = "create temp view v as select gen_random_uuid() from generate_series(1, 50000);
        drop table if exists noise; create table noise as table v; select pg_switch_wal()";
    for round in 0..10 {
        if round == 5 {
            machine.cluster.switchover(&["--to", "m2"]);
            machine.cluster.until_wal_archived();
        }
        (0..3).for_each(|_| drop(query(&routed, noise).unwrap()));
        kills += usize::from(kill_a_copy(
            &machine,
            "sempre backup run; sempre backup prune --yes --repository main",
        ));
        machine.sh("sempre backup verify --repository off
            rm -rf back; sempre restore --repository-file off.key --target $PWD/back");
    }
    assert!(kills > 0);
    let rows = writer.stop();
    machine.cluster.until_wal_archived();
    machine.sh(&format!(
        "{COPY}
        flip $(find a/wal -type f | sort | tail -1); rm -r a/packs/*
        sempre backup copy --from off --to main
        sempre drill restore --repository main"
    ));
    machine.cluster.kill_members(&["m1", "m2", "w1"]);
    machine.sh("rm -r a ../m1; sempre init --from-backup --repository-file off.key --take-over");
    machine.run();
    machine.cluster.primary_is("m1");
    machine.cluster.has_rows(&rows);
    query(&routed, noise).unwrap();
    machine.sh("sempre backup run; sempre backup verify");
}

/// Writes after the base backup, copies the log in two runs, and forms a cluster from the copy alone.
fn recover(cluster: Cluster, write: impl Fn(&Cluster, usize)) -> Machine {
    let mut machine = Machine::of(cluster);
    machine.sh(&format!("sempre backup init main --dir $PWD/a; sempre backup run; {ADD_COPY}"));
    for number in 1..=2 {
        write(&machine.cluster, number);
        machine.sh(COPY);
    }
    machine.cluster.kill_members(&["m1"]);
    machine.sh("rm -r a ../m1; sempre init --from-backup --repository-file off.key");
    machine.run();
    machine.cluster.primary_is("m1");
    machine
}

fn binary_log_is_copied(setup: &EngineSetup) {
    let machine = recover(mariadb::cluster(setup, &["m1"]), |cluster, number| {
        let flushed = || cluster.status()?["repositories"][0]["archive"]["flushed"].as_u64();
        let before = flushed();
        mariadb::administer(cluster, "m1", &format!("CREATE DATABASE late{number}"));
        cluster.until("the statement is archived", |_| (flushed() > before).then_some(()));
    });
    assert_eq!(
        mariadb::administer(&machine.cluster, "m1", "SHOW DATABASES LIKE 'late%'").trim(),
        "late1\nlate2"
    );
}

#[test]
fn copy_alone_restores_mariadb() {
    binary_log_is_copied(&mariadb::MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn copy_alone_restores_mysql() {
    binary_log_is_copied(&mariadb::mysql());
}

#[test]
#[ignore = "needs MongoDB"]
fn copy_alone_restores_mongodb() {
    let machine = recover(mongodb::alone(mongodb::defaults(), ""), |cluster, _| {
        mongodb::run(&uri(cluster, "m1", 0), &["app.late.insert_one({})"]);
        mongodb::until_archived(cluster, &uri(cluster, "m1", 0));
    });
    crate::mongodb::rig::until_on(&machine.cluster, "m1", "app.late.count_documents({})", 2);
}

#[test]
fn archiving_continues_after_a_repair_and_a_gap_fails_the_copy() {
    let machine = super::stores::with_database();
    let commit = |sql: &str| {
        machine.cluster.sql("m1", sql);
        machine.cluster.until_wal_archived();
    };
    machine.sh(&format!("sempre backup init main --dir $PWD/a; sempre backup run; {ADD_COPY}"));
    for (n, loss) in ["rm -r a/*", "find a -type f -exec shred -xn1 {} +"].iter().enumerate() {
        commit(&format!("create table early{n} ()"));
        machine.sh(&format!("{COPY}; {loss}; sempre backup copy --from off --to main"));
        commit(&format!("create table late{n} ()"));
        machine.sh(&format!(
            "{COPY}; sempre drill restore --repository off --check 'psql -c \"table late{n}\"'"
        ));
    }
    machine.sh("sempre pause");
    (0..5).for_each(|n| commit(&format!("select pg_switch_wal(); create table t{n} ()")));
    machine
        .sh("rm $(ls a/wal/*/* | tail -3 | head -1); refused gap backup copy --from main --to off");
}

#[test]
fn verification_tells_lost_database_backups_from_removed_ones() {
    let machine = super::stores::with_database();
    machine.sh(&format!(
        r#"sempre backup init main --dir $PWD/a; sempre backup run; {ADD_COPY}; {COPY}
        cp -a b old; sleep 2 # The times of objects count only to the second.
        sempre backup run --full; {COPY}; sempre backup verify --repository off
        rm -r b; mv old b; refused 'no longer exists' backup verify --repository off

        sempre backup forget --yes --repository main $(ls a/backups | tail -1)
        sempre backup prune --yes --repository main; sempre backup verify --repository main
        sempre backup run --full; rm -r a/*/$(ls a/backups | tail -1)*
        sempre backup prune --yes --repository main
        refused 'no longer exists' backup verify --repository main
        refused 'main has lost a backup' backup copy --from main --to off"#
    ));
}

/// A repository `a` with three backups, after a restore in place that abandoned the last two.
/// Retention keeps one backup. Also returns the ID of the first.
fn with_abandoned_backups() -> (super::Machine, String) {
    let machine = super::stores::with_database();
    machine.sh("sempre backup init main --dir $PWD/a; sempre backup run");
    machine.cluster.sql("m1", "select pg_create_restore_point('before')");
    let first = machine.sh("ls a/backups");
    machine.sh("sempre backup run; sempre backup run
        sempre restore --in-place --to-name before --yes
        sempre config set backup_keep_last=1");
    (machine, first)
}

#[test]
fn pruned_backups_of_an_abandoned_history_are_not_reported_as_lost() {
    let (machine, first) = with_abandoned_backups();
    machine.sh(&format!(
        "sempre backup prune --dry-run | grep 'keep  *{first}'
        sempre backup prune --yes | grep '^2 backups'; sempre backup verify
        sempre backup list | grep {first}"
    ));
}

/// The archiver stores the history of a timeline before its WAL.
#[test]
fn prune_is_refused_while_the_new_timeline_has_a_history_but_no_wal() {
    let (machine, first) = with_abandoned_backups();
    machine.sh(&format!("sempre backup prune --dry-run | grep 'keep  *{first}'"));
    machine.suspend_workers();
    machine.sh("test -e a/history/00000002; rm -r a/open-wal/00000002
        refused 'timeline 2 or its WAL' backup prune --dry-run");
}

#[test]
fn prune_is_refused_while_the_binary_log_after_a_restore_in_place_is_missing() {
    let machine = Machine::of(mariadb::cluster(&mariadb::MARIADB, &["m1"]));
    machine.sh("sempre backup init main --dir $PWD/a; sempre backup run");
    let first = machine.sh("ls a/backups");
    mariadb::administer(&machine.cluster, "m1", "CREATE DATABASE abandoned");
    machine.sh(&format!(
        "sempre backup run; cp -a a before
        sempre restore --in-place --backup {first} --to-backup --yes
        sempre config set backup_keep_last=1
        sempre backup prune --dry-run | grep 'keep  *{first}'"
    ));
    machine.suspend_workers();
    machine.sh("mv a after; mv before a
        refused 'the log since the last restore in place' backup prune --dry-run");
}
