//! Connection holding: finds a server for a client, and holds the client while none is available.

use crate::{
    LocalSocket, Port, Role, Table, connect,
    local_socket::{self, Address},
    selection::Candidate,
    sessions::Ticket,
    stats::{Gauge, count},
    stream::Stream,
    turns::Turn,
};
use sempre_model::MemberId;
use std::{sync::Arc, time::Duration};
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{self, Instant},
};

/// Initial retry delay for held clients. They retry even without a new table, because the table may
/// be correct and the member not yet reachable.
const RETRY_MIN: Duration = Duration::from_millis(50);
/// Maximum retry delay.
const RETRY_MAX: Duration = Duration::from_millis(500);

/// A session yields its turn for as long as it had been idle, up to this time.
const YIELD_MAX: Duration = Duration::from_secs(5);

/// A verified server connection for a client.
pub struct RoutedConnection {
    /// The connection to the server.
    pub server: TcpStream,
    /// Its entry in the session registry.
    pub ticket: Ticket,
    /// The selected member.
    pub candidate: Candidate,
    /// The host of the connection; empty for a local socket.
    pub host: String,
    /// The server's address; `None` if the connection is already closed.
    pub address: Option<Address>,
    /// The connection is for a replay, and has not waited at the barrier.
    pub is_replay: bool,
}

/// Why a client is held.
#[derive(Clone, Debug)]
pub enum HoldReason {
    /// No server is available. The text is empty if the cause is unknown.
    NoServer(String),
    /// The server has reached its connection limit. The text is its error message.
    Full(String),
}

impl From<String> for HoldReason {
    fn from(why: String) -> Self {
        Self::NoServer(why)
    }
}

/// Why a client was not routed.
pub enum HoldError {
    /// The client disconnected.
    ClientGone,
    /// A hold limit was reached.
    Refused {
        /// Why the client was held.
        why: HoldReason,
        /// Describes the limit.
        limit: String,
    },
}

/// The search for a server for one client. It may route the client several times within one time
/// limit.
pub struct Hold<'a> {
    port: &'a Port,
    since: Instant,
    table: watch::Receiver<Arc<Table>>,
    retry: Duration,
    held: Option<Gauge<'a>>,
    /// The client has already waited.
    waited: bool,
    why: HoldReason,
    local: Option<&'a LocalSocket>,
    /// It lasts until the client waits again, or this value is dropped.
    turn: Option<Turn<'a>>,
    /// How long the session had been idle. `None` for a new client.
    idle: Option<Duration>,
    /// The member that is tried first, if it is eligible.
    first: Option<MemberId>,
    is_replay: bool,
}

impl<'a> Hold<'a> {
    /// Starts the time limit now.
    pub fn new(port: &'a Port) -> Self {
        Self::since(port, Instant::now())
    }

    /// Starts the time limit for a session that needs a new server connection. Busy sessions and
    /// new clients log in before one that had been `idle` for longer.
    pub fn for_session(port: &'a Port, idle: Duration) -> Self {
        Self { idle: Some(idle), ..Self::new(port) }
    }

    /// Starts the time limit at `since`.
    pub fn since(port: &'a Port, since: Instant) -> Self {
        Self {
            port,
            since,
            table: port.table.clone(),
            retry: since.elapsed().clamp(RETRY_MIN, RETRY_MAX),
            held: None,
            waited: false,
            why: String::new().into(),
            local: None,
            turn: None,
            idle: None,
            first: None,
            is_replay: false,
        }
    }

    /// Lets the session pass the barrier if it has a [`crate::replay::Precedence`]. Before any other
    /// use of its connection, it must call [`Port::wait_for_replays`].
    pub fn for_replay(self, is_replay: bool) -> Self {
        Self { is_replay, ..self }
    }

    /// Tries this member before the other eligible ones.
    pub fn trying_first(self, first: Option<MemberId>) -> Self {
        Self { first, ..self }
    }

    /// Like [`Self::trying_first`], for the next attempts.
    pub fn try_first(&mut self, first: Option<MemberId>) {
        self.first = first;
    }

    /// Sets the local socket to use if the client is routed to its member. `None` uses TCP.
    pub fn prefer(&mut self, local: Option<&'a LocalSocket>) {
        self.local = local;
    }

    /// Routes the client as soon as a server is available.
    pub async fn lead(&mut self, client: &Stream) -> Result<RoutedConnection, HoldError> {
        loop {
            let table = self.table.borrow_and_update().clone();
            self.why = table.why_no_primary.clone().into();
            let mut candidates = self.port.sessions.candidates(&table, self.port.mode);
            candidates.sort_by_key(|it| Some(&it.target.member) != self.first.as_ref());
            for candidate in candidates {
                match self.attempt(&candidate).await {
                    Ok(led) => {
                        count(&self.port.counters.led);
                        self.held = None;
                        return Ok(led);
                    }
                    Err(why) => {
                        tracing::debug!(member = %candidate.target.member, why, "could not route a client to this member");
                        self.port.sessions.failed(&candidate.target.member);
                        self.why = why.into();
                    }
                }
            }
            self.wait(client, &table).await?;
        }
    }

    /// Routes the client to the warmed-up connection of `ticket` as soon as its member is the
    /// primary. As for any connection, it was opened (at `made`) before the verification. Returns
    /// `None` if the connection cannot be used.
    pub async fn route_to_warm(
        &mut self,
        client: &Stream,
        ticket: &Ticket,
        member: &MemberId,
        made: Instant,
    ) -> Result<Option<Candidate>, HoldError> {
        let port = self.port;
        loop {
            let table = self.table.borrow_and_update().clone();
            self.why = table.why_no_primary.clone().into();
            if ticket.cut.reason().is_some() {
                return Ok(None);
            }
            let candidate = port.sessions.candidates(&table, port.mode).into_iter().next();
            if let Some(candidate) = candidate {
                if candidate.target.member != *member {
                    return Ok(None);
                }
                if port
                    .coalescer
                    .verify_for(self.is_replay, member, candidate.generation, made)
                    .await
                {
                    self.held = None;
                    let leads = ticket.leads(&candidate);
                    count(&port.counters.led);
                    return Ok(leads.then_some(candidate));
                }
                count(&port.counters.unverified);
                self.why = HoldReason::NoServer(format!(
                    "{member} did not confirm that it is the primary of generation {}",
                    candidate.generation
                ));
            }
            self.wait(client, &table).await?;
        }
    }

    /// Waits after the server has rejected the client because it is starting, stopping or full.
    pub async fn not_yet(
        &mut self,
        client: &Stream,
        why: impl Into<HoldReason>,
    ) -> Result<(), HoldError> {
        let table = self.table.borrow_and_update().clone();
        self.why = why.into();
        self.wait(client, &table).await
    }

    /// Connects first and then verifies; see [`crate::Verifier`].
    pub async fn attempt(&mut self, candidate: &Candidate) -> Result<RoutedConnection, String> {
        let (port, waited, local, since) = (self.port, self.waited, self.local, self.since);
        let member = &candidate.target.member;
        let ticket = port
            .sessions
            .enter(candidate)
            .ok_or_else(|| format!("generation {} has ended", candidate.generation))?;
        let (turn, idle, is_replay) = (&mut self.turn, self.idle, self.is_replay);
        // After half of its time limit, a client logs in without a turn.
        let patience = Duration::from_millis(port.table.borrow().limits.hold_timeout_ms / 2);
        let led = async {
            let verified = async |made: Instant| {
                if candidate.role != Role::Primary
                    || port
                        .coalescer
                        .verify_for(is_replay, member, candidate.generation, made)
                        .await
                {
                    return Ok(());
                }
                count(&port.counters.unverified);
                Err(format!(
                    "{member} did not confirm that it is the primary of generation {} and accepts clients",
                    candidate.generation
                ))
            };
            // A client that waits at the barrier must not keep a replay from its turn.
            if waited || !is_replay && port.replays.is_busy() {
                // Thousands of held clients must not make the server fork for every attempt while
                // it accepts no clients. This check is only a filter, so any result from the
                // waiting period suffices. The verification below admits the client.
                verified(since).await?;
            }
            if turn.is_none() && (waited || idle.is_some() || port.turns.has_queue()) {
                let place = since + idle.unwrap_or_default().min(YIELD_MAX);
                *turn = time::timeout(patience, port.turns.take(place)).await.ok();
            }
            let socket = local.filter(|local| local.member == *member).map(|local| &local.socket);
            let local =
                socket.and_then(|path| Some((local_socket::connect(path).ok()?, path.clone())));
            let (server, host, address) = match local {
                Some((server, path)) => (server, "", Some(Address::Socket(path))),
                None => {
                    let reached = connect::to_target(&candidate.target).await;
                    let (server, host) = reached.inspect_err(|_| {
                        count(&port.counters.unreachable);
                    })?;
                    ticket.over(host);
                    let address = server.peer_addr().ok().map(Address::Tcp);
                    (server, host, address)
                }
            };
            if turn.is_some() {
                port.turns.set_round_trip(crate::socket::round_trip(&server));
            }
            verified(Instant::now()).await?;
            match ticket.cut.reason() {
                None => {
                    let host = host.to_owned();
                    Ok(RoutedConnection {
                        server,
                        ticket,
                        candidate: candidate.clone(),
                        host,
                        address,
                        is_replay,
                    })
                }
                Some(_) => Err(format!(
                    "{member} was replaced or became unreachable during the connection attempt"
                )),
            }
        };
        let superseded = async {
            // Abort the attempt when the table selects another server, because the address may be
            // dead.
            let stale = |table: &Arc<Table>| !candidate.is_in_table(table);
            if self.table.wait_for(stale).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            led = led => led,
            () = superseded => {
                // `wait_for` marked the table as seen, but it has not been acted on.
                self.table.mark_changed();
                Err(format!("{member} was replaced during the connection attempt"))
            }
        }
    }

    /// Waits for a new table or the retry delay, and enforces the hold limits.
    async fn wait(&mut self, client: &Stream, table: &Table) -> Result<(), HoldError> {
        self.turn = None;
        let limits = &table.limits;
        let counters = &self.port.counters;
        if self.held.is_none() {
            let gauge = Gauge::up(&counters.held);
            if gauge.before() >= limits.hold_max as u64 {
                return Err(self.refused(format!(
                    "{} connections are already waiting (route_hold_max)",
                    limits.hold_max
                )));
            }
            self.held = Some(gauge);
        }
        let deadline = self.since + Duration::from_millis(limits.hold_timeout_ms);
        if Instant::now() >= deadline {
            count(&counters.hold_timeouts);
            return Err(self.refused(format!(
                "the connection waited {} ms (route_hold_timeout_ms)",
                limits.hold_timeout_ms
            )));
        }
        if !std::mem::replace(&mut self.waited, true) {
            count(&counters.held_total);
        }
        let retry = Instant::now() + self.retry;
        self.retry = (self.retry * 2).min(RETRY_MAX);
        let changed = async {
            if self.table.changed().await.is_err() {
                // The table source is gone. Its last table remains usable, subject to verification.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = changed => self.retry = RETRY_MIN,
            () = time::sleep_until(retry.min(deadline)) => {}
            () = gone(client) => return Err(HoldError::ClientGone),
        }
        Ok(())
    }

    fn refused(&mut self, limit: String) -> HoldError {
        self.held = None;
        HoldError::Refused { why: self.why.clone(), limit }
    }
}

/// Completes when the client has closed the connection. A client with unread input is not watched,
/// but clients send nothing more before they get a response.
pub async fn gone(client: &Stream) {
    match client.readable().await {
        Ok(ready) if !ready.is_read_closed() => std::future::pending().await,
        Ok(_) | Err(_) => {}
    }
}
