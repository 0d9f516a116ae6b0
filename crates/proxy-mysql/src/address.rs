//! Passes the client's address to MariaDB with the PROXY protocol.
//!
//! MariaDB closes a connection with a header unless the router is in `proxy_protocol_networks`. The
//! router then connects without a header, and checks itself that the account matches the client.

use crate::{channel::Channel, handshake::LOGIN_MAX, server_connection::Greeted};
use ppp::v2;
use sempre_route::{lock, origin::Origin, stream::Stream};
use sempre_wire::my::{Failure, code};
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Mutex,
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{Instant, timeout},
};

/// A server that has rejected a header is probed again after this time.
const REJECTED_FOR: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The address by which the server chooses the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// The router's: the client is on the router's machine, or the server is MySQL.
    Router,
    /// The client's.
    Client(SocketAddr),
    /// The router's, because the server rejects its headers. This is the client's address.
    Hidden(IpAddr),
}

/// For each server that was probed, when it rejected a header. None: it accepts them.
#[derive(Default)]
pub(crate) struct Headers(Mutex<HashMap<SocketAddr, Option<Instant>>>);

impl Headers {
    /// Sends the header if the server accepts it, and sets the connection's [`Peer`].
    pub async fn send(&self, server: &mut Greeted, origin: &Origin) -> io::Result<()> {
        let router = server.local.ip().to_canonical();
        let Some(client) = origin.seen_from(router).filter(|_| server.is_mariadb()) else {
            return Ok(());
        };
        if !self.are_accepted(server.remote).await {
            if client.ip() != router {
                server.peer = Peer::Hidden(client.ip());
            }
            return Ok(());
        }
        // Both addresses must be of one family. The server uses only the first.
        let target = origin.local.filter(|to| to.is_ipv4() == client.is_ipv4()).unwrap_or(client);
        let command = v2::Version::Two | v2::Command::Proxy;
        let header = v2::Builder::with_addresses(command, v2::Protocol::Stream, (client, target));
        server.peer = Peer::Client(client);
        server.channel.put(&header.build()?);
        server.channel.flush().await
    }

    async fn are_accepted(&self, server: SocketAddr) -> bool {
        let known = lock(&self.0).get(&server).copied();
        match known {
            Some(None) => return true,
            Some(Some(rejected)) if rejected.elapsed() < REJECTED_FOR => return false,
            _ => {}
        }
        // Without an answer the header is sent, and the login shows the result.
        let Ok(Some(accepts)) = timeout(PROBE_TIMEOUT, probe(server)).await else { return true };
        if accepts {
            lock(&self.0).insert(server, None);
        } else {
            self.rejected(server);
        }
        accepts
    }

    pub fn rejected(&self, server: SocketAddr) {
        if lock(&self.0).insert(server, Some(Instant::now())).flatten().is_none() {
            tracing::warn!(
                %server,
                "the server does not see client addresses; add this router to proxy_protocol_networks"
            );
        }
    }

    /// A login has failed for an unknown reason, so the server is probed again.
    pub fn forget(&self, server: SocketAddr) {
        lock(&self.0).retain(|known, rejected| *known != server || rejected.is_some());
    }
}

/// Sends only a header. Returns `None` if the server sent no greeting.
async fn probe(server: SocketAddr) -> Option<bool> {
    let mut stream = TcpStream::connect(server).await.ok()?;
    stream.write_all(b"PROXY UNKNOWN\r\n").await.ok()?;
    // The server may have closed the connection already.
    let _ = stream.shutdown().await;
    let mut channel = Channel::new(Stream::plain(stream));
    channel
        .read_packet(LOGIN_MAX)
        .await
        .ok()
        .filter(|greeting| Failure::decode(greeting).is_err())?;
    let answer = channel.read_packet(LOGIN_MAX).await.unwrap_or_default();
    Some(!Failure::decode(&answer).is_ok_and(|failure| is_rejection(&failure)))
}

/// Whether the server has rejected the header, and not the address in it.
pub(crate) fn is_rejection(failure: &Failure) -> bool {
    failure.code == code::HOST_NOT_PRIVILEGED && failure.message.starts_with(b"Proxy header")
}

/// Whether the host of `account` (`user@host`) matches an address. A host name never does.
pub(crate) fn matches(account: &[u8], address: IpAddr) -> bool {
    let host = account.rsplit(|byte| *byte == b'@').next().unwrap_or_default();
    let host = String::from_utf8_lossy(host).to_lowercase();
    if let (Some((network, mask)), IpAddr::V4(address)) = (host.split_once('/'), address) {
        let parsed = network.parse::<Ipv4Addr>().ok().zip(mask.parse::<Ipv4Addr>().ok());
        return parsed.is_some_and(|(network, mask)| address & mask == network);
    }
    // `reached[n]`: the pattern so far matches the first `n` characters.
    let text = address.to_string().into_bytes();
    let mut reached: Vec<_> = (0..=text.len()).map(|length| length == 0).collect();
    for symbol in host.bytes() {
        let step = |n: usize| match symbol {
            b'%' => reached[..=n].contains(&true),
            _ => n > 0 && reached[n - 1] && (symbol == b'_' || symbol == text[n - 1]),
        };
        reached = (0..=text.len()).map(step).collect();
    }
    host.is_empty() || reached[text.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_hosts_match_by_pattern_or_netmask() {
        let address = IpAddr::from([10, 1, 2, 3]);
        let matching = |host: &&str| matches(format!("a@b@{host}").as_bytes(), address);
        assert!(["%", "10.1.2.3", "10.%", "10._.%.3", "10.1.0.0/255.255.0.0"].iter().all(matching));
        assert!(
            !["localhost", "10.1.2", "10.1.2.30", "1_.2%", "10.2.0.0/255.255.0.0"]
                .iter()
                .any(matching)
        );
    }
}
