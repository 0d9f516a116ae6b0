//! The client session: all state that outlives the current server connection.

use crate::{
    Proxy,
    abandoned::AbandonedConnection,
    attach::{Purpose, ServerSearch},
    autocommit::Autocommit,
    channel::Channel,
    commit_marker::CommitMarker,
    errors::lost_state,
    handshake::hold_failed,
    internal_query::QueryError,
    kills::Registration,
    recording::Recording,
    secret::Secret,
    server_connection::{Identity, ServerConnection},
    state::{IDLE_DELAY, State},
    statements::{Attachment, Statements},
};
use sempre_route::{
    CutReason, RoutedBackend,
    clients::Listing,
    final_message,
    hold::Hold,
    replay::{Ending, Precedence},
    sessions::Cut,
    stats::count,
};
use sempre_wire::my::{Failure, SCRAMBLE, capability::CACHE_METADATA, status};
use std::{
    future::{pending, poll_fn},
    task::Poll,
    time::Duration,
};
use tokio::time::{self, Instant};

/// A client session.
pub(crate) struct Session<'a> {
    pub proxy: &'a Proxy,
    pub client: Channel,
    pub identity: Identity,
    pub listing: &'a Listing,
    pub registration: Registration<'a>,
    pub is_mariadb: bool,
    /// When the client's last command ended.
    pub idle_since: Instant,
    /// How long the client had been idle before its latest command.
    pub idle_before: Duration,
    /// The router has queried the server since then, which restarted the server's idle timer.
    pub was_read_while_idle: bool,
    pub link: Option<ServerConnection>,
    /// The previous server connection, if it was lost.
    pub abandoned: Option<AbandonedConnection>,
    /// The serial number of the current server connection.
    pub attachment: Attachment,
    pub state: State,
    pub statements: Statements,
    /// The latest [`status`] flags.
    pub status: u16,
    /// The open transaction may have written.
    pub wrote: bool,
    pub recording: Recording,
    /// Other sessions wait for this one's replay.
    pub precedence: Option<Box<Precedence>>,
    /// The server connection has not waited for the other replays yet.
    pub has_passed_barrier: bool,
    /// The router has begun a transaction for the command in flight.
    pub autocommit: Option<Box<Autocommit>>,
    /// The client would notice such a transaction, so it gets none.
    pub writes_directly: bool,
    /// The client has begun a transaction that no server knows of; see [`super::deferred`].
    pub deferred: bool,
    /// The marker of the latest COMMIT.
    pub trace: Option<CommitMarker>,
    /// A transaction was lost with its server, and the client has not been told yet.
    pub transaction_lost: bool,
    /// The in-flight command may be committed if the server is lost.
    pub in_doubt: bool,
    pub delivered: Delivered,
    /// The scramble from the client's greeting.
    pub scramble: [u8; SCRAMBLE],
}

/// How much of the response to the latest command the client has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivered {
    Nothing,
    /// Whole packets. An error can replace the rest.
    Part,
    /// Part of a packet. No error can be sent any more.
    Torn,
    /// The whole response.
    All,
}

/// Why a session ends, or why its login fails.
pub(crate) enum SessionEnd {
    /// The client has disconnected, or needs no further message.
    Silent,
    /// The client gets this error.
    Failed(Failure),
}

/// An event while the session is idle.
enum Event {
    /// The client has sent a command.
    Command,
    ClientGone,
    /// The server was lost or is no longer the right one.
    Lost(Option<CutReason>),
    /// The server is being demoted and nothing is in progress, so the session must leave it.
    Drain,
    /// The session has been idle for [`IDLE_DELAY`] and has unread state.
    Read,
    /// The session has been idle for `wait_timeout`.
    Expired,
}

impl Session<'_> {
    /// Serves the client until the session ends.
    pub async fn serve(&mut self) -> SessionEnd {
        let mut listed = None;
        loop {
            let blocker = self.lasting_blocker();
            if blocker != listed {
                self.listing.set_blocker(blocker.clone());
                listed = blocker;
            }
            let mut done = match self.idle().await {
                Event::Command => {
                    self.idle_before = self.idle_since.elapsed();
                    self.registration.set_running(true);
                    let done = self.command().await;
                    self.registration.set_running(false);
                    (self.idle_since, self.was_read_while_idle) = (Instant::now(), false);
                    done
                }
                Event::ClientGone => Err(SessionEnd::Silent),
                Event::Lost(reason) => self.lost(reason).await,
                Event::Read => Box::pin(self.read_while_idle()).await,
                Event::Expired => Err(Box::pin(self.expire()).await),
                Event::Drain => {
                    self.leave().await;
                    Ok(())
                }
            };
            // The replay does not wait for the client, because other work could take its rows.
            if done.is_ok() && self.transaction_lost && self.recording.is_open {
                let recovered = Box::pin(self.recover_transaction()).await;
                self.transaction_lost = !matches!(recovered, Ok(true));
                done = recovered.map(drop);
            }
            self.precedence = None;
            if let Err(over) = done {
                if let SessionEnd::Failed(failure) = &over {
                    let why = String::from_utf8_lossy(&failure.message);
                    tracing::info!(?why, "the router ends a session");
                }
                return over;
            }
            if self.state.expired_sequences.is_some() {
                self.list_sequences();
            }
        }
    }

    fn list_sequences(&mut self) {
        if let (Some(list), Some(link)) = (self.state.expired_sequences.take(), &self.link)
            && self.can_migrate()
        {
            let (identity, origin) = (self.identity.clone(), self.listing.origin);
            list.read(&link.server, identity, origin, self.proxy);
        }
    }

    async fn idle(&mut self) -> Event {
        let reads =
            self.link.is_some() && self.state.wants_read_when_idle(self.is_mariadb, self.status);
        let due = match reads {
            true => Some((self.idle_since + IDLE_DELAY, Event::Read)),
            false => self.idle_deadline().map(|at| (at, Event::Expired)),
        };
        let timer = async {
            let Some((at, event)) = due else { return pending().await };
            time::sleep_until(at).await;
            event
        };
        let (status, statements, attachment) = (self.status, &self.statements, self.attachment);
        // Evaluated lazily, because a session may have thousands of statements.
        let is_busy =
            || status & status::IN_TRANSACTION != 0 || statements.has_server_state(attachment);
        self.client.rest();
        let says = async {
            // Several commands may have arrived together.
            match self.client.input().is_empty() && self.client.fill().await.is_err() {
                false => Event::Command,
                true => Event::ClientGone,
            }
        };
        let Some(link) = &mut self.link else {
            return tokio::select! { biased; event = says => event, event = timer => event };
        };
        let channel = &mut link.server.channel;
        channel.rest();
        tokio::select! {
            biased;
            event = ended(&link.ticket.cut, is_busy) => event,
            event = says => event,
            // The only unsolicited packet from a server is the error with which it ends the
            // session.
            read = channel.fill() => {
                channel.is_closed |= read.is_ok();
                Event::Lost(None)
            }
            event = timer => event,
        }
    }

    async fn read_while_idle(&mut self) -> Result<(), SessionEnd> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let cut = link.ticket.cut.clone();
        self.was_read_while_idle = true;
        match cut.during(self.state.read(&mut link.server, &self.proxy.catalogs)).await {
            Some(Ok(()) | Err(QueryError::Failed(_))) => Ok(()),
            Some(Err(QueryError::Lost(_))) | None => self.lost(cut.reason()).await,
        }
    }

    /// Handles the loss of the server connection. Fails if the server ended the session
    /// deliberately.
    pub async fn lost(&mut self, mut reason: Option<CutReason>) -> Result<(), SessionEnd> {
        let mut ending = Some(Ending::Cut { is_in_request: true });
        if reason.is_none() {
            ending = Box::pin(self.check_terminated()).await?;
            reason = self.link.as_ref().and_then(|link| link.ticket.cut.reason());
        }
        self.claim(ending);
        self.abandoned = AbandonedConnection::of(self);
        self.transaction_lost |= self.status & status::IN_TRANSACTION != 0;
        self.state.disconnected(self.status);
        self.take_link();
        let counters = &self.proxy.shared.counters;
        count(if reason.is_some() { &counters.cut } else { &counters.server_gone });
        Ok(())
    }

    /// Reads the state and closes the server connection.
    pub async fn leave(&mut self) {
        let status = self.status;
        let Some(mut link) = self.take_link() else { return };
        let read = self.state.read_finally(&mut link.server, &self.proxy.catalogs);
        // After a failed read the session is treated as after a crash.
        let _ = link.ticket.cut.during(Box::pin(read)).await;
        self.state.disconnected(status);
        link.server.quit().await;
    }

    /// The state that prevents a migration, described for an error message.
    fn migration_blocker(&self) -> Option<String> {
        let login = "its login, which only the client can repeat";
        let is_relayed = matches!(self.identity.secret, Secret::Relayed);
        self.state.migration_blocker().or_else(|| is_relayed.then(|| login.into()))
    }

    /// Why the session would not survive a planned switchover.
    fn lasting_blocker(&self) -> Option<sempre_model::sessions::MigrationBlocker> {
        use sempre_model::sessions::MigrationBlocker;
        if matches!(self.identity.secret, Secret::Relayed) {
            let advice = "connect with TLS to a data member, or set `[route] ask_passwords`";
            return Some(MigrationBlocker::new("the router cannot repeat the login", advice));
        }
        self.state.known_blockers().next().map(MigrationBlocker::of_state)
    }

    /// Whether another server could continue the session.
    pub fn can_migrate(&self) -> bool {
        self.migration_blocker().is_none()
    }

    /// Migrates the session if it has no server, as soon as there is one.
    pub async fn attach(&mut self) -> Result<(), SessionEnd> {
        self.precedence = None;
        self.connect().await?;
        if self.has_passed_barrier {
            Box::pin(self.give_way()).await;
        }
        Ok(())
    }

    /// Like [`Self::attach`], but a session with precedence does not wait for the replays of others.
    pub async fn connect(&mut self) -> Result<(), SessionEnd> {
        if self.link.is_some() {
            return Ok(());
        }
        if let Some(what) = self.migration_blocker() {
            return Err(SessionEnd::Failed(lost_state(&what)));
        }
        self.has_passed_barrier = self.precedence.is_some();
        // Large, rarely used futures are boxed, because an idle session reserves memory for every
        // future that it may await.
        let link = Box::pin(async {
            let mut identity = self.identity.clone();
            identity.login.database.clear();
            if !self.statements.is_empty() {
                // The statements are prepared again transparently, possibly with other columns. The
                // server must not assume that the client knows them.
                identity.login.capabilities &= !CACHE_METADATA;
            }
            let (state, abandoned) =
                ((&mut self.state, Purpose::Migration), self.abandoned.as_ref());
            let (origin, idle) = (&self.listing.origin, self.idle_before);
            let mut search =
                ServerSearch::for_session(self.proxy, origin, idle, self.has_passed_barrier);
            search.link(None, &mut self.client, &mut identity, state, abandoned).await
        });
        let link = link.await?;
        self.set_link(link);
        Ok(())
    }

    /// Waits briefly, because the next server may be the one that has just refused. `since` is the
    /// time of the first refusal.
    pub async fn pause(&mut self, since: Instant) -> Result<(), SessionEnd> {
        let mut hold = Hold::since(&self.proxy.shared, since);
        let why = "the server is not in its group".to_owned();
        let waited = hold.not_yet(&self.client.stream, why);
        waited.await.map_err(|not| hold_failed(self.proxy, not))
    }

    /// Makes `link` the session's server connection.
    pub fn set_link(&mut self, link: ServerConnection) {
        self.status = link.server.status;
        let (member, id) = (link.candidate.target.member.clone(), link.server.connection);
        self.registration.set_place(&self.identity.login.user, Some((member.clone(), id)));
        let source = Some(link.server.local);
        self.listing.set_backend(Some(RoutedBackend { member, id: Some(id), source }));
        self.attachment += 1;
        (self.link, self.abandoned) = (Some(link), None);
    }

    /// Takes the server connection from the session. An open transaction ends with it.
    pub fn take_link(&mut self) -> Option<ServerConnection> {
        self.status &= !status::IN_TRANSACTION;
        self.registration.set_place(&self.identity.login.user, None);
        self.listing.set_backend(None);
        self.link.take()
    }
}

/// Completes when the session must leave its server connection.
async fn ended(cut: &Cut, is_busy: impl Fn() -> bool) -> Event {
    poll_fn(|context| match cut.poll(context) {
        Some(reason) => Poll::Ready(Event::Lost(Some(reason))),
        None if cut.is_draining() && !is_busy() => Poll::Ready(Event::Drain),
        None => Poll::Pending,
    })
    .await
}

/// Sends the final error and releases the session's locks.
pub(crate) async fn end(mut session: Session<'_>, over: SessionEnd) {
    if let (SessionEnd::Failed(failure), Delivered::Nothing | Delivered::Part) =
        (over, session.delivered)
    {
        session.client.put_packet(&failure.encode());
    }
    let final_bytes = session.client.unwritten();
    if let Some(link) = session.link.take() {
        link.server.quit().await;
    }
    final_message::say(&mut session.client.stream, &final_bytes).await;
    session.kill_abandoned().await;
}
