//! The cluster feature level, which protects rolling upgrades.
//!
//! A release that adds a Raft command, a policy key or a stored field that an older release cannot
//! read adds a feature level. The cluster's level rises only after every member has prepared for
//! the next one, and [`Change::feature_level`] keeps newer commands out of the log until then.
//!
//! This release acts only on a cluster state of [`FeatureLevel::OLDEST`] or higher. It raises a lower
//! level before any other change, and refuses the members that cannot follow. The lower levels remain
//! for the replay of Raft logs, which must give the same state in every release.
//!
//! | level | release |
//! |---|---|
//! | 1 | 0.1.0 |
//! | 2 | 0.2.0 |
//! | 3 | 0.3.0 |
//! | 4 | 0.4.0 |

use crate::{
    ClusterState,
    command::{Change, Rejected},
    refusal::{refused, stale},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A set of commands and stored formats. Each level includes the levels below it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(transparent)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The lowest level at which this binary acts. Every peer must support it.
    pub const OLDEST: Self = Self(4);
    /// The highest level that this binary supports.
    pub const SUPPORTED: Self = Self(4);
    /// The level of a stored format or a message that names none.
    pub const FIRST: Self = Self(1);

    // The levels from which a command has had another effect. Only a replay reads them.
    pub(crate) const VERIFIED_COPIES: Self = Self(3);
    pub(crate) const BACKUP_SAFEGUARDS: Self = Self(3);
    pub(crate) const OPERATIONS: Self = Self(3);
    pub(crate) const PAIRED_OPERATIONS: Self = Self(3);
    pub(crate) const NDB: Self = Self(3);
    pub(crate) const FAILED_REINIT: Self = Self(4);
    pub(crate) const REDUCED_PROTECTION: Self = Self(4);
    pub(crate) const MACHINES: Self = Self(4);

    pub(crate) fn is_first(&self) -> bool {
        *self == Self::FIRST
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The feature levels that a member reports in its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Features {
    /// The highest level that its binary supports.
    pub supported: FeatureLevel,
    /// The level that its member directory is marked with. An older binary refuses the directory.
    pub prepared: FeatureLevel,
}

impl Change {
    /// The level that the cluster must have before this change is proposed.
    ///
    /// A new command, or a new field of one, gets an arm with its level here.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Change::RaiseFeatureLevel { .. } => FeatureLevel::FIRST,
            Change::SetPolicy { policy, .. } => policy.feature_level().max(FeatureLevel::OLDEST),
            Change::Together(changes) => {
                changes.iter().map(Change::feature_level).fold(FeatureLevel::OLDEST, Ord::max)
            }
            _ => FeatureLevel::OLDEST,
        }
    }
}

impl ClusterState {
    /// The change that must precede all others in a cluster below [`FeatureLevel::OLDEST`].
    ///
    /// It waits for no member, because one may be lost. A member that returns with an older binary is
    /// refused.
    pub fn raise_to_oldest_level(&self) -> Option<Change> {
        let level = FeatureLevel::OLDEST;
        (self.usable_level() < level)
            .then_some(Change::RaiseFeatureLevel { level, expect_version: self.version })
    }

    /// The level for proposals. A member without a cluster state is creating a cluster, or has joined.
    fn usable_level(&self) -> FeatureLevel {
        if self.cluster.is_some() { self.feature_level } else { FeatureLevel::OLDEST }
    }

    /// Refuses a change that needs a higher level than the cluster has.
    pub fn check_feature_level(&self, change: &Change) -> Result<(), Rejected> {
        let (needed, level) = (change.feature_level(), self.usable_level());
        if needed <= level {
            return Ok(());
        }
        Err(refused(format!(
            "the change needs feature level {needed}, and the cluster has level {level}"
        )))
    }

    pub(crate) fn raise_feature_level(
        &mut self,
        level: FeatureLevel,
        expect_version: u64,
    ) -> Result<String, Rejected> {
        if expect_version != self.version || level <= self.feature_level {
            return Err(stale("the cluster state changed after the members were checked"));
        }
        self.feature_level = level;
        Ok(format!("feature level {level}: every member supports it"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, cluster_state::Cluster};
    use serde_json::json;

    #[test]
    fn state_below_the_oldest_level_accepts_only_the_raise() {
        let cluster = json!({
            "name": "main", "id": "1", "ca_certificate": "", "ca_key": "",
            "secrets": {"admin": "", "replication": "", "rest": ""},
        });
        let cluster = Some(Cluster::deserialize(cluster).unwrap());
        let changes = [Change::SetPaused(true), Change::Together(vec![Change::SetPaused(true)])];
        for level in 1..FeatureLevel::OLDEST.0 {
            let (cluster, feature_level) = (cluster.clone(), FeatureLevel(level));
            let mut state = ClusterState { cluster, feature_level, ..ClusterState::default() };
            assert!(changes.iter().all(|change| state.check_feature_level(change).is_err()));

            let raise = Command { at_unix_ms: 0, change: state.raise_to_oldest_level().unwrap() };
            assert_eq!(state.check_feature_level(&raise.change), Ok(()));
            state.apply(&raise).unwrap();
            assert!(state.apply(&raise).is_err(), "a second member has proposed it too");
            assert!(changes.iter().all(|change| state.check_feature_level(change).is_ok()));
            assert_eq!(state.raise_to_oldest_level(), None);
        }
    }

    #[test]
    fn member_without_a_cluster_state_raises_no_level() {
        assert_eq!(ClusterState::default().raise_to_oldest_level(), None);
    }
}
