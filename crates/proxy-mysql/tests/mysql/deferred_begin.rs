//! Tests of the deferred BEGIN, which is sent with the first statement of its transaction.

use crate::{
    common::{Routed, fail_over_to},
    raw_client::{packet, raw_with, read_packet, rows},
    servers::*,
};
use mysql_async::{Conn, prelude::Queryable};
use sempre_model::replay::ReplayFailure;
use sempre_wire::my::{capability, command};
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt;

/// Fails over, and returns whether the old primary had an open transaction of this client.
async fn was_open(client: &mut Conn, routed: &Routed, next: &MariaDb) -> bool {
    let outcomes = || ReplayFailure::ALL.map(Err).into_iter().chain([Ok(())]);
    let interrupted = || outcomes().map(|outcome| routed.router.replays(outcome)).sum::<u64>();
    let before = interrupted();
    fail_over_to(routed, next.target());
    let result = client.query_drop("do 1").await;
    if result.is_err() {
        assert_eq!(code(result).0, 1213);
    }
    interrupted() > before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_begins_on_server_of_first_statement() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    let begin = client.prep("begin").await.unwrap();
    let insert = client.prep("insert into t (what) values (?)").await.unwrap();
    for (text, next) in
        [(Some("BEGIN"), &pair.new), (Some("start transaction;"), &pair.old), (None, &pair.new)]
    {
        match text {
            Some(text) => client.query_drop(text).await.unwrap(),
            None => client.exec_drop(&begin, ()).await.unwrap(),
        }
        fail_over_to(&routed, next.target());
        client.exec_drop(&insert, ("moved",)).await.unwrap();
        assert_eq!(server_of(&mut client).await, next.name);
        assert_eq!(one(&mut client, "select @@in_transaction").await, "1");
        client.query_drop("rollback").await.unwrap();
        let count = "select count(*) from t where what = 'moved'";
        assert_eq!(one(&mut client, count).await, "0", "{text:?}");
    }
}

/// A session's statements, and whether its server has a transaction afterwards.
const CASES: [(&[&str], bool); 9] = [
    (&["begin"], false),
    (&["begin", "begin"], true),
    // The only response since the BEGIN is an error.
    (&["begin", "select nothing"], true),
    (&["begin", "commit"], false),
    (&["set autocommit = 0", "begin"], true),
    (&["set transaction read only", "begin"], true),
    (&["set session transaction read only", "begin"], true),
    (&["set session transaction read write", "begin"], false),
    (&["set session_track_transaction_info = 'STATE'", "begin"], true),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_plain_begin_is_deferred() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    for ((texts, is_open), next) in CASES.iter().zip([&pair.new, &pair.old].into_iter().cycle()) {
        client.reset().await.unwrap();
        client.query_drop("do 1").await.unwrap();
        for text in *texts {
            drop(client.query_drop(*text).await);
        }
        assert_eq!(was_open(&mut client, &routed, next).await, *is_open, "{texts:?}");
    }
    // A group may reject a BEGIN but accept the next statement.
    routed.change(|table| table.group = true);
    client.reset().await.unwrap();
    client.query_drop("begin").await.unwrap();
    assert!(was_open(&mut client, &routed, &pair.old).await);
}

/// Checked with and without session state tracking.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_begin_response_matches_the_server() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let query = |text: &str| packet(0, &[&[command::QUERY], text.as_bytes()].concat());
    for more in [0, capability::SESSION_TRACK] {
        let mut answers = Vec::new();
        for address in [SocketAddr::from(([127, 0, 0, 1], old.port)), routed.address] {
            let (mut client, _) = raw_with(address, more).await;
            let mode = query("set session sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES'");
            client.write_all(&mode).await.unwrap();
            assert_eq!(read_packet(&mut client).await[0], 0);
            // The server sets the "no index used" flag, which must not appear in the next response.
            let reads = query("select what from app.t where what = 'nothing'");
            client.write_all(&reads).await.unwrap();
            assert!(rows(&mut client).await.is_empty());
            client.write_all(&query("begin")).await.unwrap();
            answers.push(read_packet(&mut client).await);
        }
        assert_eq!(answers[0], answers[1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_first_statement_is_replayed() {
    let pair = pair();
    let routed = routed(&pair.old);
    for server in [&pair.old, &pair.new] {
        server.direct().await.query_drop("create table again (a int)").await.unwrap();
    }
    let mut locks = pair.old.direct().await;
    locks.query_drop("lock tables again write").await.unwrap();
    let mut client = connect(routed.address).await;
    client.query_drop("begin").await.unwrap();
    let insert = "insert into again values (1)";
    let inserts = tokio::spawn(async move { (client.query_drop(insert).await, client) });
    pair.old.until_running(insert).await;
    fail_over_to(&routed, pair.new.target());
    let (result, mut client) = inserts.await.unwrap();
    result.unwrap();
    assert_eq!(one(&mut client, "select @@in_transaction").await, "1");
    client.query_drop("commit").await.unwrap();
    locks.query_drop("unlock tables").await.unwrap();
    for (server, rows) in [(&pair.old, "0"), (&pair.new, "1")] {
        let mut direct = server.direct().await;
        assert_eq!(one(&mut direct, "select count(*) from again").await, rows, "{}", server.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earlier_settings_apply_to_deferred_transaction() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client = connect(routed.address).await;
    let mut other = old.direct().await;
    other.query_drop("begin; insert into t (what) values ('dirty')").await.unwrap();
    for (output, seen) in [("set transaction isolation level read uncommitted", "1"), ("do 1", "0")]
    {
        client.query_drop(output).await.unwrap();
        client.query_drop("begin").await.unwrap();
        let count = "select count(*) from t where what = 'dirty'";
        assert_eq!(one(&mut client, count).await, seen, "{output}");
        client.query_drop("commit").await.unwrap();
    }
    // A BEGIN unlocks tables immediately.
    other.query_drop("rollback; create table unlocked (a int)").await.unwrap();
    client.query_drop("lock tables unlocked write").await.unwrap();
    client.query_drop("begin").await.unwrap();
    other.query_drop("lock tables unlocked write nowait").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_discards_deferred_begin() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client = connect(routed.address).await;
    client.query_drop("begin").await.unwrap();
    client.reset().await.unwrap();
    client.query_drop("insert into app.t (what) values ('reset')").await.unwrap();
    let mut direct = old.direct().await;
    assert_eq!(one(&mut direct, "select count(*) from t where what = 'reset'").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_begin_is_reported_with_next_statement() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client = try_connect(routed.address, "limited").await.unwrap();
    for _ in 0..40 {
        drop(client.query_drop("do 1").await);
    }
    client.query_drop("begin").await.unwrap();
    for _ in 0..2 {
        let insert = client.query_drop("insert into t (what) values ('refused')").await;
        assert_eq!(code(insert).0, 1226);
    }
}
