//! Opens an outbound connection: TCP from the local address on the same network, then TLS and
//! HTTP/2, with timeouts.

use crate::{rpc::chain, traffic::Traffic};
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::{ClientConfig, pki_types::ServerName};
use sempre_fs_util::locked;
use socket2::{SockRef, Socket};
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    net::{TcpSocket, TcpStream, lookup_host},
    task::JoinHandle,
    time::timeout,
};
use tokio_rustls::TlsConnector;

/// The TCP connect timeout, for one round trip. A slower path is useless for failover.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// The least TLS handshake timeout: one round trip, and a signature on each of two possibly busy
/// hosts.
const TLS_TIMEOUT: Duration = Duration::from_millis(1000);
/// The least timeout for resolving a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The path is considered down when sent data stays unacknowledged for this long. It suits calls,
/// which are short and are repeated. Connections of streamed requests have a longer one.
const USER_TIMEOUT: Duration = Duration::from_millis(600);
/// An idle connection is probed after this time, so that it closes if the peer has vanished.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The HTTP/2 window per stream. A snapshot of several MiB must not wait for a round trip every 64
/// KiB.
pub const STREAM_WINDOW: u32 = 1024 * 1024;
/// The HTTP/2 window per connection. It bounds the data that a peer can make this member buffer.
pub const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;
/// The limit on request or response headers, in bytes. sempre's are well below 1 KiB.
pub const HEADERS_MAX: u32 = 8 * 1024;

/// The destination of a connection.
#[derive(Clone)]
pub struct Target {
    /// IP address or name.
    pub host: String,
    /// Port.
    pub port: u16,
    /// The local address on the same network.
    pub from: Option<IpAddr>,
    /// The name that the certificate must contain.
    pub name: ServerName<'static>,
}

/// An open HTTP/2 connection. Dropping it closes it immediately.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    driver: JoinHandle<()>,
    ended: Arc<Mutex<Option<String>>>,
    /// A second descriptor of a connection for streamed requests.
    socket: Option<Socket>,
    pub traffic: Traffic,
}

impl Connection {
    /// A handle for sending one request.
    pub fn sender(&self) -> SendRequest<Full<Bytes>> {
        self.sender.clone()
    }

    /// Makes a connection for streamed requests fail as soon as one for calls.
    pub fn fail_fast(&self) {
        if let Some(socket) = &self.socket {
            // This fails only if the socket is already closed.
            let _ = socket.set_tcp_user_timeout(Some(USER_TIMEOUT));
        }
    }

    /// Whether the connection is known to be closed.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed() || self.driver.is_finished()
    }

    /// Why the connection closed, if known. This is more specific than the error of a single
    /// request.
    pub fn ended(&self) -> Option<String> {
        locked(&self.ended).clone()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// HTTP/2 pings, which detect a hung peer whose kernel still accepts data. While a response is
/// outstanding, a ping is sent at the interval `every` and must be answered within `within`.
pub struct Pings {
    pub every: Duration,
    pub within: Duration,
}

/// Opens a connection. One with `pings` is for streamed requests, and rides out any shorter silence.
pub async fn connect(
    target: &Target,
    tls: Arc<ClientConfig>,
    connect_timeout: Duration,
    pings: Option<Pings>,
) -> Result<Connection, String> {
    let address = resolve(target, RESOLVE_TIMEOUT.max(connect_timeout)).await?;
    let within = |what: &str, limit: Duration| format!("{what} took over {} ms", limit.as_millis());
    let stream = timeout(connect_timeout, open(address, target.from))
        .await
        .map_err(|_| within("connecting", connect_timeout))?
        .map_err(|e| format!("connecting: {e}"))?;
    let patient = |Pings { every, within }: &Pings| {
        let socket = SockRef::from(&stream).try_clone()?;
        socket.set_tcp_user_timeout(Some(*every + *within)).map(|()| socket)
    };
    let socket = pings.as_ref().map(patient).transpose().map_err(|e| format!("connecting: {e}"))?;
    let (traffic, tls_timeout) = (Traffic::default(), TLS_TIMEOUT.max(connect_timeout));
    let handshake = TlsConnector::from(tls).connect(target.name.clone(), traffic.count(stream));
    let stream = timeout(tls_timeout, handshake)
        .await
        .map_err(|_| within("TLS handshake", tls_timeout))?
        .map_err(|e| format!("TLS handshake: {e}"))?;
    let mut builder = http2::Builder::new(TokioExecutor::new());
    if let Some(Pings { every, within }) = pings {
        builder.keep_alive_interval(every).keep_alive_timeout(within);
    }
    let (sender, connection) = builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(HEADERS_MAX)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|e| format!("HTTP/2: {}", chain(&e)))?;
    let ended = Arc::new(Mutex::new(None));
    let told = ended.clone();
    let driver = tokio::spawn(async move {
        let why = match connection.await {
            Ok(()) => "closed by the peer".to_owned(),
            Err(e) => chain(&e),
        };
        *locked(&told) = Some(why);
    });
    Ok(Connection { sender, driver, ended, socket, traffic })
}

async fn resolve(target: &Target, limit: Duration) -> Result<SocketAddr, String> {
    if let Ok(ip) = target.host.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, target.port));
    }
    let found = timeout(limit, lookup_host((target.host.as_str(), target.port)))
        .await
        .map_err(|_| format!("resolving `{}` timed out", target.host))?
        .map_err(|e| format!("resolving `{}`: {e}", target.host))?;
    let found: Vec<_> = found.collect();
    // Prefer the address family of the local address, if there is one.
    let fits = |a: &&SocketAddr| target.from.is_none_or(|from| from.is_ipv4() == a.is_ipv4());
    found
        .iter()
        .find(fits)
        .or(found.first())
        .copied()
        .ok_or_else(|| format!("`{}` has no address", target.host))
}

async fn open(address: SocketAddr, from: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    tune(&SockRef::from(&socket))?;
    if let Some(from) = from.filter(|from| from.is_ipv4() == address.is_ipv4()) {
        match socket.bind(SocketAddr::new(from, 0)) {
            // The address is behind NAT or not up. Any source address is better than no connection.
            Err(e) if e.kind() == io::ErrorKind::AddrNotAvailable => {}
            bound => bound?,
        }
    }
    socket.connect(address).await
}

/// Sets the socket options that both ends use.
pub fn tune(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    // This gives a lost heartbeat more than two attempts within `USER_TIMEOUT`.
    socket.set_tcp_thin_linear_timeouts(true)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive)
}
