//! A proxied client that never reads blocks the server, and uses no memory in the router. The tests
//! measure their process, so each must run alone in it.

use crate::common::{
    tls::{Wire, dial},
    *,
};
use sempre_route::Mode;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

/// The allowed growth of the router's memory while a server sends 100 MB, in bytes.
const GROWTH_MAX: usize = 16 << 20;

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

/// A proxy with or without TLS on both sides.
fn proxy(pair: &Pair, encrypted: bool) -> (Routed, Option<TlsConnector>) {
    let (settings, tls) = tls::settings(encrypted);
    let table = table(1, Some(pair.old.target()));
    (Routed::start_in(settings, Mode::ReadWrite, table), tls)
}

async fn never_reads(pair: &Pair, encrypted: bool, sql: &str) {
    let (routed, tls) = proxy(pair, encrypted);
    let mut client = dial(routed.address, tls.as_ref()).await;
    client.write_all(&[startup(), query("set sempre.replay = off")].concat()).await.unwrap();
    let before = resident_bytes();
    client.write_all(&query(sql)).await.unwrap();
    // A TLS stream can accept bytes without sending them.
    client.flush().await.unwrap();
    let began = Instant::now();
    // Wait until the transfer stalls, because the kernel's buffers are full.
    let (mut seen, mut still) = (0, 0);
    while still < 5 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now = routed.stats().bytes_to_client;
        still = if now == seen && now > 100_000 { still + 1 } else { 0 };
        seen = now;
        assert!(began.elapsed() < PATIENCE, "{sql}, encrypted: {encrypted}: {now} bytes arrived");
    }
    let growth = resident_bytes().saturating_sub(before);
    assert!(growth < GROWTH_MAX, "{sql}, encrypted: {encrypted}: {growth} bytes");
    // The primary is lost. No error can be sent in the middle of a message.
    moves_to(&routed, &pair.new);
    // At a message boundary the session continues, so close it. Otherwise it has already ended.
    let _ = client.shutdown().await;
    let mut out = Vec::new();
    let read = tokio::time::timeout(PATIENCE, client.read_to_end(&mut out)).await;
    let _ = read.expect("the session ends");
    assert!(out.len() < 100_000_000, "{sql}");
    if sql.starts_with("select repeat('x', 100000000)") {
        assert!(!out.windows(5).any(|window| window == b"ERROR" || window == b"FATAL"));
    }
}

/// The client sends queries and reads no response. In the second round the server is lost, and the
/// router itself responds within the lost transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_never_reads_gets_backpressure() {
    let pair = pair();
    for encrypted in [false, true] {
        let (routed, tls) = proxy(&pair, encrypted);
        for lost in [false, true] {
            let client = dial(routed.address, tls.as_ref()).await;
            never_listens(&pair, &routed, client, lost).await;
        }
    }
}

async fn never_listens(pair: &Pair, routed: &Routed, mut client: Box<dyn Wire>, lost: bool) {
    let flood = query("select 1").repeat(10_000);
    client
        .write_all(&[startup(), query("begin; set local sempre.replay = off")].concat())
        .await
        .unwrap();
    client.flush().await.unwrap();
    let mut heard = Vec::new();
    while !heard.ends_with(b"Z\0\0\0\x05T") {
        assert!(client.read_buf(&mut heard).await.unwrap() > 0);
    }
    if lost {
        moves_to(routed, &pair.new);
    }
    let before = resident_bytes();
    let mut said = 0;
    // Write until the router accepts no more.
    let wait = Duration::from_secs(2);
    while let Ok(written) =
        tokio::time::timeout(wait, client.write(&flood[said % flood.len()..])).await
    {
        said += written.unwrap();
        assert!(said < 200 << 20, "lost: {lost}: all is taken");
    }
    let growth = resident_bytes().saturating_sub(before);
    assert!(growth < GROWTH_MAX, "lost: {lost}: {growth} bytes after {said}");
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn memory_stays_flat_and_nothing_is_put_into_a_row() {
        let pair = pair();
        for encrypted in [false, true] {
            for sql in [
                "select repeat('x', 100000) from generate_series(1, 1000)",
                "copy (select repeat('x', 100000) from generate_series(1, 1000)) to stdout",
                "select repeat('x', 100000000)",
            ] {
                never_reads(&pair, encrypted, sql).await;
            }
        }
    }
}
