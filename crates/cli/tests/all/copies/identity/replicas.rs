//! A server that replicates under a member's name acknowledges nothing.

use super::{place_as, until_refused};
use crate::{
    common::{
        Background,
        cluster::{Cluster, data, query, witness},
    },
    mariadb::rig::{MARIADB, mysql},
    scenario::database::{Database, Rows},
    upgrade::released::wait_for_sync_set,
};
use sempre_model::Condition;
use std::{
    fs,
    process::{Command, Stdio},
};

/// The old machine has no agent, so only the primary can keep its server out.
fn replaced_server_receives_nothing(database: &Database) {
    let mut cluster = database.cluster(&["a", "b", "c"]);
    cluster.kill_agent("c");
    cluster.until_silent("c");
    cluster.until_quorum();
    cluster.ok(&["remove", "c", "--yes"]);
    place_as(&mut cluster, "new", "c");
    cluster.join("new");
    cluster.until("the new machine has the table", |c| database.rows(c, "new").ok());
    wait_for_sync_set(&cluster, 2);

    let writer = database.writer(&cluster, "b", 0);
    cluster.kill_members(&["a"]);
    cluster.until_successor("a");
    writer.goes_on();
    let acknowledged = Rows::from_iter(writer.stop());
    cluster.until("the new machine has every row", |cluster| {
        database.rows(cluster, "new").ok().filter(|rows| rows.is_superset(&acknowledged))
    });
    assert!(database.rows(&cluster, "c").unwrap().is_disjoint(&acknowledged));
    cluster.run("c");
    until_refused(&mut cluster, "c", "SEMPRE-0110");
}

#[test]
fn postgresql_replaced_server_receives_nothing() {
    replaced_server_receives_nothing(&Database::Postgresql);
}

#[test]
fn mariadb_replaced_server_receives_nothing() {
    replaced_server_receives_nothing(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_replaced_server_receives_nothing() {
    replaced_server_receives_nothing(&Database::Mysql(mysql(), "standbys"));
}

/// `pg_receivewal`, which acknowledges and reconnects like a standby.
fn start_receiver(cluster: &Cluster, name: &str, options: &[&str]) -> Background {
    let primary = cluster.member("a").direct();
    let bin = query(&primary, "select setting from pg_config where name = 'BINDIR'").unwrap();
    let directory = cluster.folder.path().join(format!("wal-{name}"));
    fs::create_dir(&directory).unwrap();
    let mut command = Command::new(format!("{bin}/pg_receivewal"));
    command.args(["--synchronous", "-s1", "-d", &format!("{primary}&application_name={name}")]);
    Background(
        command.args(options).arg("-D").arg(directory).stderr(Stdio::null()).spawn().unwrap(),
    )
}

#[test]
fn outside_replica_with_the_name_of_a_member_is_named_and_not_waited_for() {
    let mut cluster = Cluster::start(vec![data("a"), data("b"), witness("w")], &[]);
    cluster.add_hba(r#""host replication postgres 127.0.0.0/8 trust""#);
    let primary = cluster.member("a").direct();
    let until_senders = |cluster: &Cluster, expected: &str| {
        let sql = "select string_agg(application_name || ' ' || sync_state, ', ' \
            order by application_name) from pg_stat_replication";
        cluster.until(expected, |_| query(&primary, sql).ok().filter(|found| found == expected));
    };
    until_senders(&cluster, "b quorum");
    let plain = start_receiver(&cluster, "b", &[]);
    until_senders(&cluster, "b async, b.2 quorum");
    cluster.until_warning("the replica `b` at");
    drop(plain);

    // With the slot too, only the member itself can tell that the replica is another.
    cluster.stop("b");
    let _with_slot = start_receiver(&cluster, "b.2", &["--slot=sempre_b__2"]);
    until_senders(&cluster, "b.2 async");
    cluster.run("b");
    cluster.until_condition(Condition::DuplicateReplica, "replicated as b");
    until_senders(&cluster, "b.3 quorum");
}
