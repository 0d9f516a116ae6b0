//! Warnings, and commands that follow each other in a script.

use crate::common::{
    cluster::{Cluster, data, query},
    psql,
};
use sempre_model::Condition;
use serde_json::Value;
use std::process::Stdio;

fn warnings(cluster: &Cluster) -> String {
    cluster.status().unwrap()["oddities"].to_string()
}

#[test]
fn script_sees_each_result_and_restarts_follow_the_safe_order() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    cluster.ok(&["config", "set", "postgresql.max_connections=150"]);
    assert_eq!(warnings(&cluster).matches("waits for a restart").count(), 3);
    cluster.refused(&["restart", "m1"], "standbys first");
    cluster.ok(&["restart", "m2"]);
    cluster.refused(&["switchover", "--yes", "--to", "m2"], "m3 would pause replay");
    cluster.ok_at("m2", &["restart", "m3"]);
    cluster.ok_at("m3", &["restart", "m1"]);
    cluster.ok_at("m2", &["switchover", "--yes", "--to", "m3"]);
    cluster.ok_at("m3", &["switchover", "--yes", "--to", "m1"]);

    // A lower value goes to the primary first.
    cluster.ok(&["config", "set", "postgresql.max_connections=120"]);
    cluster.ok(&["restart", "m1"]);
    cluster.until("the standbys have replayed the lower value", |cluster| {
        let status = cluster.status()?;
        let lags = |member: &Value| member["database"]["replay_lag_bytes"] != 0;
        (!status["members"].as_array()?[1..].iter().any(lags)).then_some(())
    });
    cluster.ok(&["restart", "m2"]);
    cluster.refused(&["switchover", "--yes", "--to", "m3"], "restart m3 first");
    cluster.ok(&["restart", "m3"]);
    cluster.until_healthy();
}

#[test]
fn paused_replay_and_a_blocked_agent_are_reported_without_a_failover() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &["hang_ms=2s"]);
    let (primary, standby) = (cluster.member("m1"), cluster.member("m2"));
    query(&standby.direct(), "select pg_wal_replay_pause()").unwrap();
    cluster.until_condition(Condition::ReplayPaused, "replay is paused on m2");
    for _ in 0..6 {
        let port = query(&primary.read_only(), "show port").unwrap();
        assert_eq!(port, cluster.member("m3").port.to_string());
    }
    query(&standby.direct(), "select pg_wal_replay_resume()").unwrap();
    let before = cluster.until_healthy();

    // The lock blocks the agent's queries and every login for longer than hang_ms. It is held
    // until `wait` closes the input of psql.
    let lock = "begin; lock table pg_authid; select pg_sleep(5)";
    let mut locker = psql();
    locker.args([&primary.direct(), "-c", lock, "-f", "-"]);
    let mut locker = locker.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    cluster.until_condition(
        Condition::DatabaseLoginFails,
        "the agent of m1 cannot log in to its database or query it",
    );
    assert!(locker.wait().unwrap().success());
    assert_eq!(cluster.until_healthy()["generation"], before["generation"]);
}
