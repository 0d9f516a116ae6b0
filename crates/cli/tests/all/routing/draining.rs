//! The wait of a switchover for transactions, and for sessions that cannot migrate.

use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query, signal},
    until,
    writer::connect,
};
use nix::{sys::signal::Signal, unistd::Pid};
use std::time::{Duration, Instant};
use tokio_postgres::{Client, error::SqlState};

async fn begins(address: &str, row: i32) -> Client {
    let client = connect(address).await;
    client.batch_execute("set sempre.replay = off").await.unwrap();
    client.batch_execute(&format!("begin; insert into t values ({row})")).await.unwrap();
    client
}

#[test]
fn drain_waits_for_short_transactions_and_aborts_long_ones() {
    let cluster = Cluster::start(
        vec![data("m1"), data("m2")],
        &["drain_timeout_ms=8s", "switchover_wait_ms=0"],
    );
    let address = cluster.member("m1").read_write();
    query(&address, "create table t (a int)").unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let quick = runtime.block_on(begins(&address, 1));
    let slow = runtime.block_on(begins(&address, 2));
    std::thread::scope(|scope| {
        let change = scope.spawn(|| cluster.switchover(&["--to", "m2"]));
        cluster.until_status("the primary drains", |status| status["phase"] != "serving");
        // A new transaction waits for the new primary.
        let new = scope.spawn(|| query(&address, "select current_setting('cluster_name')"));
        runtime.block_on(quick.batch_execute("commit")).unwrap();
        assert_eq!(new.join().unwrap().unwrap(), "m2");
        change.join().unwrap();
    });
    runtime.block_on(async {
        let error = slow.batch_execute("insert into t values (3)").await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
        slow.batch_execute("rollback").await.unwrap();
        slow.batch_execute("begin; insert into t values (4); commit").await.unwrap();
    });
    let rows = "select string_agg(a::text, ',' order by a) from t";
    assert_eq!(query(&address, rows).unwrap(), "1,4");
}

#[test]
fn switchover_waits_for_a_long_transaction_and_refuses_to_end_a_session_unless_forced() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let address = cluster.member("m3").read_write();
    query(&address, "create table t (a int)").unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let session = runtime.block_on(begins(&address, 1));
    std::thread::scope(|scope| {
        let change = scope.spawn(|| cluster.switchover(&["--to", "m2"]));
        cluster.until_status("it waits", |it| it.to_string().contains("has an open transaction"));
        runtime.block_on(session.batch_execute("select pg_sleep(2)")).unwrap();
        assert_eq!(query(&address, "select current_setting('cluster_name')").unwrap(), "m1");
        runtime.block_on(session.batch_execute("commit")).unwrap();
        assert!(change.join().unwrap().contains("transactions interrupted: 0; sessions ended: 0"));
    });
    assert_eq!(query(&address, "select count(*) from t").unwrap(), "1");

    cluster.ok(&["config", "set", "switchover_wait_ms=1s"]);
    cluster.until_healthy();
    runtime.block_on(session.batch_execute("create temporary table scratch ()")).unwrap();
    let refusal = cluster.refused(&["switchover", "--yes", "--to", "m1"], "cannot migrate");
    assert!(refusal.contains("through m3"), "{refusal}");
    runtime.block_on(session.batch_execute("table scratch")).unwrap();
    let _open = runtime.block_on(begins(&address, 2));
    let result = cluster.switchover(&["--to", "m1", "--force"]);
    assert!(result.contains("transactions interrupted: 1; sessions ended: 1"), "{result}");
}

#[test]
fn clients_resume_when_a_transaction_outlasts_the_pause() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &["drain_timeout_ms=5s"]);
    let address = cluster.member("m2").read_write();
    query(&address, "create table t (a int)").unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let [session, listener] = [1, 2].map(|row| runtime.block_on(begins(&address, row)));
    let run = |client: &Client, text: &str| runtime.block_on(client.batch_execute(text)).unwrap();
    run(&listener, "commit");
    run(&listener, "listen jobs");
    // The transaction of a dump delays nothing until it writes.
    for text in ["commit", "set application_name = pg_dump", "begin", "table t"] {
        run(&session, text);
    }
    std::thread::scope(|scope| {
        let change = scope.spawn(|| cluster.switchover(&["--to", "m2"]));
        cluster.until_event("switchover to m2 started");
        run(&session, "insert into t values (3)");
        cluster.until_event("switchover postponed");
        assert_eq!(query(&address, "select current_setting('cluster_name')").unwrap(), "m1");
        run(&listener, "insert into t values (4)");
        run(&session, "commit");
        assert!(change.join().unwrap().contains("transactions interrupted: 0"));
    });
    assert_eq!(cluster.operation("switchover")["affected"]["postponed"], 1);
    assert_eq!(query(&address, "select count(*) from t").unwrap(), "4");

    // The first step of a forced rolling restart interrupts a transaction on the standby.
    cluster.ok(&["config", "set", "drain_timeout_ms=500ms"]);
    cluster.until_healthy();
    let report = runtime.block_on(connect(&cluster.member("m1").direct()));
    run(&report, "begin");
    let result = cluster.json(&["restart", "--rolling", "--force"]);
    assert_eq!(result["affected"]["transactions"], 1, "{result}");
}

#[test]
fn stopped_router_delays_a_switchover_and_does_not_prevent_it() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let port = base_port();
    let router = cluster.start_router(port, &[]);
    let address = dsn(&cluster.member("m1").address, port);
    until("it leads to the primary", || query(&address, "select 1").ok());
    query(&address, "create table t (a int)").unwrap();
    let (pid, stopped) = (Pid::from_raw(router.0.id().try_into().unwrap()), Instant::now());
    signal(pid, Signal::SIGSTOP);
    let result = cluster.switchover(&["--to", "m2"]);
    assert!(result.contains("transactions interrupted: 0"), "{result}");
    let began_ms = cluster.operation("switchover")["began_unix_ms"].as_u64().unwrap();
    let changed_ms = cluster.last_change()["at_unix_ms"].as_u64().unwrap();
    // The agent also forgets a router 10 s after its last poll has ended.
    let is_forgotten = stopped.elapsed() >= Duration::from_secs(10);
    assert!(changed_ms >= began_ms + 5_000 || is_forgotten, "the router did not count as busy");
    signal(pid, Signal::SIGCONT);
    until("it leads to the new primary", || query(&address, "insert into t values (1)").ok());
}

#[test]
fn rolling_restart_is_postponed_when_a_transaction_outlasts_its_drain() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &["drain_timeout_ms=5s"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let report = runtime.block_on(connect(&cluster.member("m2").direct()));
    let run = |text: &str| runtime.block_on(report.batch_execute(text)).unwrap();
    // The transaction of a dump does not delay the beginning of the drain.
    run("set application_name = pg_dump");
    run("begin");
    std::thread::scope(|scope| {
        let restart = scope.spawn(|| cluster.json(&["restart", "--rolling"]));
        cluster.until_field("/members/1/busy", "restarting");
        run("set application_name = report");
        cluster.until_logged("m2", "postponing the restart");
        run("commit");
        let result = restart.join().unwrap();
        assert_eq!(result["affected"]["transactions"], 0, "{result}");
    });
}
