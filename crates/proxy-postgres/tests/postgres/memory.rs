//! Measurement of the memory that an idle session uses. Each test needs its own process, which
//! nextest gives it.

use crate::common::*;
use sempre_proxy_postgres::{PassThrough, ProxySettings};
use sempre_route::{Frontend, Mode};
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// A server that accepts every StartupMessage, and then sends nothing.
async fn silent_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut packet = vec![0; startup().len()];
            client.read_exact(&mut packet).await.unwrap();
            client.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I").await.unwrap();
            open.push(client);
        }
    });
    address
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

const SESSIONS: usize = 1_000;
/// 37.5 MB for 5,000 sessions, including the test's two sockets per session. Sessions with a real
/// server need more, and their limit is 60 MB.
const BYTES_A_SESSION: usize = 7_500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_pass_through_sessions_need_little_memory() {
    measure(PassThrough, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_proxied_sessions_need_little_memory() {
    measure(ProxySettings::default(), true).await;
}

async fn measure(frontend: impl Frontend, proxied: bool) {
    let target = target("silent", silent_server().await.port());
    let routed = Routed::start_in(frontend, Mode::ReadWrite, table(1, Some(target)));
    // A proxied session also gets BackendKeyData.
    let answer_size = if proxied { 15 + 13 } else { 15 };
    let mut clients = Vec::with_capacity(SESSIONS);
    let mut before = 0;
    for count in 0..SESSIONS {
        if count == 50 {
            // The threads and their scratch buffers exist by now.
            before = resident_bytes();
        }
        let mut client = TcpStream::connect(routed.address).await.unwrap();
        client.write_all(&startup()).await.unwrap();
        let mut answer = vec![0; answer_size];
        client.read_exact(&mut answer).await.unwrap();
        clients.push(client);
    }
    let each = resident_bytes().saturating_sub(before) / (SESSIONS - 50);
    eprintln!("{each} bytes a session");
    assert!(each < BYTES_A_SESSION, "{each} bytes a session");
    assert_eq!(routed.stats().open, SESSIONS as u64);
    routed.change(|now| *now = table(2, None));
    for mut client in clients {
        // A proxied session continues without a message.
        if !proxied {
            assert!(all(&mut client).await.contains("the primary has changed"));
        }
    }
    until("all gone", || routed.stats().open == 0).await;
}
