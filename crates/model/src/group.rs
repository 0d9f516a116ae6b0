//! The group topology: MariaDB Galera and MySQL Group Replication.
//!
//! Every database of a group has all data. The databases themselves agree on commits and on
//! membership.

use crate::{ClusterState, Generation, Phase};
use serde::{Deserialize, Serialize};

/// The state of a group, as one of its databases reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupView {
    /// The database is in the majority partition and accepts statements.
    pub ready: bool,
    /// The database communicates with other group members, or is waiting for them.
    pub connected: bool,
    /// Its network to the majority is down, and it uses another network only after a restart.
    #[serde(default)]
    pub cut: bool,
    /// Its commits are deadlocked, or it has stopped looking for other members. It needs a restart.
    #[serde(default)]
    pub stuck: bool,
    /// It has applied all transactions of the group, except those in flight.
    pub synced: bool,
    /// The number of databases that it is connected to, including itself.
    pub size: u32,
    /// The number of further databases that the group still counts for its majority.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unreachable: u32,
    /// The number of other databases that must receive a commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<u32>,
    /// Commits have waited for 5 s, and the database has completed none in that time.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub stalled: bool,
    /// The time since `ready` or `size` last changed, ms. After a long time without being ready,
    /// only a change of `ready` counts.
    pub lasts_ms: u64,
    /// The number of transactions received but not yet applied.
    pub queue: u64,
    /// The number of client transactions that failed, at or before commit, because another member
    /// changed the same rows.
    pub conflicts: u64,
    /// The share of time since the last poll in which flow control delayed commits, per mille.
    pub held_up: u64,
}

impl ClusterState {
    /// The generation in which the current group was formed. A member of an older group must leave
    /// it.
    pub fn group_of(&self) -> Generation {
        match self.phase {
            // A change of primary within a group skips this phase.
            Phase::Promoting { .. } => self.generation,
            _ => self.history.last().map_or(Generation(0), |h| Generation(h.timeline.0.into())),
        }
    }
}
