//! Measures how many commands per second pass through an address.
//!
//! The command is `ping`, the cheapest one for the server, so that a proxy's share of the work is
//! as large as possible. The message is prepared once, because a driver would be the bottleneck.

use crate::station::Station;
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::{Instant, timeout},
};

const OP_MSG: u32 = 2013;
/// The elements of the BSON document `{ping: 1, $db: "admin"}`, and its terminator.
const PING: &[u8] = b"\x10ping\0\x01\0\0\0\x02$db\0\x06\0\0\0admin\0\0";
/// The BSON element `ok: 1.0`.
const OK: &[u8] = b"\x01ok\0\0\0\0\0\0\0\xf0\x3f";
/// The reply to `ping` has about 200 bytes.
const REPLY_MAX: usize = 4096;
/// How long the last replies may take after the measurement.
const GRACE: Duration = Duration::from_secs(10);

/// The commands per second of `connections` clients that each wait for every reply.
pub async fn pings_per_second(
    station: &Station,
    address: SocketAddr,
    connections: usize,
    duration: Duration,
) -> Result<u64> {
    let measure = async move {
        let streams = try_join_all((0..connections).map(|_| TcpStream::connect(address))).await?;
        let began = Instant::now();
        let clients = streams.into_iter().map(|stream| ping_until(stream, began + duration));
        let counts = timeout(duration + GRACE, try_join_all(clients)).await??;
        Ok((counts.iter().sum::<u64>() as f64 / began.elapsed().as_secs_f64()) as u64)
    };
    station.run(measure).await.with_context(|| format!("could not ping {address}"))
}

async fn ping_until(stream: TcpStream, end: Instant) -> Result<u64> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    let (request, mut buffer, mut count) = (ping_message(), [0; REPLY_MAX], 0);
    while Instant::now() < end {
        stream.write_all(&request).await?;
        let length = stream.read_u32_le().await? as usize;
        let reply = length.checked_sub(4).and_then(|rest| buffer.get_mut(..rest));
        let reply = reply.with_context(|| format!("a reply has the length {length}"))?;
        stream.read_exact(reply).await?;
        ensure!(reply.windows(OK.len()).any(|bytes| bytes == OK), "the server refused a ping");
        count += 1;
    }
    Ok(count)
}

fn ping_message() -> Vec<u8> {
    let document = 4 + PING.len() as u32;
    // The length, the request's ID, the ID that it answers, the operation and the flags.
    let header = [21 + document, 1, 0, OP_MSG, 0].map(u32::to_le_bytes);
    let body_section = [0];
    [header.as_flattened(), &body_section, &document.to_le_bytes(), PING].concat()
}
