//! The registry of clients and server connections, and pool statistics, for the admin database and
//! metrics.

use super::{Pool, Pools, lock, state_checks::StateCheckFlags, times::Times};
use crate::startup::StartupMessage;
use sempre_model::MemberId;
use sempre_route::{PoolInfo, sessions::Cut};
use std::{
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::Instant;

/// The counters of a pool.
#[derive(Default)]
pub(crate) struct Counts {
    pub assignments: AtomicU64,
    pub transactions: AtomicU64,
    pub queries: AtomicU64,
    pub received: AtomicU64,
    pub sent: AtomicU64,
    pub transaction_us: AtomicU64,
    pub query_us: AtomicU64,
    pub wait_us: AtomicU64,
    pub split: AtomicU64,
    /// Client statements that have a shared server-side name.
    pub client_parses: AtomicU64,
    /// How often these were prepared on a server.
    pub server_parses: AtomicU64,
    pub binds: AtomicU64,
}

/// The state of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientState {
    /// The client has no server connection, and needs none.
    Idle = 0,
    /// The client has a server connection.
    Active = 1,
    /// The client is waiting for a server connection.
    Waiting = 2,
}

/// A client that is logged in.
pub(crate) struct ClientInfo {
    pub number: u64,
    pub user: Vec<u8>,
    pub database: Vec<u8>,
    pub application_name: Vec<u8>,
    pub address: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub tls: bool,
    pub times: Times,
    state: AtomicU8,
    /// The number of its server connection.
    pub server: AtomicU64,
    /// The number of its prepared statements.
    pub prepared: AtomicUsize,
}

impl ClientInfo {
    pub fn state(&self) -> ClientState {
        match self.state.load(Relaxed) {
            0 => ClientState::Idle,
            1 => ClientState::Active,
            _ => ClientState::Waiting,
        }
    }

    /// Marks the client as waiting for a server connection.
    pub fn waits(&self) {
        self.times.asked(Instant::now());
        self.is(ClientState::Waiting);
    }

    /// How long the client has been waiting for a server connection.
    pub fn waited(&self) -> Duration {
        match self.state() {
            ClientState::Waiting => self.times.since_request(),
            ClientState::Idle | ClientState::Active => Duration::ZERO,
        }
    }

    pub fn is(&self, state: ClientState) {
        self.state.store(state as u8, Relaxed);
        if state != ClientState::Active {
            self.server.store(0, Relaxed);
        }
    }
}

/// A client's registry entry. Dropping it removes the entry.
pub(crate) struct ClientEntry {
    pub info: Arc<ClientInfo>,
    pools: Weak<Pools>,
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        if let Some(pools) = self.pools.upgrade() {
            lock(&pools.clients).remove(&self.info.number);
        }
    }
}

/// A server connection.
pub(crate) struct ServerInfo {
    pub number: u64,
    pub user: Vec<u8>,
    pub database: Vec<u8>,
    pub member: MemberId,
    pub address: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub process: u32,
    pub tls: bool,
    pub times: Times,
    pub checks: StateCheckFlags,
    pub cut: Arc<Cut>,
    /// See [`Pool::epoch`].
    pub epoch: u64,
    /// The client that uses the connection; 0 if none.
    pub client: AtomicU64,
    /// The number of client statements that are prepared on the connection.
    pub prepared: AtomicUsize,
}

impl ServerInfo {
    pub fn idle(&self) {
        self.client.store(0, Relaxed);
        self.checks.asked();
        self.cut.stay();
    }

    pub fn used_by(&self, client: u64) {
        self.client.store(client, Relaxed);
    }

    /// Asks the session to release the connection.
    pub fn leave(&self) {
        self.cut.leave();
    }

    /// Wakes the session that uses the connection.
    pub fn nudge(&self) {
        self.cut.nudge();
    }

    pub fn client(&self) -> u64 {
        self.client.load(Relaxed)
    }
}

/// A server connection's registry entry. Dropping it removes the entry.
pub(crate) struct ServerEntry {
    info: Arc<ServerInfo>,
    pools: Weak<Pools>,
}

impl std::ops::Deref for ServerEntry {
    type Target = ServerInfo;

    fn deref(&self) -> &ServerInfo {
        &self.info
    }
}

impl Drop for ServerEntry {
    fn drop(&mut self) {
        if let Some(pools) = self.pools.upgrade() {
            lock(&pools.servers).remove(&self.info.number);
        }
    }
}

impl Pools {
    pub fn new_server(self: &Arc<Self>, info: ServerInfo) -> ServerEntry {
        let info = Arc::new(info);
        lock(&self.servers).insert(info.number, info.clone());
        ServerEntry { info, pools: Arc::downgrade(self) }
    }

    pub fn new_client(self: &Arc<Self>, startup: &StartupMessage, tls: bool) -> ClientEntry {
        let info = Arc::new(ClientInfo {
            number: self.number(),
            user: startup.user().to_vec(),
            database: startup.database().to_vec(),
            application_name: startup.application_name().to_vec(),
            address: startup.origin.address,
            local: startup.origin.local,
            tls,
            times: Times::new(),
            state: AtomicU8::new(ClientState::Idle as u8),
            server: AtomicU64::new(0),
            prepared: AtomicUsize::new(0),
        });
        lock(&self.clients).insert(info.number, info.clone());
        ClientEntry { info, pools: Arc::downgrade(self) }
    }

    pub fn clients(&self) -> Vec<Arc<ClientInfo>> {
        lock(&self.clients).values().cloned().collect()
    }

    pub fn servers(&self) -> Vec<Arc<ServerInfo>> {
        lock(&self.servers).values().cloned().collect()
    }

    /// Clients that wait for a server connection and are not logged in yet.
    pub fn coming(&self) -> usize {
        self.all().iter().map(|pool| pool.coming.load(Relaxed)).sum()
    }

    /// Whether the connection will be closed on release, after RECONNECT or a change of the routing
    /// table.
    pub fn is_outdated(&self, server: &ServerInfo) -> bool {
        let name = (server.user.clone(), server.database.clone());
        let epoch = lock(&self.pools).get(&name).map(|pool| pool.epoch());
        let renewed = epoch.is_some_and(|epoch| epoch != server.epoch);
        renewed || server.cut.reason().is_some() || server.cut.is_draining()
    }
}

impl Pools {
    /// Snapshots of all pools that have been used.
    pub fn infos(&self) -> Vec<PoolInfo> {
        let clients = self.clients();
        let info = |pool: &Arc<Pool>| {
            let of = |state: ClientState| {
                let its = clients.iter().filter(|client| {
                    client.state() == state
                        && client.user == pool.user
                        && client.database == pool.database
                });
                its.count() as u64
            };
            let (_, longest): (usize, Duration) = pool.waiting();
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let counts = &pool.counts;
            PoolInfo {
                database: text(&pool.database),
                user: text(&pool.user),
                clients_active: of(ClientState::Active),
                clients_waiting: of(ClientState::Waiting) + pool.coming.load(Relaxed) as u64,
                clients_idle: of(ClientState::Idle),
                servers_active: pool.in_use() as u64,
                servers_idle: pool.idle() as u64,
                max_wait_us: longest.as_micros() as u64,
                assignments: counts.assignments.load(Relaxed),
                transactions: counts.transactions.load(Relaxed),
                queries: counts.queries.load(Relaxed),
                received_bytes: counts.received.load(Relaxed),
                sent_bytes: counts.sent.load(Relaxed),
                transaction_us: counts.transaction_us.load(Relaxed),
                query_us: counts.query_us.load(Relaxed),
                wait_us: counts.wait_us.load(Relaxed),
                client_parses: counts.client_parses.load(Relaxed),
                server_parses: counts.server_parses.load(Relaxed),
                binds: counts.binds.load(Relaxed),
                split_transactions: counts.split.load(Relaxed),
            }
        };
        let known = |pool: &Arc<Pool>| {
            let was_used = pool.counts.assignments.load(Relaxed) > 0;
            was_used || pool.in_use() + pool.idle() > 0 || !lock(&pool.logins).is_empty()
        };
        self.all().iter().filter(|pool| known(pool)).map(info).collect()
    }
}

/// Measures the queries and transactions of one client.
#[derive(Default)]
pub(crate) struct Meter {
    /// When the transaction began.
    transaction: Option<Instant>,
    /// When the query was sent.
    query: Option<Instant>,
    /// When the last query ended, or was lost with its server.
    ended: Option<Instant>,
}

impl Meter {
    /// Notes a message to the server. Returns the time if the message begins a query.
    pub fn sent(&mut self) -> Option<Instant> {
        if self.query.is_some() {
            return None;
        }
        let now = Instant::now();
        self.query = Some(now);
        self.transaction.get_or_insert(now);
        Some(now)
    }

    /// Notes ReadyForQuery. `idle`: no transaction is open.
    pub fn ready(&mut self, counts: &Counts, idle: bool) {
        let now = Instant::now();
        let add = |counter: &AtomicU64, since: Instant| {
            counter.fetch_add((now - since).as_micros() as u64, Relaxed);
        };
        self.ended = Some(now);
        counts.queries.fetch_add(1, Relaxed);
        if let Some(since) = self.query.take() {
            add(&counts.query_us, since);
        }
        if idle {
            counts.transactions.fetch_add(1, Relaxed);
            if let Some(since) = self.transaction.take() {
                add(&counts.transaction_us, since);
            }
        }
    }

    /// Discards the current measurements after the server was lost.
    pub fn forget(&mut self) {
        let ended = self.query.map(|_| Instant::now()).or(self.ended);
        *self = Self { ended, ..Self::default() };
    }

    /// The time since the last query ended.
    pub fn idle(&self) -> Option<std::time::Duration> {
        self.ended.map(|ended| ended.elapsed())
    }
}
