//! The server on the peer port.
//!
//! The port may be reachable by any host. Connections without a member's certificate are therefore
//! limited in number (in total and per address), duration, request size and log output.

mod connection;
mod unauthenticated;

use crate::{connect::tune, identity::Identity, log_limit::LogLimit, rpc::Handler, tls};
use connection::{Shared, serve};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use socket2::SockRef;
use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
    task::JoinSet,
    time::sleep,
};
use tokio_rustls::TlsAcceptor;
use unauthenticated::UnauthenticatedLimit;

/// The length of the kernel's accept queue.
const BACKLOG: u32 = 256;
/// Retry interval for an address that is not available yet, as while a network comes up.
const LISTEN_RETRY: Duration = Duration::from_millis(500);
/// Delay after a failed accept, which usually means that no file descriptors are left.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// How long calls in progress may take to finish at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// The limit on open connections: many times the members × paths of a realistic cluster.
const CONNECTIONS_MAX: usize = 1024;

/// Returns whether a name belongs to a current member. It is consulted for every call.
pub type IsMember = Arc<dyn Fn(&MemberId) -> bool + Send + Sync>;

/// The peer port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The port is in use.
    #[error("peer port {address} is in use by another program; stop it or set another peer port")]
    InUse {
        /// The listen address.
        address: SocketAddr,
    },
    /// Any other permanent error.
    #[error("cannot listen on peer address {address}: {source}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The certificate cannot be used.
    #[error("cannot set up TLS for the peer port: {0}")]
    Tls(String),
}

/// Answers members' calls until it is dropped or shut down.
pub struct PeerServer {
    stop: watch::Sender<bool>,
    listeners: JoinSet<()>,
    bound: Arc<Mutex<Vec<SocketAddr>>>,
}

impl PeerServer {
    /// Listens on all addresses. An address that the host does not have yet is retried until it
    /// appears. A port in use is an error. Must be called within a Tokio runtime.
    pub async fn start(
        addresses: Vec<SocketAddr>,
        identity: Arc<Identity>,
        is_member: IsMember,
        handler: Arc<dyn Handler>,
    ) -> Result<Self, ServerError> {
        let cluster_id = identity.cluster_id().to_owned();
        let tls =
            tls::server_config(identity.clone()).map_err(|e| ServerError::Tls(e.to_string()))?;
        let shared = Arc::new(Shared {
            acceptor: TlsAcceptor::from(Arc::new(tls)),
            cluster_id,
            identity,
            is_member,
            handler,
            unauthenticated: UnauthenticatedLimit::default(),
            callers: Default::default(),
            refused: LogLimit::default(),
        });
        let mut opened = Vec::new();
        for address in addresses {
            match listen(address) {
                Ok(listener) => opened.push((address, Some(listener))),
                Err(e) if e.kind() == io::ErrorKind::AddrInUse => {
                    return Err(ServerError::InUse { address });
                }
                Err(e) if is_transient(&e) => {
                    tracing::warn!(%address, error = %e, "peer address is not available yet; retrying");
                    opened.push((address, None));
                }
                Err(source) => return Err(ServerError::Listen { address, source }),
            }
        }
        let (stop, stopped) = watch::channel(false);
        let bound = Arc::new(Mutex::new(Vec::new()));
        let mut listeners = JoinSet::new();
        for (address, listener) in opened {
            if let Some(local) = listener.as_ref().and_then(|l| l.local_addr().ok()) {
                locked(&bound).push(local);
            }
            let (shared, stopped, bound) = (shared.clone(), stopped.clone(), bound.clone());
            listeners.spawn(run_listener(address, listener, shared, stopped, bound));
        }
        Ok(Self { stop, listeners, bound })
    }

    /// The addresses that are currently bound.
    pub fn local_addresses(&self) -> Vec<SocketAddr> {
        locked(&self.bound).clone()
    }

    /// Stops accepting, gives calls in progress one second to finish, and closes all connections.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);
        while self.listeners.join_next().await.is_some() {}
    }
}

/// Whether the error may disappear when a network comes up.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AddrNotAvailable
            | io::ErrorKind::NetworkDown
            | io::ErrorKind::NetworkUnreachable
    )
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted agent must not wait for old connections in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Completes when the server is shut down or dropped.
async fn stop_requested(stopped: &mut watch::Receiver<bool>) {
    let _ = stopped.wait_for(|stop| *stop).await;
}

async fn run_listener(
    address: SocketAddr,
    listener: Option<TcpListener>,
    shared: Arc<Shared>,
    mut stopped: watch::Receiver<bool>,
    bound: Arc<Mutex<Vec<SocketAddr>>>,
) {
    let listener = match listener {
        Some(listener) => listener,
        None => tokio::select! {
            () = stop_requested(&mut stopped) => return,
            listener = keep_trying(address) => {
                locked(&bound).extend(listener.local_addr());
                listener
            }
        },
    };
    let mut connections = JoinSet::new();
    let ours = stopped.clone();
    loop {
        tokio::select! {
                    () = stop_requested(&mut stopped) => break,
                    Some(_) = connections.join_next() => {}
                    accepted = listener.accept() => match accepted {
                        Ok((stream, peer)) => {
         admit(&mut connections, &shared, &ours, stream, peer);
        },
                        Err(e) => {
                            if shared.refused.admit(Instant::now()).is_some() {
                                tracing::warn!(%address, error = %e, "cannot accept a connection");
                            }
                            sleep(ACCEPT_RETRY).await;
                        }
                    },
                }
    }
    drop(listener);
    let all = async { while connections.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, all).await;
}

async fn keep_trying(address: SocketAddr) -> TcpListener {
    let mut last = String::new();
    loop {
        sleep(LISTEN_RETRY).await;
        match listen(address) {
            Ok(listener) => {
                tracing::info!(%address, "peer address is now available");
                return listener;
            }
            Err(e) if e.to_string() != last => {
                last = e.to_string();
                tracing::warn!(%address, error = %e, "cannot listen on a peer address; retrying");
            }
            Err(_) => {}
        }
    }
}

fn admit(
    connections: &mut JoinSet<()>,
    shared: &Arc<Shared>,
    stopped: &watch::Receiver<bool>,
    stream: TcpStream,
    peer: SocketAddr,
) {
    let permit = match shared.unauthenticated.admit(peer.ip()) {
        Some(permit) if connections.len() < CONNECTIONS_MAX => permit,
        _ => return shared.refuse(peer, "too many unauthenticated connections"),
    };
    // Setting the options fails only if the socket is already closed.
    if tune(&SockRef::from(&stream)).is_ok() {
        connections.spawn(serve(shared.clone(), stopped.clone(), stream, peer, permit));
    }
}
