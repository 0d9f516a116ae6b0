//! The PostgreSQL frontends of the router: a proxy whose sessions survive a change of primary
//! ([`ProxySettings`]), and a byte relay ([`PassThrough`]).
//!
//! The proxy runs one task per client. It forwards bytes as they arrive (`forward`) and inspects
//! them (`from_client`, `from_server`). It thereby tracks pending requests, the session state
//! (`session_state`) and the current transaction. When the server is lost (`server_loss`), the
//! proxy reports the outcome of in-flight work and continues on the next server (`attach`).
//! Read-only transactions can run on standbys (`split`).
//!
//! # What a client sees when the primary changes
//!
//! | client state | result |
//! |---|---|
//! | idle | no error |
//! | in a transaction | no error if it can be replayed (`replay`); otherwise ERROR 40001, and ROLLBACK works |
//! | waiting for COMMIT | COMMIT if it succeeded (`resolve`); otherwise as in a transaction |
//! | running a statement outside a transaction | a read runs again, and a write is like a COMMIT (`autocommit`); otherwise 40001 if it was rolled back for certain, or 08007 |
//! | holding temporary tables, held cursors or advisory locks | a FATAL error that names them, after the response to an in-flight COMMIT |
//!
//! # Limits and known gaps
//!
//! - A session that listens for notifications survives only a planned switchover (`listeners`).
//! - State that triggers, views and operators create just before a server is lost is lost too
//!   (`state_checks`).
//! - `replication` connections are relayed unchanged, and are not migrated.
//! - If a server resets the connection, a statement in flight is assumed to have been read, because
//!   the origin of a reset is unknown.
//! - A cancel request can end the wait for the standbys of a statement outside a transaction, if
//!   the wait was about to begin or the member does not respond (`cancel`). This does not apply
//!   with `resolve_autocommit`, where the router sends the commit. The client gets its response
//!   only when the standbys have the commit, or 08007 if the primary is lost. Other sessions may
//!   see the commit earlier.
//! - With `client_min_messages = error`, the server does not report a cancelled wait. After the
//!   client's own cancel request, a barrier confirms the commit (`cancel`), unless the client has
//!   sent more messages. After `pg_cancel_backend`, nothing confirms it.

mod abandoned;
mod access;
mod admin;
mod admission;
mod affinity;
mod attach;
mod auth;
mod autocommit;
mod cancel;
mod credentials;
mod delays;
mod exchange;
mod final_message;
mod first_packet;
mod forward;
mod from_client;
mod from_server;
mod frontend;
mod generated_keys;
mod internal_query;
mod lease;
mod listeners;
mod login;
mod negotiate;
mod parameters;
mod pass_through;
mod pool;
mod port;
mod prepared;
mod replay;
mod replication;
mod resolve;
mod rules;
mod serve;
mod server_connection;
mod server_loss;
mod session;
mod session_state;
mod settings;
mod split;
mod startup;
mod state_checks;
mod termination;
mod unread_code;
mod warm_up;

use access::Abilities;
use delays::Delays;
use sempre_route::{LocalSocket, PoolInfo, PoolMode, Port, ReloadableSettings, ServerTls};
use std::sync::Arc;
use tokio::sync::watch;
use warm_up::WarmUpRuns;

pub use credentials::QueryCredentials;
pub use frontend::PassThrough;
pub use sempre_wire::pg::ALPN;
pub use settings::{ADMIN_DATABASE, CertificateIssuer, Credentials, ProxySettings, StoredPassword};

/// The first number of standby connections, which keeps their numbers distinct from all others.
const STANDBYS_FROM: u64 = 1 << 40;

/// The current reloadable settings, shared with the pools.
type Current = Arc<watch::Sender<ReloadableSettings>>;

/// Server response times for the first two steps of a login.
#[derive(Default)]
pub(crate) struct LoginDelays {
    /// The password request.
    asked: Delays,
    /// The user's salt.
    salt: Delays,
}

/// The state that all proxied sessions of a router share.
pub(crate) struct Proxy {
    pub shared: Arc<Port>,
    /// The settings at startup. `current` has the present values of the reloadable ones.
    pub settings: ProxySettings,
    pub current: Current,
    pub cancels: Arc<cancel::Cancels>,
    pub pools: Arc<pool::Pools>,
    pub warm_ups: WarmUpRuns,
    pub delays: LoginDelays,
    /// The standbys for read-only transactions. `None`: the read/write split is off.
    pub standbys: Option<Box<split::Standbys>>,
}

impl Proxy {
    pub fn new(shared: Arc<Port>, settings: ProxySettings) -> Self {
        let mut pool = settings.pool.on(shared.mode);
        pool.mode = Some(settings.pool.mode_on(shared.mode));
        let settings = ProxySettings { pool, ..settings };
        let cancels = Arc::new(cancel::Cancels::new(shared.verifier.clone()));
        let current = Arc::new(watch::Sender::new(settings.reloadable()));
        let splits = split::is_wanted(settings.split.split, shared.mode);
        let standbys = || split::Standbys::new(&shared, &settings, current.clone(), &cancels);
        let standbys = splits.then(|| Box::new(standbys()));
        let pools = Arc::new(pool::Pools::new(current.clone(), shared.clone(), 1));
        let (warm_ups, delays) = Default::default();
        Self { shared, settings, current, cancels, pools, warm_ups, delays, standbys }
    }

    /// Creates a proxy that only owns the standby connections of another proxy.
    fn of_standbys(
        shared: Arc<Port>,
        settings: ProxySettings,
        current: Current,
        cancels: Arc<cancel::Cancels>,
    ) -> Self {
        let pools = pool::Pools::new(current.clone(), shared.clone(), STANDBYS_FROM);
        let (pools, (warm_ups, delays)) = (Arc::new(pools), Default::default());
        Self { shared, settings, current, cancels, pools, warm_ups, delays, standbys: None }
    }

    /// The local server socket, if this client may use it: see [`sempre_route::local_socket`].
    pub fn near(
        &self,
        pool: &pool::PoolKey,
        startup: &startup::StartupMessage,
    ) -> Option<&LocalSocket> {
        let plain = match self.settings.server_tls {
            ServerTls::Off => true,
            ServerTls::AsClient(_) => !startup.encrypted,
            ServerTls::Prefer(_) | ServerTls::Require(_) => false,
        };
        self.settings.local_socket.as_ref().filter(|_| plain && !pool.pool.needs_tcp())
    }

    pub fn abilities(&self) -> Abilities {
        Abilities {
            checks_passwords: self.settings.credentials.is_some(),
            delegates: self.settings.certificate_issuer.is_some(),
            pools: self.pools.mode != PoolMode::Off,
        }
    }

    /// The proxy's own pools, and the pools of standby connections.
    pub fn all_pools(&self) -> impl Iterator<Item = &Arc<pool::Pools>> {
        let standbys = self.standbys.iter().map(|standbys| &standbys.proxy.pools);
        std::iter::once(&self.pools).chain(standbys)
    }

    /// Snapshots of the pools. Standby connections are counted in the pool of the sessions they
    /// serve.
    pub fn infos(&self) -> Vec<PoolInfo> {
        let mut infos = self.pools.infos();
        let standbys = self.standbys.iter().flat_map(|standbys| standbys.proxy.pools.infos());
        for PoolInfo { database, user, servers_active, servers_idle, .. } in standbys {
            let same = |info: &&mut PoolInfo| info.database == database && info.user == user;
            match infos.iter_mut().find(same) {
                Some(info) => {
                    info.servers_active += servers_active;
                    info.servers_idle += servers_idle;
                }
                None => infos.push(PoolInfo {
                    database,
                    user,
                    servers_active,
                    servers_idle,
                    ..PoolInfo::default()
                }),
            }
        }
        infos
    }
}
