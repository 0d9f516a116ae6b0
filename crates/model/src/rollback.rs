//! The evidence by which data that went backwards is noticed, as after a return to a snapshot, and
//! the operator's acceptance of such a return (ADR 83).

use crate::{
    ClusterState, Generation, Lsn, MemberId, Phase, Rejected, Timeline, Topology,
    cluster_state::Cause, refusal::stale, site::LogPosition,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How far the log had come. The primary samples it, and every member stores a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watermark {
    /// The generation of the primary.
    pub generation: Generation,
    /// The timeline of the positions.
    pub timeline: Timeline,
    /// The position that was durable on the primary, or on a majority of a replica set.
    pub written: Lsn,
    /// A recent sample of the primary's log, if the engine takes samples.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample: Option<LogSample>,
    /// The position that was durable on each standby.
    pub flushed: BTreeMap<MemberId, Lsn>,
    /// The primary's last start in this generation.
    pub start: Option<Start>,
    /// The primary has since continued from an earlier position than this member has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_abandoned: bool,
}

/// Identifies the contents of a log. An old copy that ran outside sempre can reach the same
/// position with other contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogSample {
    /// The end of a durable record.
    pub end: LogPosition,
    /// The checksum of the last bytes before it.
    pub checksum: u32,
}

/// A start of a primary on its own timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// A random number. Two starts from one snapshot have the same position.
    pub id: u64,
    /// The end of the log before the start.
    pub lsn: Lsn,
}

/// The end of the log in the files of a stopped server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedEnd {
    /// `None` if the files do not show it.
    pub position: Option<LogPosition>,
    /// The time since it was read, ms.
    pub age_ms: u64,
}

/// The end of a repository's newest history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedEnd {
    /// The newest generation whose primary was archived.
    pub generation: Generation,
    /// A position that this primary had.
    pub position: Option<LogPosition>,
    /// The highest number that the repository has used for a generation or a timeline.
    pub highest: Generation,
}

/// The part of a heartbeat by which copies are compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryReport {
    /// The member's copy of the watermark.
    pub watermark: Option<Watermark>,
    /// The end of its log, if the server is stopped and the end was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<StoppedEnd>,
    /// Why the member does not start its server: what it lacks, and who has seen that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shortfall: Option<String>,
    /// The agent has just started, and will have more evidence within seconds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_gathering: bool,
    /// The repositories that the member has read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<String, ArchivedEnd>,
    /// The repositories in which its archiver has found another history.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub forked: BTreeSet<String>,
}

/// An operator's decision to continue with data that went backwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedRollback {
    /// The member whose data the new history continues.
    pub member: MemberId,
    /// The first generation of the new history. No known repository has used it.
    pub generation: Generation,
}

impl ClusterState {
    /// Skips the generations of the abandoned history, and makes a base backup due in each
    /// repository. A failover follows in the same command. A replica set raises its term instead.
    pub(crate) fn accept_rollback(
        &mut self,
        expect: Generation,
        accepted: &AcceptedRollback,
    ) -> Result<String, Rejected> {
        let AcceptedRollback { member, generation } = accepted;
        if expect != self.generation || *generation <= expect {
            return Err(stale(format!("the generation is {}", self.generation)));
        }
        self.known(member)?;
        if !self.is_replica_set() {
            self.generation = Generation(generation.0 - 1);
        }
        self.accepted_rollback = Some(accepted.clone());
        self.backups.orders.clear();
        self.backups.newest_unix_ms.values_mut().for_each(|newest| *newest = 0);
        let data = match self.is_replica_set() {
            true => format!("{member}, or of a more advanced member"),
            false => member.to_string(),
        };
        Ok(format!("generation {generation} begins a new history with the data of {data}"))
    }

    /// The accepted rollback whose new history has no primary yet.
    pub fn pending_rollback(&self) -> Option<&AcceptedRollback> {
        self.accepted_rollback.as_ref().filter(|accepted| match self.is_replica_set() {
            true => self.generation < accepted.generation,
            false => {
                self.generation == accepted.generation
                    && matches!(self.phase, Phase::Fencing { .. } | Phase::Promoting { .. })
            }
        })
    }

    /// Whether the history that an accepted rollback began has no backup in this repository.
    pub fn lacks_backup_after_rollback(&self, repository: &str) -> bool {
        self.accepted_rollback.is_some()
            && self.pending_rollback().is_none()
            && self.backups.newest_unix_ms.get(repository) == Some(&0)
    }

    /// The primary must have all that was archived in this generation or a later one. With
    /// standbys, any failover may discard archived transactions that were not acknowledged. A group
    /// and a replica set archive only commits, which only an operator discards.
    pub fn archive_intact_since(&self) -> Generation {
        let discards = |cause: &Cause| {
            matches!(cause, Cause::Manual | Cause::Recover | Cause::RestoredInPlace)
        };
        if self.topology() == Topology::Standbys
            || matches!(&self.phase, Phase::Promoting { cause, .. } if discards(cause))
        {
            return self.generation;
        }
        let last = self.history.iter().rfind(|entry| discards(&entry.cause));
        let last = last.or(self.history.first()).map(|entry| entry.generation);
        let accepted = self.accepted_rollback.as_ref().map(|accepted| accepted.generation);
        last.max(accepted).unwrap_or(self.generation)
    }
}
