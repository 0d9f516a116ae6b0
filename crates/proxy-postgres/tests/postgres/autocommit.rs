//! `resolve_autocommit` with a real primary and a promoted standby: a statement outside a
//! transaction block is resolved or retried.

use crate::cluster::Cluster;
use crate::common::*;
use sempre_proxy_postgres::ProxySettings;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, Error, error::SqlState};

async fn cluster() -> Cluster {
    Cluster::start(ProxySettings::default()).await
}

/// A client with a statement in flight. The result is the number of rows that the command tag
/// reports.
async fn sent(
    cluster: &Cluster,
    extended: bool,
    sql: &'static str,
) -> JoinHandle<(Client, Result<(), Error>)> {
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    tokio::spawn(async move {
        let done = match extended {
            true => client.execute(sql, &[]).await.map(|rows| assert_eq!(rows, 1)),
            false => client.batch_execute(sql).await,
        };
        (client, done)
    })
}

async fn rows(client: &Client, value: i32) -> String {
    simple(client, &format!("select count(*) from t where a = {value}")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicated_statement_is_acknowledged() {
    for extended in [false, true] {
        let cluster = cluster().await;
        cluster.commits_wait(true).await;
        let insert = sent(&cluster, extended, "insert into t values (1)").await;
        // The id query was the last statement that ran.
        cluster.until_waiting("%pg_current_xact_id%").await;
        cluster.caught_up().await;
        let admin = cluster.promote().await;
        moves_to(&cluster.routed, &cluster.standby);
        let (client, done) = insert.await.unwrap();
        done.unwrap();
        assert_eq!((rows(&client, 1).await, rows(&admin, 1).await), ("1".into(), "1".into()));
        assert_eq!(server_of(&client).await, "second");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_statement_runs_again() {
    for (extended, sql) in [
        (false, "insert into t values (1)"),
        (false, "insert into t values (1) returning random()"),
        (true, "insert into t values (1) returning random()"),
        (false, "with one as (select 1 where '$2b$12$' <> '') insert into t table one"),
        (true, "with one as (insert into t values (1) returning a) table one"),
    ] {
        let cluster = cluster().await;
        cluster.caught_up().await;
        let standby = direct(&cluster.standby).await;
        standby.batch_execute("alter system set primary_conninfo = ''").await.unwrap();
        standby.batch_execute("select pg_reload_conf()").await.unwrap();
        until_answers(&standby, "select count(*) from pg_stat_wal_receiver", "0").await;
        cluster.commits_wait(true).await;
        let insert = sent(&cluster, extended, sql).await;
        // The id query was the last statement that ran.
        cluster.until_waiting("%pg_current_xact_id%").await;
        let admin = cluster.promote().await;
        // Reuse the same transaction ids, and commit them.
        for _ in 0..20 {
            admin.batch_execute("insert into t values (2)").await.unwrap();
        }
        moves_to(&cluster.routed, &cluster.standby);
        let (client, done) = insert.await.unwrap();
        // The client has not seen the row that the first execution returned.
        done.unwrap();
        assert_eq!(rows(&admin, 1).await, "1", "{sql}");
        client.batch_execute("insert into t values (3)").await.unwrap();
        assert_eq!(rows(&admin, 3).await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_statement_is_rolled_back_and_retried() {
    const SLOW: &str = "insert into t select 4 \
        from pg_sleep(case current_setting('cluster_name') when 'first' then 600 else 0 end)";
    for extended in [false, true] {
        let cluster = cluster().await;
        let slow = sent(&cluster, extended, SLOW).await;
        until_running(&cluster.primary, SLOW).await;
        let admin = cluster.promote().await;
        moves_to(&cluster.routed, &cluster.standby);
        let (client, done) = slow.await.unwrap();
        done.unwrap();
        assert_eq!(rows(&admin, 4).await, "1");
        assert_eq!(server_of(&client).await, "second");
    }
}

/// The commit follows the command tag and may fail, so the tag must be withheld.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_tag_is_withheld_until_commit_succeeds() {
    let cluster = cluster().await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let table = "create table once (a int unique deferrable initially deferred)";
    client.batch_execute(table).await.unwrap();
    for _ in 0..2 {
        let messages = client.simple_query("insert into once values (1)").await;
        let rows = simple(&client, "select count(*) from once").await;
        assert_eq!(rows, "1");
        match messages {
            Ok(_) => assert_eq!(client.simple_query("select 1").await.unwrap().len(), 3),
            Err(error) => assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION)),
        }
    }
    let error = client.batch_execute("insert into once values (1)").await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION));
    // A cancel request reaches the running statement.
    let token = client.cancel_token();
    let slow = "insert into t select 5 from pg_sleep(600)";
    let slow_one = tokio::spawn(async move { (client.batch_execute(slow).await, client) });
    until_running(&cluster.primary, slow).await;
    token.cancel_query(tokio_postgres::NoTls).await.unwrap();
    let (done, client) = slow_one.await.unwrap();
    assert_eq!(done.unwrap_err().code(), Some(&SqlState::QUERY_CANCELED));
    assert_eq!(rows(&client, 5).await, "0");
}

/// The server sends these rows only for a simple query.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_returns_the_rows_of_its_rule() {
    let cluster = cluster().await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let (other, _other) = connect(&cluster.routed.plain()).await.unwrap();
    let rule = "begin; create rule r as on insert to t do also select 'ruled'";
    client.batch_execute("create table u (a int)").await.unwrap();
    client.batch_execute(rule).await.unwrap();
    other.batch_execute("insert into u values (1)").await.unwrap();
    client.batch_execute("commit").await.unwrap();
    for client in [&client, &other] {
        assert_eq!(simple(client, "insert into t values (2)").await, "ruled");
    }
}

/// A cancel request or `statement_timeout` can hit the id query too, but not at a chosen moment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_id_query_fails_only_its_write() {
    let cluster = cluster().await;
    let setup = "create role guest; grant all on t to guest; \
        revoke all on function pg_current_xact_id_if_assigned from public";
    direct(&cluster.primary).await.batch_execute(setup).await.unwrap();
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    client.batch_execute("set role guest").await.unwrap();
    let insert = "insert into t values (1)";
    let converted = client.batch_execute(insert).await.unwrap_err();
    let extended = client.execute(insert, &[]).await.unwrap_err();
    for error in [converted, extended] {
        assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE), "{error:?}");
    }
    assert_eq!(rows(&client, 1).await, "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_trigger_sees_the_text_of_its_write() {
    let cluster = cluster().await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let audit = "create table log (query text); \
        create function audit() returns trigger language plpgsql \
        as 'begin insert into log values (current_query()); return null; end'; \
        create constraint trigger audit after insert on t initially deferred \
        for each row execute function audit()";
    let insert = "insert into t values (1)";
    for sql in [insert, audit, insert] {
        client.batch_execute(sql).await.unwrap();
    }
    assert_eq!(simple(&client, "table log").await, insert);
}

/// Each message of the extended protocol would advance `statement_timestamp()`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simple_write_begins_with_its_transaction() {
    let cluster = cluster().await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let in_text = "insert into t values (1) returning now() = Statement_Timestamp()";
    assert_eq!(simple(&client, in_text).await, "t");
    for definition in [
        "create table s.u (at timestamptz default statement_timestamp())",
        "create function s.f() returns timestamptz language plpgsql \
            as 'begin return statement_timestamp(); end'; \
            create table s.u (at timestamptz default s.f())",
        "create table s.u (at timestamptz default now() check (at = statement_timestamp()))",
    ] {
        // The connection learns that no object calls the function.
        for sql in ["create schema s", "insert into t values (1)", definition] {
            client.batch_execute(sql).await.unwrap();
        }
        let insert = "insert into s.u default values returning at = now()";
        assert_eq!(simple(&client, insert).await, "t", "{definition}");
        client.batch_execute("drop schema s cascade").await.unwrap();
    }
}
