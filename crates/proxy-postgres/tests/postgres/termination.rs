//! A session that the server terminates deliberately ends with the server's own error.

use crate::{cluster::Cluster, common::*, raw::Raw};
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings, Target};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

const SLEEP: &str = "select pg_sleep(600)";
const TERMINATED: &str = "C57P01\0Mterminating connection due to administrator command";

/// A session with this name that has run `before`.
async fn named(routed: &Routed, name: &str, before: &str) -> Raw {
    let mut client = Raw::begin(routed).await;
    // The second setting keeps a pooled connection with its client.
    let set = format!("set application_name = '{name}'; set temp_buffers = '9MB'");
    for sql in [&set, before] {
        client.say(&query(sql)).await;
        client.until(b'Z').await;
    }
    client
}

async fn terminate(server: &Server, name: &str) {
    let sql = format!(
        "select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name = '{name}'"
    );
    until_answers(&direct(server).await, &sql, "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminated_session_ends_whatever_it_was_doing() {
    let old = Server::new("old");
    for mode in [PoolMode::Off, PoolMode::Session, PoolMode::Transaction] {
        let pool = PoolSettings { mode: Some(mode), ..PoolSettings::default() };
        let style = ProxySettings { pool, ..ProxySettings::default() };
        let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(old.target())));
        for (number, (before, runs)) in
            [("", false), ("", true), ("begin", false), ("begin", true)].into_iter().enumerate()
        {
            let name = format!("killed {} {number}", mode.as_str());
            let mut client = named(&routed, &name, before).await;
            if runs {
                let sql = format!("{SLEEP} -- {name}");
                client.say(&query(&sql)).await;
                until_running(&old, &sql).await;
            }
            terminate(&old, &name).await;
            let said = all(&mut client.0).await;
            assert!(said.contains(TERMINATED) && !said.contains("40001"), "{name}: {said:?}");
        }
        assert_eq!(routed.stats().server_gone, 0);
    }
}

/// The server accepts connections throughout, as it does again soon after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_that_is_terminated_while_no_primary_serves_continues() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    client.batch_execute("set application_name = 'restarted'").await.unwrap();
    routed.change(|table| table.primary = None);
    terminate(&old, "restarted").await;
    let left = "select count(*) from pg_stat_activity where application_name = 'restarted'";
    until_answers(&direct(&old).await, left, "0").await;
    until("the server counts as lost", || routed.stats().server_gone == 1).await;
    routed.change(|table| table.primary = Some(old.target()));
    assert_eq!(simple(&client, "show application_name").await, "restarted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeouts_end_the_session_also_after_a_migration() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let timeout = "set idle_in_transaction_session_timeout = 100; begin";
    let said = all(&mut named(&routed, "in a block", timeout).await.0).await;
    assert!(said.contains("C25P03"), "{said:?}");
    let mut idle = named(&routed, "idle", "set idle_session_timeout = '3s'").await;
    let mut killed = named(&routed, "migrated", "").await;
    moves_to(&routed, &pair.new);
    // Both get a backend on the new primary though they send nothing.
    terminate(&pair.new, "migrated").await;
    assert!(all(&mut killed.0).await.contains(TERMINATED));
    assert!(all(&mut idle.0).await.contains("C57P05"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_is_terminated_while_its_state_is_restored_ends() {
    let pair = pair();
    let (old, new) = (direct(&pair.old).await, direct(&pair.new).await);
    old.batch_execute("create table restored ()").await.unwrap();
    new.batch_execute("create table restored ()").await.unwrap();
    // The lock holds up the PREPARE that restores the session.
    new.batch_execute("begin; lock table restored").await.unwrap();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let mut client = named(&routed, "restored", "prepare p as select * from restored").await;
    moves_to(&routed, &pair.new);
    let sql = "select count(pg_terminate_backend(pid)) from pg_locks where not granted";
    until_answers(&direct(&pair.new).await, sql, "1").await;
    assert!(all(&mut client.0).await.contains(TERMINATED));
}

/// Relays one connection. From the first response that contains `word`, it delivers nothing until
/// the server closes the connection, and then everything in one write.
async fn relay_in_one_write(client: TcpStream, port: u16, word: &str) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) =
        TcpStream::connect(("127.0.0.1", port)).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
    let mut bytes = Vec::new();
    while from_server.read_buf(&mut bytes).await? > 0 {
        if !String::from_utf8_lossy(&bytes).contains(word) {
            to_client.write_all(&std::mem::take(&mut bytes)).await?;
        }
    }
    to_client.write_all(&bytes).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_termination_that_arrives_with_the_end_of_the_restoration_ends_the_session() {
    let pair = pair();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, server) = (listener.local_addr().unwrap().port(), pair.new.port);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay_in_one_write(client, server, "coalesced"));
        }
    });
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let mut client = named(&routed, "coalesced", "").await;
    fail_over_to(&routed, Target { port, ..pair.new.target() });
    let sql = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
        where application_name = 'coalesced' and state = 'idle' and state_change < now() - interval '0.2s'";
    until_answers(&direct(&pair.new).await, sql, "1").await;
    assert!(all(&mut client.0).await.contains(TERMINATED));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_is_terminated_while_it_waits_is_not_acknowledged() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    cluster.commits_wait(true).await;
    let mut client = named(&cluster.routed, "waits", "begin; insert into t values (1)").await;
    client.say(&query("commit")).await;
    cluster.until_waiting("commit").await;
    terminate(&cluster.primary, "waits").await;
    let said = all(&mut client.0).await;
    assert!(said.contains("already committed locally") && !said.contains("COMMIT"), "{said:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_survives_the_same_error_from_a_server_that_restarts() {
    let server = tokio::task::spawn_blocking(|| Server::new("restarted")).await.unwrap();
    let routed = Routed::proxy(table(1, Some(server.target())));
    let mut client = named(&routed, "restarted", "").await;
    tokio::task::block_in_place(|| server.signal("-INT"));
    until("the server counts as lost", || routed.stats().server_gone == 1).await;
    tokio::task::block_in_place(|| server.start());
    client.say(&query("show temp_buffers")).await;
    assert!(client.until(b'Z').await.contains("9MB"));
}
