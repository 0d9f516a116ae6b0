//! Decides when the primary holds its lease open, and when a hold ends.
//!
//! [`sempre_model::hold`] has the rules that make a hold safe.

use crate::{LeaderView, Reasons};
use sempre_model::{
    MemberId, Phase, Topology,
    command::Change,
    hold::Hold,
    observation::{Database, Stopping},
};

/// The time at the end of a hold in which the guard shuts the database down cleanly, ms.
pub const SHUTDOWN_MS: u64 = 5_000;

/// The state of the local guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// It runs no primary of the current generation, or is too old to hold a lease.
    Unable,
    /// It enforces the normal lease.
    Ready,
    /// It holds the lease.
    Holding,
}

/// The next action of the primary's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Propose a hold, then extend the guard's deadline.
    Begin {
        /// The longest duration, ms.
        limit_ms: Option<u64>,
    },
    /// Shorten the guard's deadline, then propose the end of the hold if there is one.
    End(Option<Hold>),
}

/// The member announced that only its agent stops, and has not started again.
pub fn agent_is_stopped(view: &LeaderView, member: &MemberId) -> bool {
    view.heard.get(member).is_some_and(|h| h.observation.stopping == Some(Stopping::Agent))
}

/// A planned stop of an agent prevents renewals of the lease: the primary's own agent stops, or
/// the remaining voters are no majority.
pub fn stop_prevents_renewal(view: &LeaderView) -> bool {
    if view.record.is_replica_set() {
        return false;
    }
    let stopped = |member: &&MemberId| agent_is_stopped(view, member);
    let remaining = view.voters.iter().filter(|m| view.fresh(m) && !stopped(m)).count();
    view.record.primary.iter().any(|primary| stopped(&primary))
        || view.voters.iter().any(|m| stopped(&m)) && remaining < view.majority()
}

/// A standby receives from the primary, so the primary's database runs.
pub fn primary_is_streaming(view: &LeaderView) -> bool {
    view.record.members.keys().filter_map(|name| view.database(name)).any(|database| {
        database.streaming_from.is_some() && database.streaming_from == view.record.primary
    })
}

/// The primary's agent can be expected to begin a hold for an agent restart.
pub fn can_begin(view: &LeaderView) -> bool {
    let record = view.record;
    let primary = record.primary.as_ref().and_then(|primary| view.observation(primary));
    let is_armed = |database: &Database| database.generation == record.generation;
    (restart_may_hold(view) || record.maintenance.is_some())
        && record.topology() == Topology::Standbys
        && record.phase == Phase::Serving
        && view.hears_majority()
        && primary.is_some_and(|o| !o.guard_outdated && o.database.as_ref().is_some_and(is_armed))
}

/// The cluster allows a hold for an agent restart.
fn restart_may_hold(view: &LeaderView) -> bool {
    view.record.policy.agent_restart_ms > 0
}

/// Decides what this member does about the hold. `renewed`: it has a normal lease to return to.
pub fn next(view: &LeaderView, guard: Guard, renewed: bool) -> Option<Step> {
    let record = view.record;
    if record.primary.as_ref() != Some(view.me) || record.phase != Phase::Serving {
        return None;
    }
    let wanted = if record.maintenance.is_some() {
        Some(None)
    } else {
        (restart_may_hold(view) && stop_prevents_renewal(view))
            .then_some(Some(record.policy.agent_restart_ms + SHUTDOWN_MS))
    };
    match (record.hold, guard) {
        (None, Guard::Ready) => wanted.map(|limit_ms| Step::Begin { limit_ms }),
        (None, Guard::Unable) => None,
        (hold, Guard::Holding) => {
            let is_wanted = hold.is_some_and(|hold| wanted == Some(hold.limit_ms));
            (renewed && !is_wanted).then_some(Step::End(hold))
        }
        (hold @ Some(_), _) => Some(Step::End(hold)),
    }
}

/// The Raft leader ends a hold whose limit has passed. It counts from when it first saw the hold.
pub(crate) fn end_expired(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let hold = view.record.hold?;
    let limit_ms = view.record.policy.lease_as_voter_ms(hold.limit_ms?);
    (view.now.saturating_sub(view.since) >= limit_ms).then(|| Change::EndHold {
        version: hold.version,
        why: "the agent did not return within agent_restart_ms".into(),
    })
}
