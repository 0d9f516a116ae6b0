//! Connection pools.
//!
//! A [`Pool`] holds the connections of one user to one database. A client that uses a connection
//! holds a [`Permit`]. The number of permits is limited per pool, database and user ([`limits`]).
//! An idle connection has no permit. A permit holder can therefore always get a connection: a
//! matching idle one, or a new one, which may evict the oldest idle connection ([`eviction`]).
//!
//! A connection matches if it has the same startup parameters, the routing table still names its
//! server, and nothing is in flight on it. `server_reset` undoes a client's changes before the
//! connection becomes idle.
//!
//! With [`PoolMode::Off`] the pools only count and limit: no connection serves a second client.

mod averages;
mod changes;
mod eviction;
mod info;
mod limits;
mod login_cache;
mod permit;
mod queue;
mod reset;
mod state_checks;
mod times;

pub(crate) use averages::by_database;
pub(crate) use info::{
    ClientEntry, ClientInfo, ClientState, Counts, Meter, ServerEntry, ServerInfo,
};
pub(crate) use login_cache::{AuthMethod, CachedLogin};
pub(crate) use permit::Permit;
pub(crate) use times::Times;

use crate::{
    Current, prepared::Registry, server_connection::ServerConnection, startup::StartupMessage,
    warm_up::is_for_later,
};
use limits::Limits;
use sempre_model::MemberId;
use sempre_route::{Mode, PoolMode, Port, Role, lock};
use sempre_wire::pg::state::Routines;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, ReadBuf},
    runtime::Handle,
    sync::{Notify, Semaphore, watch},
    time::Instant,
};

/// How long a successful login is cached.
const LOGIN_CACHE_TTL: Duration = Duration::from_secs(60);
/// The number of pools at which unused ones are removed. Clients can send arbitrary user names.
const POOLS_MAX: usize = 1_000;
/// The maximum number of cached logins per pool, one for each set of startup parameters.
const VARIANTS_MAX: usize = 64;
/// How long a server may take to stop counting a closed connection.
const SERVER_NOTICES: Duration = Duration::from_secs(2);
/// The interval between checks of idle connections.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The databases that are paused until RESUME.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paused {
    pub all: bool,
    pub databases: BTreeSet<Vec<u8>>,
}

impl Paused {
    pub fn is(&self, database: &[u8]) -> bool {
        self.all || self.databases.contains(database)
    }
}

/// All pools of a router.
pub(crate) struct Pools {
    /// It does not change while the router runs.
    pub mode: PoolMode,
    current: Current,
    shared: Arc<Port>,
    /// The last [`sempre_route::Access::version`] of each member.
    versions: Mutex<HashMap<MemberId, String>>,
    pools: Mutex<HashMap<Name, Arc<Pool>>>,
    pub paused: watch::Sender<Paused>,
    next: AtomicU64,
    clients: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    servers: Mutex<BTreeMap<u64, Arc<ServerInfo>>>,
    /// Notified when a client releases its permit and connection.
    pub left: Notify,
    pub statements: Registry,
    /// When idle connections were closed to make room on a server.
    closed_idle: Mutex<Option<Instant>>,
    /// Limits were changed, and the connections in use may still exceed them.
    exceeded: AtomicBool,
    averages: Mutex<averages::Averages>,
}

/// User and database.
type Name = (Vec<u8>, Vec<u8>);

/// The connections of one user to one database.
pub(crate) struct Pool {
    pub user: Vec<u8>,
    pub database: Vec<u8>,
    limits: Limits,
    in_use: AtomicUsize,
    /// Ordered by last use, most recent last.
    idle: Mutex<Vec<Idle>>,
    /// Warm connections, which any client may take (transaction pooling).
    warm: Mutex<Vec<ServerConnection>>,
    logins: Mutex<HashMap<Arc<[u8]>, CachedLogin>>,
    /// Limits the concurrent logins that fill the login cache.
    asks: Semaphore,
    /// The local server rejected the user on its Unix-domain socket.
    tcp_only: AtomicBool,
    /// The clients that wait for a permit, and since when.
    waiting: Mutex<BTreeMap<u64, Instant>>,
    /// The number of waiting clients that are not logged in yet.
    coming: AtomicUsize,
    /// Connections of earlier epochs are not used again (RECONNECT).
    epoch: AtomicU64,
    /// The effects of the database's functions on sessions, and the time of the last check.
    routines: Mutex<(Arc<Routines>, Instant)>,
    /// When a session that had lost its server last checked them.
    pub checked_after_loss: tokio::sync::Mutex<Option<Instant>>,
    pub counts: info::Counts,
}

struct Idle {
    link: ServerConnection,
    since: Instant,
}

/// Selects the connections that a client can use.
#[derive(Clone)]
pub(crate) struct PoolKey {
    pub pool: Arc<Pool>,
    /// The startup parameters, except user, database and `application_name`.
    pub variant: Arc<[u8]>,
}

impl Pools {
    /// `first`: the number of the first client or connection.
    pub fn new(current: Current, shared: Arc<Port>, first: u64) -> Self {
        let mode = current.borrow().pool.mode.unwrap_or_default();
        Self {
            mode,
            versions: Mutex::default(),
            current,
            shared,
            pools: Mutex::default(),
            paused: watch::Sender::default(),
            next: AtomicU64::new(first),
            clients: Mutex::default(),
            servers: Mutex::default(),
            left: Notify::new(),
            statements: Registry::default(),
            closed_idle: Mutex::default(),
            exceeded: AtomicBool::new(false),
            averages: Mutex::default(),
        }
    }

    /// The pool of a client.
    pub fn key(&self, startup: &StartupMessage) -> PoolKey {
        let name: Name = (startup.user().to_vec(), startup.database().to_vec());
        let mut pools = lock(&self.pools);
        if pools.len() >= POOLS_MAX && !pools.contains_key(&name) {
            pools.retain(|_, pool| Arc::strong_count(pool) > 1 || !lock(&pool.idle).is_empty());
        }
        let known = pools.get(&name).cloned();
        let pool = known.unwrap_or_else(|| {
            let limits = Limits::new(&self.current.borrow().pool, &name, &pools);
            let pool = Arc::new(Pool::new(name.clone(), limits));
            pools.insert(name, pool.clone());
            pool
        });
        let variant = match self.mode {
            // No other client has this key.
            PoolMode::Off => self.number().to_be_bytes().into(),
            PoolMode::Session | PoolMode::Transaction => startup.variant().into(),
        };
        PoolKey { pool, variant }
    }

    /// Takes a matching idle connection, to `member` if one is given. `None`: the permit holder must
    /// open a new one.
    pub fn take(&self, key: &PoolKey, member: Option<&MemberId>) -> Option<ServerConnection> {
        if let Some(member) = member {
            return self.take_of(key, member);
        }
        if self.shared.mode == Mode::ReadWrite {
            return self.find(key, &mut lock(&key.pool.idle), |_| true);
        }
        // Called first, because it takes the same lock.
        let crowded = self.is_crowded(&key.pool);
        let mut idle = lock(&key.pool.idle);
        // Readers are balanced over the standbys regardless of the idle connections. Only a full
        // pool uses any idle connection, which is better than replacing it.
        let table = self.shared.table.borrow().clone();
        let candidates = self.shared.sessions.next_candidates(&table, self.shared.mode);
        let size = key.pool.limits.pool.most();
        let full = crowded || size > 0 && idle.len() + key.pool.in_use() > size;
        let considered = if full { candidates.len() } else { 1 };
        let link = candidates.iter().take(considered).find_map(|candidate| {
            self.find(key, &mut idle, |link| link.member == candidate.target.member)
        })?;
        self.shared.sessions.advance_round_robin();
        link.ticket.rests(false);
        Some(link)
    }

    /// Takes a matching idle connection to one standby.
    pub fn take_of(&self, key: &PoolKey, member: &MemberId) -> Option<ServerConnection> {
        let link = self.find(key, &mut lock(&key.pool.idle), |link| link.member == *member)?;
        link.ticket.rests(false);
        Some(link)
    }

    /// Takes the most recently used matching connection, preferring those of the caller's thread.
    fn find(
        &self,
        key: &PoolKey,
        idle: &mut Vec<Idle>,
        fits: impl Fn(&ServerConnection) -> bool,
    ) -> Option<ServerConnection> {
        let here = Handle::current().id();
        for anywhere in [false, true] {
            let mut at = idle.len();
            while at > 0 {
                at -= 1;
                let link = &idle[at].link;
                let watched = anywhere || link.runtime == here;
                if !watched || link.variant != key.variant || !fits(link) || !self.is_led_to(link) {
                    continue;
                }
                let mut link = idle.remove(at).link;
                if self.is_usable(&key.pool, &mut link)
                    && let Ok(link) = link.bring_here()
                {
                    return Some(link);
                }
                at = at.min(idle.len());
            }
        }
        None
    }

    /// Returns a connection that has nothing in flight, and no session state except settings.
    pub fn put(&self, key: &PoolKey, mut link: ServerConnection) {
        let permit = link.permit.take();
        if self.is_usable(&key.pool, &mut link) {
            let mut idle = lock(&key.pool.idle);
            // Under the lock, so that `close` does not miss it.
            if link.epoch == key.pool.epoch() {
                link.info.idle();
                if self.shared.mode == Mode::ReadOnly {
                    link.ticket.rests(true);
                }
                idle.push(Idle { link, since: Instant::now() });
            }
        } else {
            close_gracefully(link);
        }
        drop(permit);
        self.left.notify_waiters();
    }

    /// Stores a warm connection for any client of the pool.
    pub fn put_warm(&self, key: &PoolKey, link: ServerConnection) {
        lock(&key.pool.warm).push(link);
    }

    /// Takes a warm connection, unless the old primary still serves.
    pub fn take_warm(&self, key: &PoolKey) -> Option<ServerConnection> {
        if is_for_later(&self.shared.table.borrow()) {
            return None;
        }
        let mut warm = lock(&key.pool.warm);
        let at = warm.iter().position(|link| link.variant == key.variant)?;
        Some(warm.swap_remove(at))
    }

    /// Whether the routing table still names the connection's server.
    fn is_led_to(&self, link: &ServerConnection) -> bool {
        let table = self.shared.table.borrow();
        let stands = || {
            let fits = |s: &sempre_route::Standby| {
                s.target.member == link.member && s.lag_bytes <= table.limits.max_lag_bytes
            };
            self.shared.mode == Mode::ReadOnly
                && table.standbys.iter().any(fits)
                && !table.lost.contains(&link.member)
        };
        let primary = || {
            table.primary.as_ref().is_some_and(|primary| primary.member == link.member)
                && table.generation == link.generation
                && !table.primary_stopped
                && !table.draining
        };
        match link.role {
            Role::Primary => primary(),
            Role::Standby => stands(),
            Role::Warm => false,
        }
    }

    /// Whether the connection is alive, not cut, and within its lifetime.
    fn is_usable(&self, pool: &Pool, link: &mut ServerConnection) -> bool {
        let lifetime = self.current.borrow().pool.server_lifetime_ms;
        let old = lifetime > 0 && link.born.elapsed() >= Duration::from_millis(lifetime);
        let cut = link.ticket.cut.reason().is_some() || link.ticket.cut.is_draining();
        !old && !cut && link.epoch == pool.epoch() && is_silent(link)
    }

    /// Closes idle connections that must not be used any more.
    pub fn close_stale(&self) {
        let limit = Duration::from_millis(self.current.borrow().pool.server_idle_timeout_ms);
        let pools: Vec<_> = lock(&self.pools).values().cloned().collect();
        for pool in pools {
            lock(&pool.warm).retain_mut(|link| self.is_usable(&pool, link));
            let mut idle = lock(&pool.idle);
            let all = std::mem::take(&mut *idle);
            for mut one in all {
                let idles = !limit.is_zero() && one.since.elapsed() >= limit;
                if !idles && self.is_usable(&pool, &mut one.link) {
                    idle.push(one);
                } else {
                    close_gracefully(one.link);
                }
            }
        }
        self.keep_to_limits();
    }

    /// Closes the idle connections of a key that no other client has.
    pub fn close_private(&self, key: &PoolKey) {
        if self.mode == PoolMode::Off {
            let mut idle = lock(&key.pool.idle);
            let own = idle.extract_if(.., |idle| idle.link.variant == key.variant);
            own.for_each(|idle| close_gracefully(idle.link));
        }
    }

    /// Closes all idle connections. Returns whether any were closed now or recently.
    pub fn close_idle(&self) -> bool {
        let mut closed = false;
        for pool in self.all() {
            for idle in std::mem::take(&mut *lock(&pool.idle)) {
                close_gracefully(idle.link);
                closed = true;
            }
        }
        let mut last = lock(&self.closed_idle);
        if closed {
            *last = Some(Instant::now());
        }
        last.is_some_and(|last| last.elapsed() < SERVER_NOTICES)
    }

    /// Retires the existing connections to one database, or to all.
    pub fn reconnect(&self, database: Option<&[u8]>) {
        for pool in self.all() {
            if database.is_none_or(|name| name == pool.database) {
                pool.epoch.fetch_add(1, Relaxed);
            }
        }
        self.close_stale();
    }

    /// Applies changed limits. Excess connections are closed as soon as they are idle.
    pub fn adjust(&self) {
        let pools = lock(&self.pools);
        // Read under the lock: a concurrently created pool either has the new limits or is in the
        // map.
        let settings = self.current.borrow().pool.clone();
        for pool in pools.values() {
            pool.limits.change(&settings, &pool.user, &pool.database);
        }
        drop(pools);
        self.exceeded.store(true, Relaxed);
        self.keep_to_limits();
    }

    /// Periodically closes stale connections, updates the averages, and schedules state checks.
    pub async fn keep(self: Arc<Self>) {
        let mut every = tokio::time::interval(MAINTENANCE_INTERVAL);
        let maintain = async {
            loop {
                every.tick().await;
                self.close_stale();
                self.average();
            }
        };
        tokio::select! {
            () = maintain => {}
            () = self.schedule_state_checks() => {}
        }
    }

    /// All pools, sorted by database and user.
    pub fn all(&self) -> Vec<Arc<Pool>> {
        let mut all: Vec<_> = lock(&self.pools).values().cloned().collect();
        all.sort_by(|a, b| (&a.database, &a.user).cmp(&(&b.database, &b.user)));
        all
    }

    pub fn number(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }
}

impl Pool {
    fn new((user, database): Name, limits: Limits) -> Self {
        Self {
            user,
            database,
            limits,
            in_use: AtomicUsize::new(0),
            idle: Mutex::default(),
            warm: Mutex::default(),
            logins: Mutex::default(),
            asks: Semaphore::new(login_cache::CONCURRENT_LOGINS),
            tcp_only: AtomicBool::new(false),
            waiting: Mutex::default(),
            coming: AtomicUsize::new(0),
            epoch: AtomicU64::new(0),
            routines: Mutex::new((Arc::default(), Instant::now())),
            checked_after_loss: tokio::sync::Mutex::default(),
            counts: info::Counts::default(),
        }
    }

    /// The epoch of new connections.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Relaxed)
    }

    /// Whether the pool must not use the local socket: see [`sempre_route::local_socket`].
    pub fn needs_tcp(&self) -> bool {
        self.tcp_only.load(Relaxed)
    }

    pub fn require_tcp(&self) {
        self.tcp_only.store(true, Relaxed);
    }

    pub fn in_use(&self) -> usize {
        self.in_use.load(Relaxed)
    }

    /// The number of idle connections.
    pub fn idle(&self) -> usize {
        lock(&self.idle).len()
    }

    /// The number of clients that wait for a permit, and the longest wait.
    pub fn waiting(&self) -> (usize, Duration) {
        let waiting = lock(&self.waiting);
        let longest = waiting.values().next().map_or(Duration::ZERO, Instant::elapsed);
        (waiting.len(), longest)
    }
}

/// Whether the server has sent nothing. An idle connection with input is closed or about to close.
pub(crate) fn is_silent(link: &mut ServerConnection) -> bool {
    let mut byte = [0];
    let mut buffer = ReadBuf::new(&mut byte);
    let mut context = Context::from_waker(Waker::noop());
    let stream = std::pin::Pin::new(&mut link.stream);
    matches!(stream.poll_read(&mut context, &mut buffer), Poll::Pending)
}

/// Sends Terminate and closes the connection.
pub(crate) fn close_gracefully(link: ServerConnection) {
    let mut terminate = Vec::new();
    sempre_wire::pg::write::terminate(&mut terminate);
    // If the message is lost, closing the socket has the same effect.
    link.stream.try_write_best_effort(&terminate);
}
