//! Replay of requests of which the client has seen no result.

use crate::common::*;
use sempre_route::Target;
use std::sync::Arc;
use tokio::{
    io::{AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::Notify,
};
use tokio_postgres::{Client, error::SqlState};

/// At first, this statement outlasts the test on the old server, and does not wait on the new one.
const SLOW: &str = "insert into again select 1 from pause, pg_sleep(seconds)";

async fn start() -> (Arc<Pair>, Routed) {
    let pair = tokio::task::spawn_blocking(pair).await.unwrap();
    for (server, seconds) in [(&pair.old, 600), (&pair.new, 0)] {
        let tables = format!(
            "drop table if exists again, pause; create table again (a int); create table pause as select {seconds} as seconds"
        );
        direct(server).await.batch_execute(&tables).await.unwrap();
    }
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    (pair, routed)
}

async fn rows(server: &Server) -> String {
    simple(&direct(server).await, "select count(*) from again").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_with_only_begin_is_replayed() {
    let (pair, routed) = start().await;
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    client.batch_execute("set application_name = 'mine'").await.unwrap();
    client.batch_execute("begin isolation level serializable").await.unwrap();
    moves_to(&routed, &pair.new);
    assert_eq!(simple(&client, "show transaction_isolation").await, "serializable");
    assert_eq!(simple(&client, "show application_name").await, "mine");
    client.batch_execute("insert into again values (1)").await.unwrap();
    assert_eq!(rows(&pair.new).await, "0");
    // That was not the one replay which a transaction has.
    moves_to(&routed, &pair.old);
    client.batch_execute("commit").await.unwrap();
    assert_eq!((rows(&pair.old).await, rows(&pair.new).await), ("1".into(), "0".into()));
    assert_eq!(routed.router.replays(Ok(())), 1);
}

/// The refused replay leaves the session a connection, which is lost before the client's COMMIT.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_transaction_is_reported_also_after_a_second_loss() {
    let (pair, routed) = start().await;
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    for sql in
        ["begin", "select a from again for update skip locked", "insert into again values (1)"]
    {
        client.batch_execute(sql).await.unwrap();
    }
    moves_to(&routed, &pair.new);
    let excluded = Err(sempre_model::replay::ReplayFailure::Excluded);
    until("the replay is refused", || routed.router.replays(excluded) == 1).await;
    moves_to(&routed, &pair.old);
    until("the second connection is cut", || routed.stats().cut == 2).await;
    let error = client.batch_execute("commit").await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
    assert_eq!((rows(&pair.old).await, rows(&pair.new).await), ("0".into(), "0".into()));
}

/// The outcome of an in-flight statement that runs alone or first in its transaction.
async fn running(routed: &Routed, block: bool, extended: bool) -> tokio::task::JoinHandle<Outcome> {
    let (client, connection) = connect(&routed.plain()).await.unwrap();
    tokio::spawn(async move {
        let _connection = connection;
        if block {
            client.batch_execute("begin").await.unwrap();
        }
        let done = match extended {
            true => client.execute(SLOW, &[]).await.map(|rows| assert_eq!(rows, 1)),
            false => client.batch_execute(SLOW).await,
        };
        (client, done)
    })
}

type Outcome = (Client, Result<(), tokio_postgres::Error>);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_statement_of_transaction_is_replayed_on_new_primary() {
    let (pair, routed) = start().await;
    let slow = running(&routed, true, false).await;
    until_running(&pair.old, SLOW).await;
    moves_to(&routed, &pair.new);
    let (client, done) = slow.await.unwrap();
    done.unwrap();
    client.batch_execute("commit").await.unwrap();
    assert_eq!((rows(&pair.old).await, rows(&pair.new).await), ("0".into(), "1".into()));
    // There is no second replay, because the statement may be what crashes the servers.
    direct(&pair.new).await.batch_execute("update pause set seconds = 600").await.unwrap();
    let end_first = format!(
        "select count(pg_terminate_backend(pid)) from pg_stat_activity where query = '{SLOW}'"
    );
    until_answers(&direct(&pair.old).await, &end_first, "0").await;
    let slow = running(&routed, true, false).await;
    until_running(&pair.new, SLOW).await;
    moves_to(&routed, &pair.old);
    until_running(&pair.old, SLOW).await;
    moves_to(&routed, &pair.new);
    let (client, done) = slow.await.unwrap();
    assert_eq!(done.unwrap_err().code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
    client.batch_execute("rollback").await.unwrap();
    assert_eq!((rows(&pair.old).await, rows(&pair.new).await), ("0".into(), "1".into()));
}

/// A client that is told of a rollback would retry, and apply the change twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_before_termination_is_not_reported_as_rollback() {
    let (pair, routed) = start().await;
    let admin = direct(&pair.old).await;
    let procedure = "create or replace procedure commits() language plpgsql as $$ \
                     begin insert into again values (1); commit; perform pg_sleep(600); end $$";
    admin.batch_execute(procedure).await.unwrap();
    let text = "begin; insert into again values (1); commit; select pg_sleep(600)";
    for (sql, committed) in [("call commits()", "1"), (text, "2")] {
        let (client, _connection) = connect(&routed.plain()).await.unwrap();
        let running = tokio::spawn(async move { client.batch_execute(sql).await });
        until_answers(&admin, "select count(*) from again", committed).await;
        let end = format!(
            "select count(pg_terminate_backend(pid)) from pg_stat_activity where query = '{sql}'"
        );
        // As at the end of a switchover's drain.
        routed.verifier.0.store(false, std::sync::atomic::Ordering::SeqCst);
        assert_eq!(simple(&admin, &end).await, "1");
        let error = running.await.unwrap().unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::from_code("08007")), "{sql}: {error:?}");
        routed.verifier.0.store(true, std::sync::atomic::Ordering::SeqCst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_terminated_by_shutdown_is_replayed() {
    let (pair, routed) = start().await;
    let mut slow = Vec::new();
    for (block, extended) in [(false, false), (false, true), (true, false)] {
        slow.push(running(&routed, block, extended).await);
    }
    let admin = direct(&pair.old).await;
    let count = format!(
        "select count(*) from pg_stat_activity where query = $q${SLOW}$q$ and state = 'active'"
    );
    until_answers(&admin, &count, "3").await;
    drop(admin);
    // A fast shutdown sends an error to each session.
    pair.old.signal("-INT");
    until("the sessions know", || routed.stats().server_gone >= 3).await;
    routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        table.primary = Some(pair.new.target());
    });
    for (number, slow) in slow.into_iter().enumerate() {
        let (client, done) = slow.await.unwrap();
        assert!(done.is_ok(), "{number}: {done:?}");
        let _ = client.batch_execute("commit").await;
    }
    assert_eq!(rows(&pair.new).await, "3");
}

/// Controls the first connection of a [`way`].
#[derive(Default)]
struct Fate {
    /// Stop reading from the client, so that its data accumulates in the buffers.
    deafen: Notify,
    /// Reading has stopped.
    deaf: Notify,
    /// Close the server's side.
    end: Notify,
}

/// A TCP relay to a server.
async fn way(server: &Server, fate: Arc<Fate>) -> Target {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(2048).unwrap();
    socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    socket.listen(8).unwrap();
    socket.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(socket.into()).unwrap();
    let port = listener.local_addr().unwrap().port();
    let there = server.port;
    tokio::spawn(async move {
        for number in 0..=usize::MAX {
            let (mut near, _) = listener.accept().await.unwrap();
            let mut far = TcpStream::connect(("127.0.0.1", there)).await.unwrap();
            let fate = fate.clone();
            tokio::spawn(async move {
                let led = copy_bidirectional(&mut near, &mut far);
                if number > 0 {
                    let _ = led.await;
                    return;
                }
                tokio::select! {
                    _ = led => return,
                    () = fate.deafen.notified() => fate.deaf.notify_one(),
                }
                fate.end.notified().await;
                near.shutdown().await.unwrap();
                // Closing the socket would send a reset, which proves nothing.
                std::future::pending::<()>().await;
            });
        }
    });
    Target { port, ..server.target() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_statement_is_replayed_and_runs_once() {
    let (pair, routed) = start().await;
    let fate = Arc::new(Fate::default());
    let target = way(&pair.old, fate.clone()).await;
    routed.change(|table| table.primary = Some(target));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    // The first write of a connection follows a query of the router.
    client.batch_execute("delete from again").await.unwrap();
    fate.deafen.notify_one();
    fate.deaf.notified().await;
    let before = routed.stats().bytes_to_server;
    let insert = format!("insert into again values (1) /* {} */", "x".repeat(9_000));
    let insert = tokio::spawn(async move { client.batch_execute(&insert).await });
    until("it is on its way", || routed.stats().bytes_to_server > before + 9_000).await;
    fate.end.notify_one();
    insert.await.unwrap().unwrap();
    assert_eq!(rows(&pair.old).await, "1");
}
