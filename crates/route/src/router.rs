//! The router: accepts clients and runs a session for each.

use crate::{
    Frontend, Handler, Listen, Network, PoolInfo, Port, PortInfo, ReloadableSettings, RouteStats,
    RoutedClient, Table, Verifier, access,
    clients::Clients,
    coalescer::VerifyCoalescer,
    final_message::{FailureKind, RouteFailure},
    listener::{Listener, bind_tcp},
    origin::Origin,
    sessions::Sessions,
    stats::{Gauge, count},
    threads::{Runtimes, Threads},
};
use sempre_model::MemberId;
use socket2::SockRef;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Semaphore, watch},
    task::{AbortHandle, JoinSet},
};

/// Maximum client connections per router, including held ones. Each uses two file descriptors.
pub const CONNECTIONS_MAX: u32 = 30_000;
/// Delay after a failed accept. Clients wait in the listen backlog meanwhile.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long shutdown waits for sessions to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The purpose of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Routes clients to the primary.
    ReadWrite,
    /// Balances clients over the standbys.
    ReadOnly,
}

/// Why a router could not start.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    /// A TCP address could not be bound.
    #[error(
        "cannot listen on {address} for clients: {source}; check that the address belongs to this host and that the port is free"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The Unix-domain socket could not be bound.
    #[error("cannot listen on {} for clients: {source}; {}", .path.display(), socket_advice(.source))]
    Socket {
        /// The socket path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// No listen address was given.
    #[error("no listen address for clients; specify at least one")]
    NoAddress,
}

/// The advice for an error with the Unix-domain socket.
fn socket_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "stop the process that uses this socket, or choose another directory"
        }
        _ => "the directory must exist and be writable by the user that runs sempre",
    }
}

/// A running router. Dropping it stops it immediately; [`Router::shutdown`] notifies the clients
/// first.
pub struct Router {
    addresses: Vec<SocketAddr>,
    closing: watch::Sender<bool>,
    runtimes: Runtimes,
    acceptor: Arc<Acceptor>,
    /// The listeners, and the task that applies tables. They are aborted on drop.
    tasks: JoinSet<()>,
}

impl Router {
    /// Listens on all addresses of `listen`, and serves clients with `frontend` on `threads`.
    pub fn start(
        frontend: &dyn Frontend,
        threads: &Threads,
        listen: Listen,
        mode: Mode,
        table: watch::Receiver<Arc<Table>>,
        verifier: Arc<dyn Verifier>,
    ) -> Result<Router, RouteError> {
        let runtimes = threads.runtimes();
        let _entered = runtimes.rest().enter();
        let balancers = listen.proxy_protocol_from.clone();
        let listeners = listen.start(|port| frontend.socket_name(port))?;
        let addresses = listeners.iter().filter_map(Listener::address).collect();
        let (closing, closing_seen) = watch::channel(false);
        let shared = Arc::new(Port {
            mode,
            table: table.clone(),
            verifier: verifier.clone(),
            coalescer: VerifyCoalescer::start(verifier.clone()),
            turns: crate::turns::Turns::default(),
            replays: crate::replay::ReplayOrder::default(),
            access: Arc::new(access::Source::new(verifier.clone())),
            sessions: Arc::new(Sessions::new(table.clone())),
            affinities: crate::affinity::Affinities::default(),
            counters: Arc::default(),
            closing: closing_seen,
        });
        let mut tasks = JoinSet::new();
        let handler = frontend.start(shared.clone(), &mut tasks);
        if let Some(warmed) = handler.warmed() {
            verifier.warmed(warmed);
        }
        tasks.spawn(crate::replay::ReplayOrder::declare(shared.clone()));
        tasks.spawn(apply_tables(table, shared.sessions.clone(), handler.clone()));
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
        let clients = Arc::default();
        let acceptor = Arc::new(Acceptor { port: shared, handler, balancers, clients, permits });
        for listener in listeners {
            tasks.spawn(accept(listener, runtimes.clone(), acceptor.clone(), None));
        }
        Ok(Router { addresses, closing, runtimes: runtimes.clone(), acceptor, tasks })
    }

    /// Also listens on a virtual IP, which need not be on this host yet.
    pub fn listen_on_virtual(&mut self, ip: IpAddr) -> Result<VirtualListener, RouteError> {
        let port = self.addresses.first().ok_or(RouteError::NoAddress)?.port();
        let address = SocketAddr::new(ip, port);
        let _entered = self.runtimes.rest().enter();
        let listener =
            bind_tcp(address, true).map_err(|source| RouteError::Listen { address, source })?;
        while self.tasks.try_join_next().is_some() {}
        let (runtimes, acceptor) = (self.runtimes.clone(), self.acceptor.clone());
        let (lifetime, ended) = watch::channel(());
        let task =
            self.tasks.spawn(accept(Listener::Tcp(listener), runtimes, acceptor, Some(ended)));
        Ok(VirtualListener { task, lifetime })
    }

    /// The bound addresses, with the actual port where 0 was requested.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The mode of the port.
    pub fn mode(&self) -> Mode {
        self.acceptor.port.mode
    }

    /// A snapshot of the counters.
    pub fn stats(&self) -> RouteStats {
        self.acceptor.port.counters.read()
    }

    /// The number of interrupted transactions that had this outcome.
    pub fn replays(&self, outcome: Result<(), sempre_model::replay::ReplayFailure>) -> u64 {
        self.acceptor.port.counters.replays(outcome)
    }

    /// The clients, oldest first.
    pub fn clients(&self) -> Vec<RoutedClient> {
        self.acceptor.clients.list()
    }

    /// The switchover target for which the warm-up is complete. The value changes when the warm-up
    /// finishes and when it becomes obsolete.
    pub fn warmed(&self) -> Option<watch::Receiver<Option<MemberId>>> {
        self.acceptor.handler.warmed()
    }

    /// The connection pools, if the frontend has any.
    pub fn pools(&self) -> Vec<PoolInfo> {
        self.acceptor.handler.pools()
    }

    /// A snapshot of the port, if the frontend provides one.
    pub fn port(&self) -> Option<PortInfo> {
        self.acceptor.handler.port_info()
    }

    /// Applies reloadable settings and invalidates cached logins. Must be called inside a runtime.
    /// Only the PostgreSQL proxy has such settings.
    pub fn change(&self, settings: &ReloadableSettings) {
        self.acceptor.handler.reload(settings);
    }

    /// Stops listening, ends every session with a fatal error where possible, and waits a few
    /// seconds for the sessions to close.
    pub async fn shutdown(mut self) {
        self.tasks.shutdown().await;
        self.end();
        let gone = self.acceptor.permits.acquire_many(CONNECTIONS_MAX);
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, gone).await.is_err() {
            tracing::warn!(
                open = self.stats().open,
                "some client sessions did not end before the shutdown timeout"
            );
        }
    }

    fn end(&self) {
        self.closing.send_replace(true);
        self.acceptor.port.sessions.close();
        self.acceptor.handler.close_stale_connections();
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.end();
    }
}

/// A listener on a virtual IP. Dropping it closes the listener and its connections.
pub struct VirtualListener {
    task: AbortHandle,
    lifetime: watch::Sender<()>,
}

impl VirtualListener {
    /// Returns when all connections have been shut down.
    pub async fn close(self) {
        self.task.abort();
        self.lifetime.send_replace(());
        self.lifetime.closed().await;
    }
}

impl Drop for VirtualListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The state that the listeners of a router share.
struct Acceptor {
    port: Arc<Port>,
    handler: Arc<dyn Handler>,
    balancers: Vec<Network>,
    clients: Arc<Clients>,
    /// One permit for each client.
    permits: Arc<Semaphore>,
}

async fn apply_tables(
    mut table: watch::Receiver<Arc<Table>>,
    sessions: Arc<Sessions>,
    handler: Arc<dyn Handler>,
) {
    loop {
        sessions.apply_newest_table();
        // Close terminated idle connections immediately, because a primary that is being demoted
        // waits for them.
        handler.close_stale_connections();
        if table.changed().await.is_err() {
            // The table source is gone. That is no reason to terminate sessions.
            return;
        }
    }
}

/// Accepts clients. If there is a `lifetime`, their connections end when its sender is used or dropped.
async fn accept(
    listener: Listener,
    runtimes: Runtimes,
    acceptor: Arc<Acceptor>,
    lifetime: Option<watch::Receiver<()>>,
) {
    loop {
        let client = match listener.accept().await {
            Ok(client) => client,
            Err(error) => {
                // The usual cause is the open file limit. Sessions that end free descriptors.
                tracing::warn!(%error, "could not accept a client connection; retrying");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        count(&acceptor.port.counters.total);
        let Ok(permit) = acceptor.permits.clone().try_acquire_owned() else {
            count(&acceptor.port.counters.refused);
            let error = RouteFailure::new(
                FailureKind::TooManyConnections,
                "too many connections to this router",
                format!("The limit is {CONNECTIONS_MAX} connections."),
                "Use a connection pool in the application, or run more routers.",
            );
            // A non-blocking send suffices, because the socket buffer is empty.
            let _ = SockRef::from(&client).send(&acceptor.handler.encode_refusal(error));
            continue;
        };
        let acceptor = acceptor.clone();
        let session = async move |mut client| {
            let open = Gauge::up(&acceptor.port.counters.open);
            match Box::pin(Origin::of(&mut client, &acceptor.balancers)).await {
                Ok(origin) => acceptor.handler.serve(client, &acceptor.clients.enter(origin)).await,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    count(&acceptor.port.counters.malformed);
                }
                Err(_) => {}
            }
            drop((open, permit));
        };
        match lifetime.as_ref().and_then(|it| Some((it.clone(), client.try_clone().ok()?))) {
            Some((ended, socket)) => {
                runtimes.run(client, |it| disconnect_at(ended, socket, session(it)))
            }
            None => runtimes.run(client, session),
        }
    }
}

/// Runs a session, and shuts its socket down when `ended` fires. The session then ends as if its
/// client had left.
async fn disconnect_at(
    mut ended: watch::Receiver<()>,
    socket: OwnedFd,
    session: impl Future<Output = ()>,
) {
    let disconnect = async {
        let _ = ended.changed().await;
        // The client may have left already.
        let _ = SockRef::from(&socket).shutdown(std::net::Shutdown::Both);
        drop(ended);
        std::future::pending().await
    };
    tokio::select! {
        () = session => {}
        () = disconnect => {}
    }
}
