//! The wait of a planned change for transactions, and for sessions that cannot migrate (ADR 95).
//!
//! The members report what a change would interrupt, and clients are paused only when they report
//! nothing. If a transaction outlasts the pause, the switchover returns to its request.

use crate::{
    ClusterState, MemberId, Phase, Policy, Rejected, Topology,
    operation::{Kind, Operation},
    refusal::stale,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How long a change waits by default, ms.
const WAIT_MS: u64 = 60_000;
/// The longest wait of [`Patience::Brief`], ms. A stopping agent has 45 s for its whole switchover.
const BRIEF_WAIT_MS: u64 = 10_000;
/// The number of pauses after which a switchover fails. Each holds all clients.
pub const PAUSES_MAX: u32 = 5;
/// How often the default pause doubles, for a machine on which short transactions are slow.
pub const DOUBLINGS_MAX: u32 = 2;
/// The advice in a refusal.
pub const REFUSAL_ADVICE: &str = "end these sessions, raise switchover_wait_ms, or use --force";

/// The value of `switchover_wait_ms`, or `None` if the key has never been set.
///
/// A value that was set is stored even if it equals the default. 0.4.0 stores such a value, and in
/// the first command of a Raft log it determines the feature level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct SwitchoverWait(Option<u64>);

impl From<u64> for SwitchoverWait {
    fn from(ms: u64) -> Self {
        Self(Some(ms))
    }
}

impl From<SwitchoverWait> for u64 {
    fn from(wait: SwitchoverWait) -> Self {
        wait.0.unwrap_or(WAIT_MS)
    }
}

/// How a switchover treats the work that it would interrupt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Patience {
    /// It waits for `switchover_wait_ms`, and then fails.
    #[default]
    Wait,
    /// It waits for at most 10 s, and then interrupts the work.
    Brief,
    /// It interrupts the work after `drain_timeout_ms`.
    Force,
}

impl Patience {
    /// The value of a request with or without `--force`.
    pub fn of(force: bool) -> Self {
        if force { Self::Force } else { Self::Wait }
    }
}

/// What a switchover, or a step of a rolling restart, did to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Affected {
    /// The transactions that outlasted the pause, including those that a router then replayed.
    pub transactions: usize,
    /// The sessions on the members' routers that could not migrate.
    pub sessions: usize,
    /// How often clients were paused and resumed on the old primary.
    pub postponed: u32,
}

impl Affected {
    /// The counts as a part of a command's result.
    pub fn summary(self) -> String {
        let Self { transactions, sessions, .. } = self;
        format!("transactions interrupted: {transactions}; sessions ended: {sessions}")
    }
}

/// A server's session that a change may have to wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenWork {
    /// The process ID or connection ID.
    pub id: u32,
    /// The user, the database and the origin.
    pub client: String,
    /// Distinguishes its transaction from the next one, and may grow at the first write. Without
    /// one, the session holds a lock or is exempt.
    pub transaction: Option<String>,
    /// It belongs to a backup, a replication consumer or a monitor, and has written nothing.
    pub is_exempt: bool,
}

impl OpenWork {
    /// Parses the ID, the client, the transaction or an empty text, and 1 for an exempt session.
    pub fn from_row(row: Vec<String>) -> Option<Self> {
        let [id, client, transaction, exempt] = <[String; 4]>::try_from(row).ok()?;
        let transaction = Some(transaction).filter(|it| !it.is_empty());
        Some(Self { id: id.parse().ok()?, client, transaction, is_exempt: exempt == "1" })
    }

    /// Whether the session is still in the transaction that it had in an earlier sample.
    pub fn continues(&self, earlier: &Self) -> bool {
        let keys = self.transaction.as_deref().zip(earlier.transaction.as_deref());
        self.id == earlier.id && keys.is_some_and(|(key, earlier)| key.starts_with(earlier))
    }

    /// Names the session and its work.
    pub fn summary(&self) -> String {
        let work =
            if self.transaction.is_some() { "an open transaction" } else { "a session lock" };
        format!("backend {} ({}) has {work}", self.id, self.client)
    }
}

/// One wait of an operation. A report about an earlier one is out of date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The operation, or 0 for none.
    pub operation: u64,
    /// The number of its earlier pauses.
    pub postponed: u32,
}

/// A member's report on the work that a pending change would interrupt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrainReport {
    /// The wait that it describes.
    pub attempt: Attempt,
    /// The first of the sessions that the change waits for.
    pub blockers: Vec<String>,
    /// The change has waited for this member's findings until its deadline.
    pub is_overdue: bool,
    /// The exempt sessions of the server. The routers' findings about them do not count.
    pub exempt: Vec<u32>,
    /// The number of this member's routed sessions that cannot migrate.
    pub ending: usize,
}

/// A change that is due, and stops a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDrain {
    /// The present wait.
    pub attempt: Attempt,
    /// The member whose server stops.
    pub server: MemberId,
    /// The change is a step of a rolling restart.
    pub is_restart: bool,
    /// How long it waits, ms. With 0, it does not.
    pub wait_ms: u64,
}

/// The terms on which a requested switchover pauses clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseTerms {
    /// The clients resume if a transaction outlasts the pause.
    pub may_postpone: bool,
    /// The number of routed sessions that cannot migrate.
    pub sessions: usize,
}

/// A change of the wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainChange {
    /// Ends a pause. The primary serves again, and the switchover waits.
    Postpone {
        /// The wait that the pause followed.
        attempt: Attempt,
        /// The work that outlasted the pause.
        why: String,
    },
    /// Fails a switchover that has waited until its deadline.
    Refuse {
        /// The wait.
        attempt: Attempt,
        /// The work that remains.
        why: String,
    },
    /// Stores what a switchover or a restart interrupts.
    Interrupted {
        /// The operation.
        operation: u64,
        /// The number of transactions.
        transactions: usize,
        /// The number of routed sessions that cannot migrate.
        sessions: usize,
    },
    /// The restarts of the rolling restart in progress do not wait.
    ForceRestarts,
}

/// Joins the first of these descriptions for a message.
pub fn name_sessions(all: &[String]) -> String {
    const NAMED_MAX: usize = 8;
    let more = if all.len() > NAMED_MAX { "; and more" } else { "" };
    format!("{}{more}", all[..all.len().min(NAMED_MAX)].join("; "))
}

impl Policy {
    fn wait_ms(&self, patience: Patience) -> u64 {
        let wait_ms = u64::from(self.switchover_wait_ms);
        match patience {
            Patience::Wait => wait_ms,
            Patience::Brief => wait_ms.min(BRIEF_WAIT_MS),
            Patience::Force => 0,
        }
    }
}

impl Operation {
    /// Its present or last wait.
    pub fn attempt(&self) -> Attempt {
        Attempt { operation: self.id, postponed: self.affected.map_or(0, |it| it.postponed) }
    }
}

impl ClusterState {
    /// The change on which the members must report.
    pub fn pending_drain(&self, now_unix_ms: u64) -> Option<PendingDrain> {
        let is_supported = matches!(self.topology(), Topology::Standbys | Topology::Group);
        if !is_supported || !self.is_settled() {
            return None;
        }
        let mut running = self.operations.running();
        let due = self.switchover.as_ref().filter(|it| it.at_unix_ms <= Some(now_unix_ms));
        let (operation, server, patience) = match due {
            Some(request) => {
                let found = running.find(|it| it.kind.is_switchover() && it.demoted.is_none())?;
                (found, self.primary.clone()?, request.patience)
            }
            None => {
                self.operations.rolling_restart()?;
                let found =
                    running.find(|it| it.kind == Kind::Restart && !self.awaits_start(it))?;
                (found, found.member.clone()?, Patience::of(self.operations.forces_restarts))
            }
        };
        let wait_ms = self.policy.wait_ms(patience);
        Some(PendingDrain {
            attempt: operation.attempt(),
            server,
            is_restart: due.is_none(),
            wait_ms,
        })
    }

    /// The switchover whose demotion has begun.
    pub fn demotion(&self) -> Option<&Operation> {
        self.operations.running().find(|it| it.demoted.is_some())
    }

    /// How long the demotion in progress waits for clients, ms.
    pub fn pause_ms(&self) -> u64 {
        let postponed = self.demotion().map_or(0, |it| match it.kind {
            // Each failback has one pause.
            Kind::Failback => self.failback.attempts.saturating_sub(1),
            _ => it.attempt().postponed,
        });
        let grows = self.policy.drain_timeout_ms == Policy::default().drain_timeout_ms;
        self.policy.drain_timeout_ms << if grows { postponed.min(DOUBLINGS_MAX) } else { 0 }
    }

    /// Takes the request for a demotion that begins.
    pub(crate) fn begin_pause(&mut self, terms: Option<PauseTerms>) {
        self.postponable =
            self.switchover.take().filter(|_| terms.is_some_and(|it| it.may_postpone));
        let id = self.operations.running().find(|it| it.kind.is_switchover()).map(|it| it.id);
        if let Some(operation) = self.operations.log.iter_mut().find(|it| Some(it.id) == id) {
            let earlier = operation.affected.unwrap_or_default();
            operation.affected = terms.map(|it| Affected { sessions: it.sessions, ..earlier });
        }
    }

    /// Returns the rule and the text of the event.
    pub(crate) fn change_drain(
        &mut self,
        change: &DrainChange,
    ) -> Result<(&'static str, String), Rejected> {
        match change {
            DrainChange::Postpone { attempt, why } => self.postpone(*attempt, why),
            DrainChange::Refuse { attempt, why } => {
                let is_it = |it: &Operation| it.attempt() == *attempt && it.demoted.is_none();
                if !self.operations.running().any(is_it) || self.switchover.take().is_none() {
                    return Err(stale("the switchover no longer waits"));
                }
                Ok(refusal(why))
            }
            DrainChange::Interrupted { operation, transactions, sessions } => {
                let found = self.operations.log.iter_mut().find(|it| it.id == *operation);
                let found = found.ok_or_else(|| stale("the operation is unknown"))?;
                let affected = found.affected.get_or_insert_default();
                (affected.transactions, affected.sessions) = (*transactions, *sessions);
                Ok(("drain", affected.summary()))
            }
            DrainChange::ForceRestarts => {
                self.operations.forces_restarts = true;
                Ok(("drain", "the rolling restart does not wait for transactions".into()))
            }
        }
    }

    fn postpone(
        &mut self,
        attempt: Attempt,
        why: &str,
    ) -> Result<(&'static str, String), Rejected> {
        let current = self.demotion().filter(|it| it.attempt() == attempt).map(|it| it.kind);
        let (Some(kind), Some(request)) = (current, self.postponable.take()) else {
            return Err(stale("the pause has ended"));
        };
        self.phase = Phase::Serving;
        // A request that was accepted during the pause may conflict with a pending switchover.
        let is_overtaken = self.switchover.is_some()
            || request.to.as_ref().is_some_and(|to| self.member_of_any_site(to).is_none())
            || self
                .operations
                .running()
                .any(|it| it.id > attempt.operation && it.kind != Kind::Backup);
        // A failback is requested again by its own rule.
        if is_overtaken || kind == Kind::Failback || attempt.postponed + 1 >= PAUSES_MAX {
            return Ok(refusal(why));
        }
        self.switchover = Some(request);
        if let Some(own) = self.operations.log.iter_mut().find(|it| it.id == attempt.operation) {
            own.demoted = None;
            own.affected =
                Some(Affected { postponed: attempt.postponed + 1, ..Affected::default() });
        }
        Ok(("drain", format!("switchover postponed, and clients resumed: {why}")))
    }
}

fn refusal(why: &str) -> (&'static str, String) {
    ("hand-over-aborted", format!("switchover refused: {why}; {REFUSAL_ADVICE}"))
}
