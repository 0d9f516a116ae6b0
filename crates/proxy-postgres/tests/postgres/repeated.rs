//! `prepare_threshold`: a repeated unnamed statement is prepared once. Its results stay the same,
//! also after a table has changed. The `identity` tests compare many more responses.

use crate::common::*;
use crate::raw::Raw;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings};
use sempre_wire::pg::write;

const ADD: &str = "select $1::int + 1";

fn routed(mode: PoolMode, prepare_threshold: u32, server: &Server) -> Routed {
    let pool = PoolSettings { mode: Some(mode), ..PoolSettings::default() };
    let settings = ProxySettings { pool, prepare_threshold, ..ProxySettings::default() };
    Routed::start_in(settings, Mode::ReadWrite, table(1, Some(server.target())))
}

fn parse(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    write::parse(&mut out, b"", text.as_bytes(), &[]);
    out
}

/// Runs the unnamed statement.
fn run(parameter: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write::bind(&mut out, b"", b"", &[Some(parameter)]);
    write::describe_portal(&mut out, b"");
    write::execute(&mut out, b"", 0);
    write::sync(&mut out);
    out
}

/// The response messages up to ReadyForQuery.
async fn answers(client: &mut Raw, said: &[u8]) -> Vec<Vec<u8>> {
    client.say(said).await;
    let mut answers = vec![client.message().await];
    while answers.last().is_some_and(|last| last[0] != b'Z') {
        answers.push(client.message().await);
    }
    answers
}

async fn text(client: &mut Raw, said: &[u8]) -> String {
    String::from_utf8_lossy(&answers(client, said).await.concat()).into_owned()
}

/// The counts of client parses, server parses and binds.
fn counts(routed: &Routed) -> [u64; 3] {
    let pool = routed.router.pools().remove(0);
    [pool.client_parses, pool.server_parses, pool.binds]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_text_is_prepared_once() {
    let pair = pair();
    let routed = routed(PoolMode::Session, 3, &pair.old);
    let mut client = Raw::begin(&routed).await;
    let add = [parse(ADD), run(b"41")].concat();
    for _ in 0..10 {
        assert!(text(&mut client, &add).await.contains("42"));
    }
    assert_eq!(counts(&routed), [8, 1, 8]);
    let kept = query(
        "select 'kept: ' || count(*) from pg_prepared_statements where name like 'sempre\\_p%'",
    );
    assert!(text(&mut client, &kept).await.contains("kept: 1"));
    // The text may refer to a temporary table from now on.
    text(&mut client, &query("create temp table own (a int)")).await;
    text(&mut client, &add).await;
    assert_eq!(counts(&routed), [9, 2, 9]);
    assert!(text(&mut client, &kept).await.contains("kept: 1"));
    // A simple query discards the unnamed statement.
    let gone = text(&mut client, &run(b"41")).await;
    assert!(gone.contains("unnamed prepared statement does not exist"), "{gone}");
    text(&mut client, &query("drop table pg_temp.own")).await;
    // The statement also exists on the next server.
    let mut prepare = parse(ADD);
    write::sync(&mut prepare);
    text(&mut client, &prepare).await;
    moves_to(&routed, &pair.new);
    assert!(text(&mut client, &run(b"42")).await.contains("43"));
    assert!(client.server().await.contains("new"));
}

/// The responses without a ParseComplete that precedes an error, because a new Parse would itself
/// have failed.
fn comparable(mut answers: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    if answers.iter().map(|answer| answer[0]).take(2).eq(*b"1E") {
        answers.remove(0);
    }
    answers
}

/// Runs the same statement twice on both connections, and compares the responses.
async fn compare(client: &mut Raw, straight: &mut Raw, when: &str) {
    for sql in [
        "select *, $1::text from shape",
        "insert into shape (b) values ($1) returning *",
        "select a from shape where b = $1",
    ] {
        let said = [parse(sql), run(b"007")].concat();
        for _ in 0..2 {
            let want = comparable(answers(straight, &said).await);
            let got = comparable(answers(client, &said).await);
            let shown = String::from_utf8_lossy(&got.concat()).into_owned();
            assert!(got == want, "{when}, {sql}: {shown}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_match_the_server_after_concurrent_ddl() {
    let old = Server::new("old");
    let admin = direct(&old).await;
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let make = "drop table if exists shape; create table shape (a int)";
        admin.batch_execute(make).await.unwrap();
        let routed = routed(mode, 1, &old);
        let mut straight = Raw::to(([127, 0, 0, 1], old.port).into()).await;
        let mut client = Raw::begin(&routed).await;
        for change in [
            "select 1",
            "alter table shape add b int",
            "alter table shape alter b type text",
            "alter table shape rename b to c",
            "alter table shape rename c to b",
            "drop table shape",
            "create table shape (b text, d int)",
        ] {
            admin.batch_execute(change).await.unwrap();
            compare(&mut client, &mut straight, change).await;
        }
        for forgets in ["discard all", "deallocate all"] {
            let said = query(forgets);
            assert_eq!(answers(&mut client, &said).await, answers(&mut straight, &said).await);
            compare(&mut client, &mut straight, forgets).await;
        }
    }
}

/// The session treats each attachment as a new connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_reprepare_does_not_end_the_session() {
    let old = Server::new("old");
    let admin = direct(&old).await;
    for threshold in [0, 1] {
        admin.batch_execute("create table soon_gone (a int)").await.unwrap();
        let routed = routed(PoolMode::Transaction, threshold, &old);
        let mut client = Raw::begin(&routed).await;
        let mut prepare = parse("select a, $1::text from soon_gone");
        write::sync(&mut prepare);
        text(&mut client, &prepare).await;
        admin.batch_execute("drop table soon_gone").await.unwrap();
        let said = text(&mut client, &run(b"x")).await;
        assert!(said.contains("42P01"), "{threshold}: {said}");
        assert!(client.server().await.contains("old"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_block_an_outdated_statement_fails_once() {
    let old = Server::new("old");
    let admin = direct(&old).await;
    let make = "drop table if exists widened; create table widened (a int)";
    admin.batch_execute(make).await.unwrap();
    let routed = routed(PoolMode::Session, 1, &old);
    let mut client = Raw::begin(&routed).await;
    let all = [parse("select *, $1::text from widened"), run(b"x")].concat();
    text(&mut client, &all).await;
    text(&mut client, &query("begin")).await;
    admin.batch_execute("alter table widened add b int").await.unwrap();
    for outdated in [true, false] {
        let said = text(&mut client, &all).await;
        assert_eq!(said.contains("0A000"), outdated, "{said}");
        text(&mut client, &query("rollback")).await;
        text(&mut client, &query("begin")).await;
    }
}

/// The client may rely on the columns that were described earlier, so they must not change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_of_earlier_request_is_not_silently_reprepared() {
    let old = Server::new("old");
    let admin = direct(&old).await;
    let make = "drop table if exists described; create table described (a int)";
    admin.batch_execute(make).await.unwrap();
    let routed = routed(PoolMode::Session, 1, &old);
    let mut client = Raw::begin(&routed).await;
    let mut prepare = parse("select *, $1::text from described");
    write::sync(&mut prepare);
    text(&mut client, &prepare).await;
    admin.batch_execute("alter table described add b int").await.unwrap();
    let said = text(&mut client, &run(b"x")).await;
    assert!(said.contains("0A000"), "{said}");
}
