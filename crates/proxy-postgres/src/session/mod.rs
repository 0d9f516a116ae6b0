//! A client's session: the state that outlives its current server connection.
//!
//! [`Session`] combines parts that keep their own invariants. The steps that involve several parts
//! are methods of `Session` in the module of each feature.

mod activity;
mod client_io;
mod transaction;

pub(crate) use client_io::Input;
pub(crate) use transaction::{Confirmation, Identity, Xid};

use crate::{
    Proxy, abandoned::AbandonedBackend, auth::Secret, autocommit::Converted, cancel::CancelKey,
    final_message, lease::PoolLease, parameters::ReportedParameters, pool::PoolKey,
    prepared::ClientStatements, replay::Replay, server_connection::ServerConnection,
    session_state::SavedState, split::SplitState, startup::StartupMessage,
    state_checks::StateChanges, warm_up::WarmUp,
};
use activity::Activity;
use client_io::ClientIo;
use sempre_route::{clients::Listing, stream::Stream};
use sempre_wire::pg::{
    ErrorResponse,
    track::{Originator, Pending, Tracker},
};
use transaction::Transaction;

/// A logged-in client and its server connection, if it has one.
pub(crate) struct Session<'a> {
    pub proxy: &'a Proxy,
    pub client: ClientIo,
    /// Matches responses to requests.
    pub tracker: Tracker,
    pub replay: Replay,
    pub link: Option<ServerConnection>,
    /// The backend of the previous connection, if that was lost.
    pub abandoned: Option<Box<AbandonedBackend>>,
    pub startup: StartupMessage,
    pub secret: Secret,
    /// The parameters as the client knows them.
    pub parameters: ReportedParameters,
    pub state: SavedState,
    pub changes: StateChanges,
    pub transaction: Transaction,
    /// The in-flight simple query that was converted for `resolve_autocommit`.
    pub converted: Option<Box<Converted>>,
    pub key: CancelKey,
    pub pool: PoolKey,
    pub activity: Activity<'a>,
    pub lease: PoolLease,
    pub names: ClientStatements,
    pub split: SplitState,
    pub warm_up: WarmUp<'a>,
}

impl<'a> Session<'a> {
    /// `input` holds the bytes that the client sent after its login.
    pub fn new(
        proxy: &'a Proxy,
        client: Stream,
        listing: &'a Listing,
        startup: StartupMessage,
        pool: PoolKey,
        key: CancelKey,
        input: Vec<u8>,
    ) -> Self {
        let entry = proxy.pools.new_client(&startup, client.buffers());
        Self {
            proxy,
            client: ClientIo::new(client, input),
            tracker: Tracker::new(),
            replay: Replay::default(),
            link: None,
            abandoned: None,
            startup,
            secret: Secret::None,
            parameters: ReportedParameters::default(),
            state: SavedState::default(),
            changes: StateChanges::at_login(&pool.pool.routines()),
            transaction: Transaction::default(),
            converted: None,
            key,
            pool,
            activity: Activity::new(entry, listing),
            lease: PoolLease::default(),
            names: ClientStatements::default(),
            split: SplitState::default(),
            warm_up: WarmUp::default(),
        }
    }

    /// Notes that the session has no server connection.
    pub fn detached(&self) {
        self.key.runs(None);
        self.activity.detached();
    }

    /// Whether the server waits for more input from the client, or runs one of its requests. Such a
    /// server must learn that the client has disconnected. Otherwise it waits forever, for example
    /// in a COPY, and keeps its locks.
    pub fn is_in_request(&self) -> bool {
        let of_client = |pending: &Pending| pending.originator == Originator::Client;
        self.link.is_some() && (self.client.awaits_sync() || self.tracker.pending().any(of_client))
    }

    /// Whether the session is between transactions, and may change its server.
    pub fn is_idle(&self) -> bool {
        self.tracker.is_idle()
            && self.client.is_between_requests()
            && !self.transaction.is_withholding()
            && !self.changes.is_querying()
    }
}

/// The reason why a session ends, or why its login fails.
pub(crate) enum SessionEnd {
    /// The client has disconnected, or has already received the error.
    Silent,
    /// An error of the router.
    Error(ErrorResponse),
    /// An error message of the server, unchanged.
    Raw(Vec<u8>),
}

impl SessionEnd {
    /// Sends the error to a client whose login has failed.
    pub async fn report(self, client: &mut Stream) {
        match self {
            Self::Silent => {}
            Self::Error(error) => final_message::say(client, &error.encode()).await,
            Self::Raw(raw) => final_message::say(client, &raw).await,
        }
    }
}
