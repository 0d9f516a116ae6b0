//! Transaction pooling among clients that have settings of their own.

use crate::common::*;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings, Target};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_postgres::Client;

/// A pool of one connection, which does not rely on `server_reset`.
fn pooled(server: Target) -> Routed {
    let pool = PoolSettings {
        mode: Some(PoolMode::Transaction),
        size: 1,
        server_reset: String::new(),
        ..PoolSettings::default()
    };
    let settings = ProxySettings { pool, ..ProxySettings::default() };
    Routed::start_in(settings, Mode::ReadWrite, table(1, Some(server)))
}

async fn client(routed: &Routed, start: &str) -> Client {
    let client = connect(&routed.plain()).await.unwrap().0;
    client.batch_execute(start).await.unwrap();
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_of_pg_settings_returns_its_row_and_changes_only_its_session() {
    let old = Server::new("old");
    let routed = pooled(old.target());
    let (changes, other) = (client(&routed, "select 1").await, client(&routed, "select 1").await);
    let update = "update pg_settings set setting = '5000' where name = 'work_mem'";
    assert_eq!(simple(&changes, update).await, "5000kB");
    assert_ne!(simple(&other, "show work_mem").await, "5000kB");
    assert_eq!(simple(&changes, "show work_mem").await, "5000kB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_begin_with_set_share_a_connection_and_keep_their_settings() {
    let pair = pair();
    let routed = pooled(pair.old.target());
    let show = "select concat_ws(' ', current_setting('intervalstyle'), current_user, \
        nullif(current_setting('app.tenant', true), ''), current_setting('transaction_isolation'))";
    let mut clients = Vec::new();
    for (start, want) in [
        ("set intervalstyle = iso_8601", "iso_8601 postgres read committed"),
        ("select 1", "postgres postgres read committed"),
        ("set role pg_monitor; set app.tenant = 7", "postgres pg_monitor 7 read committed"),
        ("set session authorization pg_monitor", "postgres pg_monitor read committed"),
        ("set default_transaction_isolation = serializable", "postgres postgres serializable"),
        ("begin; set app.tenant = 8; rollback", "postgres postgres read committed"),
        ("begin; set transaction read only; commit", "postgres postgres read committed"),
    ] {
        clients.push((client(&routed, start).await, want));
    }
    // A pinned client leaves nothing behind either.
    drop(client(&routed, "set temp_buffers = '9MB'; set app.tenant = 9").await);
    for server in [&pair.old, &pair.new] {
        for (client, want) in clients.iter().rev().chain(&clients) {
            assert_eq!(simple(client, show).await, *want);
            assert_eq!(server_of(client).await, server.target().member.as_str());
        }
        routed.change(|table| {
            let generation = table.generation.next();
            (table.generation, table.cut_below) = (generation, generation);
            table.primary = Some(pair.new.target());
        });
    }
    clients[2].0.batch_execute("reset role; reset all").await.unwrap();
    assert_eq!(simple(&clients[0].0, show).await, clients[0].1);
    assert_eq!(simple(&clients[2].0, show).await, clients[1].1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_statement_has_the_time_zone_of_its_own_client() {
    let old = Server::new("old");
    let routed = pooled(old.target());
    let sql = "select extract(epoch from '1970-01-01 09:00'::timestamptz)::int";
    let mut clients = Vec::new();
    for (zone, seconds) in [("UTC", 9 * 3600), ("Asia/Tokyo", 0)] {
        let client = client(&routed, &format!("set timezone = '{zone}'")).await;
        let statement = client.prepare(sql).await.unwrap();
        clients.push((client, statement, seconds));
    }
    for (client, statement, seconds) in clients.iter().chain(&clients) {
        assert_eq!(client.query_one(statement, &[]).await.unwrap().get::<_, i32>(0), *seconds);
    }
    let local = client(&routed, "set timezone = 'UTC'").await;
    local.batch_execute("begin; set local timezone = 'Asia/Tokyo'").await.unwrap();
    let _statement = local.prepare(sql).await.unwrap();
    local.batch_execute("commit").await.unwrap();
    let (first, statement, seconds) = &clients[0];
    assert_eq!(first.query_one(statement, &[]).await.unwrap().get::<_, i32>(0), *seconds);
}

/// Relays one connection, and counts the requests that the server gets.
async fn count_requests(listener: TcpListener, port: u16, count: Arc<AtomicUsize>) {
    let (mut from_router, mut to_router) = listener.accept().await.unwrap().0.into_split();
    let server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (mut from_server, mut to_server) = server.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_router).await });
    let mut buffer = vec![0; 1 << 16];
    while let Ok(read @ 1..) = from_router.read(&mut buffer).await {
        count.fetch_add(1, SeqCst);
        to_server.write_all(&buffer[..read]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_cost_no_round_trip() {
    let old = Server::new("old");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let routed = pooled(Target { port: listener.local_addr().unwrap().port(), ..old.target() });
    let requests = Arc::new(AtomicUsize::new(0));
    tokio::spawn(count_requests(listener, old.port, requests.clone()));
    let start = "set work_mem = '7MB'; set intervalstyle = iso_8601";
    let (one, two) = (client(&routed, start).await, client(&routed, start).await);
    // Each change of client needs the reset, with or without settings.
    for (client, want) in [(&one, 2), (&one, 1), (&two, 2), (&two, 1)] {
        requests.store(0, SeqCst);
        assert_eq!(simple(client, "show work_mem").await, "7MB");
        assert_eq!(requests.load(SeqCst), want);
    }
}
