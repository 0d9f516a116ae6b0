//! Read/write split: a read-only transaction of a read-write session runs on a standby.
//!
//! The client must declare the transaction read-only, with `BEGIN READ ONLY` or by its default. The
//! session's primary connection is parked meanwhile. The standby connection gets the session state,
//! and returns to its pool after the transaction ([`standbys`]). The standby must have replayed the
//! router's earlier writes ([`position`]). If any condition fails, the primary runs the
//! transaction.
//!
//! # Limits and known gaps
//!
//! - A statement that follows COMMIT in the same extended cycle, without a Sync in between, also
//!   runs on the standby. It fails there if it writes.
//! - A session may see older data than in an earlier transaction on another standby. It always sees
//!   the writes that its router has acknowledged.
//! - A function fails if it does something that PostgreSQL allows in a read-only transaction on a
//!   primary, but not on a standby. The session then stays on the primary. Transaction-level
//!   advisory locks succeed, but other servers do not see them.

mod inspect;
mod position;
mod standbys;

pub(crate) use standbys::Standbys;

use crate::{
    forward::{Event, Loss},
    pool::{PoolKey, close_gracefully},
    server_connection::ServerConnection,
    server_loss::migration_error,
    session::{Session, SessionEnd},
};
use position::{OpenWrite, Position, end_of_records};
use sempre_model::Lsn;
use sempre_route::{Split, selection::Candidate, stats::count};
use sempre_wire::pg::{ErrorResponse, Fields, sqlstate, track::Hints, write};
use standbys::{SkipReason, catch_up, is_serializable};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::time::Instant;

/// Returns the primary's WAL insert position, WAL page size and WAL segment size.
const POSITION: &[u8] = b"select pg_catalog.pg_current_wal_insert_lsn(), \
    pg_catalog.current_setting('wal_block_size'), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size'))";

/// The read/write split state of a session.
#[derive(Default)]
pub(crate) struct SplitState {
    /// The current connection is to a standby, for one transaction.
    on: bool,
    /// The transaction's first message was sent.
    started: bool,
    /// The next message goes to the primary, because no standby is suitable.
    declined: bool,
    /// A standby rejected a statement of this session, so the session stays on the primary.
    stays: bool,
    /// The parked connection to the primary.
    parked: Option<Box<ServerConnection>>,
    /// The revision of the session state when `parked` was parked.
    revision: u64,
    /// The state that functions may have changed on `parked`.
    touched: Hints,
    /// The current transaction on the primary may write.
    writing: Option<OpenWrite>,
    /// The session's pool of standby connections.
    key: Option<PoolKey>,
}

impl SplitState {
    /// Whether a standby serves the current transaction.
    pub fn on_standby(&self) -> bool {
        self.on
    }

    /// Notes that the standby connection is gone. Returns whether the session was on a standby.
    pub fn leave_standby(&mut self) -> bool {
        std::mem::take(&mut self.on)
    }

    /// Whether readers must assume that the session may commit a write at any time.
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Notes that the session's transaction has ended.
    pub fn writes_ended(&mut self) {
        self.writing = None;
    }

    /// Notes an error. If only a standby would raise it, the session stays on the primary.
    pub fn failed(&mut self, fields: &Fields<'_>) {
        // The codes mean read-only transaction, feature not supported, and wrong object state. A
        // changed result type of a cached plan also raises 0A000, but does so on any server.
        self.stays |= self.on
            && matches!(fields.code(), b"25006" | b"0A000" | b"55000")
            && fields.get(b'R') != Some(b"RevalidateCachedQuery");
    }
}

impl Session<'_> {
    /// Whether the session's read-only transactions may run on standbys.
    pub(crate) fn splits(&self) -> bool {
        self.proxy.standbys.is_some() && !self.password_was_relayed()
    }

    /// Notes a statement on the primary that may write.
    pub(crate) fn may_write(&mut self) {
        if let Some(standbys) = &self.proxy.standbys {
            self.split.writing.get_or_insert_with(|| standbys.writes.begin());
        }
    }

    /// Switches to a standby for the transaction that the client's next message begins. If none is
    /// suitable, the primary gets the transaction.
    pub(crate) async fn split(&mut self) -> Result<(), SessionEnd> {
        self.split.declined = true;
        let Some(standbys) = self.proxy.standbys.as_deref() else { return Ok(()) };
        let counters = &self.proxy.shared.counters;
        self.release_after_transaction();
        let mut candidates = standbys.candidates();
        if let Some(member) = self.server_with_snapshot() {
            candidates.retain(|candidate| candidate.target.member == member);
        }
        // The workers of pg_dump need one server, and only the primary is never skipped.
        let stays = candidates.is_empty() || self.lease.is_indirect() || self.startup.is_dump();
        let candidates = match stays {
            true => None,
            false => self.needed(standbys).await?.map(|needed| (candidates, needed)),
        };
        let Some((candidates, needed)) = candidates else {
            count(&counters.split_to_primary);
            return Ok(());
        };
        let timeout = self.proxy.current.borrow().split.read_your_writes_timeout_ms;
        let since = needed.map_or_else(Instant::now, |position| position.since);
        let deadline = since + Duration::from_millis(timeout);
        for candidate in candidates {
            let member = candidate.target.member.clone();
            match self.go_to(standbys, candidate, needed, deadline).await {
                Ok(link) => {
                    self.park();
                    self.split.on = true;
                    self.split.started = false;
                    self.split.declined = false;
                    self.split.revision = self.state.revision();
                    self.split.touched = self.changes.take();
                    self.set_link(link);
                    count(&counters.split_to_standby);
                    self.pool.pool.counts.split.fetch_add(1, Relaxed);
                    return Ok(());
                }
                Err(why) => {
                    tracing::debug!(%member, why, "standby not used for a read-only transaction")
                }
            }
        }
        count(&counters.split_to_primary);
        Ok(())
    }

    /// Returns a standby connection with the session state restored.
    async fn go_to(
        &mut self,
        standbys: &Standbys,
        candidate: Candidate,
        needed: Option<Position>,
        deadline: Instant,
    ) -> Result<ServerConnection, String> {
        let Some(begin) = self.next_begin() else {
            return Err("could not parse the start of the transaction".into());
        };
        let needed = match needed {
            Some(position) if position.generation != candidate.generation => {
                return Err("the primary has changed meanwhile".into());
            }
            needed => needed.map(|position| position.lsn),
        };
        let key = self.split.key.get_or_insert_with(|| standbys.proxy.pools.key(&self.startup));
        let key = key.clone();
        let mut link = standbys.connect(&candidate, &key, &self.startup, &self.secret).await?;
        let put = |link| standbys.proxy.pools.put(&key, link);
        match catch_up(&mut link, needed, deadline).await {
            Ok((answer, waited)) => {
                let own = self.state.setting(b"default_transaction_isolation");
                if is_serializable(begin, own, &answer) {
                    put(link);
                    return Err("standbys do not support SERIALIZABLE".into());
                }
                if waited {
                    count(&self.proxy.shared.counters.split_waited);
                }
            }
            Err(SkipReason::Broken) => return Err("the standby did not respond".into()),
            Err(SkipReason::NotNow(why)) => {
                count(&self.proxy.shared.counters.split_waited);
                put(link);
                return Err(why.into());
            }
        }
        let name: &[u8] = b"default_transaction_read_only";
        let default = self.state.setting(name).or(link.parameters.get(name));
        if begin.read_only.is_none() && default != Some(b"on") {
            put(link);
            return Err(
                "the transaction would not be read-only with the session's own settings".into()
            );
        }
        self.restore(&mut link).await.map_err(|_| "the session's state cannot be restored")?;
        Ok(link)
    }

    /// The position that a standby must have replayed. `None`: it cannot be determined.
    async fn needed(
        &mut self,
        standbys: &Standbys,
    ) -> Result<Option<Option<Position>>, SessionEnd> {
        if !self.proxy.current.borrow().split.read_your_writes {
            return Ok(Some(None));
        }
        let generation = self.proxy.shared.table.borrow().generation;
        let mark = match standbys.writes.needed(generation) {
            Ok(needed) => return Ok(Some(needed)),
            Err(mark) => mark,
        };
        self.attach().await?;
        let Some(mut link) = self.link.take() else { return Ok(None) };
        // The position query replaces the client's unnamed statement.
        self.lease.next_attachment();
        let Some(lsn) = self.query_position(&mut link).await else {
            // The connection is lost. The session gets another one when it needs it.
            self.detached();
            return Ok(None);
        };
        let position = standbys.writes.reported(mark, link.generation, lsn);
        self.link = Some(link);
        if self.lends() {
            // Other clients can use the connection during the wait for a standby.
            self.detached();
            self.park();
        }
        Ok(Some(Some(position)))
    }

    async fn query_position(&mut self, link: &mut ServerConnection) -> Option<Lsn> {
        let mut request = Vec::new();
        // The insert position is used, because a commit may be acknowledged before it is flushed.
        write::parse(&mut request, b"", POSITION, &[]);
        write::bind(&mut request, b"", b"", &[]);
        write::execute(&mut request, b"", 0);
        write::sync(&mut request);
        let cut = link.ticket.cut.clone();
        let answers = super::attach::with_link(&cut, link.ask(&request)).await?;
        self.client.queue(&answers.notifications);
        let [Some(insert), Some(page), Some(segment)] = answers.rows.first()?.as_slice() else {
            return None;
        };
        let (page, segment) = (page.parse().ok()?, segment.parse().ok()?);
        Some(end_of_records(insert.parse().ok()?, page, segment))
    }

    /// Parks the primary connection, or returns it to the pool.
    fn park(&mut self) {
        let Some(link) = self.link.take() else { return };
        if !self.shares() || self.lease.is_pinned() {
            self.split.parked = Some(Box::new(link));
        } else if !link.cancelling.any() {
            self.proxy.pools.put(&self.pool, link);
        } else {
            close_gracefully(link);
        }
    }

    /// Returns to the primary after the transaction. `None`: the transaction has not ended.
    pub(crate) fn end_split(&mut self) -> Option<Event> {
        if !self.split.on || !self.split.started || !self.is_idle() {
            return None;
        }
        // Any state change of the transaction was read before the client received ReadyForQuery.
        let blocker = match self.tracker.is_desynchronized() || self.changes.any() {
            true => Some("state changes that could not be read".to_owned()),
            false => self.known_blocker(),
        };
        if let Some(blocker) = blocker {
            let why = format!("On a standby, the session has {blocker}.");
            return Some(Event::Fatal(migration_error(&why)));
        }
        self.abandon_split();
        Some(Event::Shared)
    }

    /// Leaves the standby, even during a transaction, and returns to the primary.
    pub(crate) fn abandon_split(&mut self) {
        if !self.split.leave_standby() {
            return;
        }
        let idle = self.is_idle() && !self.tracker.is_desynchronized();
        self.detached();
        if let (Some(link), Some(standbys)) = (self.link.take(), self.proxy.standbys.as_deref()) {
            let clean =
                idle && link.out.is_empty() && link.kept.is_empty() && !link.cancelling.any();
            match &self.split.key {
                Some(key) if clean => standbys.proxy.pools.put(key, link),
                _ => close_gracefully(link),
            }
        }
        self.return_to_primary();
    }

    /// Closes the connections to standbys that no other client may use.
    pub(crate) fn close_standbys(&self) {
        if let (Some(standbys), Some(key)) = (&self.proxy.standbys, &self.split.key) {
            standbys.proxy.pools.close_private(key);
        }
    }

    /// Resumes the parked connection, if it still has the current session state.
    pub(crate) fn return_to_primary(&mut self) {
        self.split.on = false;
        let Some(parked) = self.split.parked.take() else { return };
        let same = self.split.revision == self.state.revision();
        if parked.ticket.cut.reason().is_some() {
            // The connection was lost meanwhile. A statement sent to it would fail needlessly.
            close_gracefully(*parked);
        } else if same {
            // If the backend was terminated meanwhile, that error is read before anything is sent.
            self.changes.restore(self.split.touched);
            self.report_parameters(&parked);
            self.set_link(*parked);
        } else if self.may_pool() && !parked.cancelling.any() {
            self.proxy.pools.reset(self.pool.clone(), *parked);
        } else {
            close_gracefully(*parked);
        }
    }

    /// The error for a transaction whose standby was lost or could not run it.
    pub(crate) fn standby_error(&mut self, loss: &Loss) -> ErrorResponse {
        let unsuited = matches!(loss, Loss::Unsuited);
        self.split.stays |= unsuited;
        let what = match unsuited {
            true => "the transaction contains a statement that cannot run on a standby",
            false => "the standby that served the read-only transaction was lost",
        };
        let error = sqlstate::SERIALIZATION_FAILURE;
        ErrorResponse::error(error, what, "", "Retry the transaction. The session is still usable.")
    }

    /// Closes the parked connection when it is cut or requested, because the session can get
    /// another one. A connection on which functions may have left state is kept until that state is
    /// read.
    pub(crate) fn watch_parked(&mut self, context: &mut std::task::Context<'_>) {
        let Some(parked) = &self.split.parked else { return };
        let cut = &parked.ticket.cut;
        let free = !self.split.touched.any(Hints::CALLS);
        let wanted = cut.poll(context).is_some() || free && (cut.is_draining() || cut.is_leaving());
        if let Some(parked) = self.split.parked.take_if(|_| wanted) {
            close_gracefully(*parked);
        }
    }
}

/// Whether the read/write split applies to a port.
pub(crate) fn is_wanted(split: Split, mode: sempre_route::Mode) -> bool {
    split != Split::Off && mode == sempre_route::Mode::ReadWrite
}
