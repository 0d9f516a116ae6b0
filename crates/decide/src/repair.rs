//! The queue for automatic clones and rewinds, which take one member at a time.
//!
//! A member announces its claim in its heartbeats, waits for those of the others, and begins if its
//! claim is the oldest. A member that is not heard holds nobody up, so two members that cannot
//! reach each other may be repaired together.

use crate::{LeaderView, Millis};
use sempre_model::{
    MemberId,
    observation::{Database, ProcessState, RepairClaim, Role},
    replica_set::ServerState,
};

/// The number of heartbeat intervals within which simultaneous claims have reached each other.
const ANNOUNCE_HEARTBEATS: u64 = 3;
/// The time for the result of a job to show in the observation and the cluster state, ms.
const RESULT_MS: u64 = 1_000;
/// A member that makes no attempt for this long loses its turn, ms. Retries are at most 30 s apart.
const IDLE_MS: u64 = 35_000;
/// A server that never completes its recovery holds the others up for this long, ms.
const RECOVERY_MS: u64 = 600_000;
/// The claim of a silent member counts for this long, ms. A clone can delay its heartbeats.
const SILENT_MS: u64 = 5_000;

/// This member's place in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    /// The running job has asked for the turn.
    is_asked: bool,
    claim: Option<RepairClaim>,
    /// When the claim was made, or when the repair was last seen at work.
    since: Millis,
    /// The member for which this one waits.
    pub behind: Option<MemberId>,
}

impl Turn {
    /// Asks for the turn on behalf of the running job. A job that repeats a failed repair goes to
    /// the end of the queue.
    pub fn ask(&mut self) {
        if !self.is_asked {
            *self = Self { is_asked: true, ..Self::default() };
        }
    }

    /// The claim for this member's heartbeats.
    pub fn claim(&self) -> Option<RepairClaim> {
        self.claim
    }

    /// Whether the repair may begin.
    pub fn is_granted(&self) -> bool {
        self.claim.is_some_and(|claim| claim.active)
    }

    /// Grants or ends the turn. It must also be called between any two jobs.
    pub fn advance(&mut self, view: &LeaderView, database: &Database, job_runs: bool) {
        self.is_asked &= job_runs;
        // An operator's request does not wait. A primary cannot carry it out, and would keep the turn
        // for ever. A promotion by a release before 0.3.0 has left such a request.
        let is_requested = view.record.reinits.contains_key(view.me)
            && view.record.primary.as_ref() != Some(view.me);
        if self.is_granted() {
            if self.is_asked || is_requested || is_copying(database, job_runs) {
                self.since = view.now;
            }
            let limit_ms = match database.process {
                ProcessState::Running if database.role != Role::Unknown => RESULT_MS,
                ProcessState::Starting => RECOVERY_MS,
                _ => IDLE_MS,
            };
            if view.now.saturating_sub(self.since) >= limit_ms {
                *self = Self::default();
            }
            return;
        }
        if !self.is_asked {
            *self = Self::default();
            return;
        }
        if self.claim.is_none() {
            self.since = view.now;
        }
        let asked_unix_ms = self.claim.map_or(view.now_unix_ms, |claim| claim.asked_unix_ms);
        let others = || view.record.data_members().map(|m| &m.name).filter(|m| *m != view.me);
        let is_ahead = |name: &&MemberId| {
            let heard = view.heard.get(*name).filter(|_| view.age(name) < Some(SILENT_MS));
            let claim = heard.and_then(|heard| heard.observation.database.as_ref()?.repair);
            claim.is_some_and(|c| c.active || (c.asked_unix_ms, *name) < (asked_unix_ms, view.me))
        };
        self.behind = others().find(is_ahead).cloned();
        let is_announced = others().all(|name| view.record.primary.as_ref() == Some(name))
            || view.now >= self.since + ANNOUNCE_HEARTBEATS * view.record.policy.heartbeat_ms;
        let active = is_requested || is_announced && self.behind.is_none();
        if active {
            self.since = view.now;
        }
        self.claim = Some(RepairClaim { asked_unix_ms, active });
    }
}

/// Whether the member is still getting its data.
fn is_copying(database: &Database, job_runs: bool) -> bool {
    let clones = database.replica_set.as_ref().is_some_and(|set| set.state == ServerState::Cloning);
    database.process == ProcessState::Running && clones || job_runs && !database.has_data
}
