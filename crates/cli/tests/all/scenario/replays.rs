//! The new primary confirms a replay only until another transaction has committed.

use super::{MEMBERS, database::Database};
use crate::{
    common::{cluster::Cluster, writer::connect},
    mariadb::rig::{self, MARIADB, mysql},
};
use nix::sys::signal::Signal;
use serde_json::Value;

/// Kills the primary's database, and returns the next primary.
fn crash(database: &Database, cluster: &Cluster) -> String {
    let primary = cluster.until_primary();
    match database {
        Database::Postgresql => cluster.kill_database(&primary),
        _ => rig::signal_database(cluster, &primary, Signal::SIGKILL),
    }
    cluster.until_successor(&primary)
}

fn run(database: &Database) {
    let cluster = database.cluster(&MEMBERS);
    if !matches!(database, Database::Mysql(_, "group")) {
        cluster.ok(&["config", "set", "on_crash=failover"]);
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let insert_across_crash = async || {
        if let Database::Postgresql = database {
            let client = connect(&cluster.member("c").read_write()).await;
            client.batch_execute("begin; insert into w values (1)").await.unwrap();
            crash(database, &cluster);
            client.batch_execute("commit").await.unwrap();
        } else {
            let (address, trust) = (rig::routed(&cluster, "c"), rig::trust(&cluster));
            let mut client = rig::connect(&address, &trust).await.unwrap();
            client.run(["BEGIN", "INSERT INTO t.w VALUES (1)"]).await.unwrap();
            crash(database, &cluster);
            client.run(["COMMIT"]).await.unwrap();
        }
    };
    runtime.block_on(insert_across_crash());
    assert!(database.rows(&cluster, &cluster.until_primary()).unwrap().contains(&1));

    // No routed client opens the barrier this time.
    cluster.until_healthy();
    let lost = cluster.last_change()["generation"].as_u64().unwrap();
    let primary = crash(database, &cluster);
    let confirms = |lost: u64| {
        let answer = cluster.get(&primary, &format!("/v1/route/confirmed?lost={lost}"));
        let (_, body) = answer.split_once("\r\n\r\n").unwrap();
        serde_json::from_str::<Value>(body).unwrap()["confirmed"].as_bool().unwrap()
    };
    cluster.until("the new primary confirms a replay", |_| confirms(lost).then_some(()));
    assert!(!confirms(lost - 1), "only the direct successor confirms");
    database.insert(&cluster, 2);
    assert!(!confirms(lost), "a direct client came first");
}

#[test]
fn postgresql_replays_a_write_only_before_other_commits() {
    run(&Database::Postgresql);
}

#[test]
fn mariadb_standbys_replay_a_write_only_before_other_commits() {
    run(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
fn mariadb_group_replays_a_write_only_before_other_commits() {
    run(&Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standbys_replay_a_write_only_before_other_commits() {
    run(&Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_replays_a_write_only_before_other_commits() {
    run(&Database::Mysql(mysql(), "group"));
}
