//! What routers and agents exchange about transaction replay, and the outcomes that they count.

use crate::{
    ClusterState, Generation,
    cluster_state::{Cause, Phase},
};
use serde::{Deserialize, Serialize};

/// A router's notice that it has transactions to replay, or that it has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// A random number that identifies the router.
    pub router: u64,
    /// Increases with each declaration of the router.
    pub serial: u64,
    /// The generation of the transactions' lost primary. `None`: the router has finished.
    pub lost: Option<Generation>,
}

/// A replayed transaction that the next primary must confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The generation of the lost primary.
    pub lost: Generation,
    /// The ID of a PostgreSQL transaction on that primary, if it is known.
    pub transaction: Option<u64>,
}

impl ClusterState {
    /// Whether the primary that is taking over is certain to have every acknowledged commit, and is
    /// the only member that accepts writes.
    pub fn keeps_all_commits(&self) -> bool {
        let has_standbys = self.topology().has_standbys();
        let cause = match (&self.phase, self.history.last()) {
            // The sync set is still that of the previous primary.
            (Phase::Promoting { cause, .. }, _) => cause,
            (Phase::Serving, Some(last)) if !has_standbys && last.generation == self.generation => {
                &last.cause
            }
            _ => return false,
        };
        let is_only_writer = has_standbys || !self.policy.write_anywhere;
        is_only_writer
            && match cause {
                Cause::Switchover => true,
                Cause::DatabaseCrashed
                | Cause::DatabaseHung
                | Cause::DiskFailed
                | Cause::MemberLost
                | Cause::LeaseExpired
                | Cause::DataLost => !has_standbys || self.sync.k > 0,
                // A manual failover may have been allowed to lose commits.
                Cause::Manual
                | Cause::Bootstrap
                | Cause::Recover
                | Cause::RestoredInPlace
                | Cause::Election
                | Cause::SiteFailover => false,
            }
    }
}

/// A value that a client got from a PostgreSQL sequence, on a primary that was then lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceValue {
    /// The generation of that primary.
    pub generation: Generation,
    /// The OID of the database.
    pub database: u32,
    /// The OID of the sequence, which must ascend and must not cycle.
    pub sequence: u32,
    /// The value.
    pub value: i64,
}

/// Why a client got an error for a transaction that a change of primary interrupted. A statement
/// outside a transaction block counts as a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplayFailure {
    /// Replay is off for the role or the session.
    Disabled,
    /// The transaction exceeded the memory limit of its session or of all sessions.
    TooLarge,
    /// The transaction has a statement that must not run twice.
    Excluded,
    /// A generated value that the client has seen could not be kept.
    GeneratedKey,
    /// The new primary gave another result than the client has seen.
    ResultDiffers,
    /// The replay did not end in time, or no server became available.
    Timeout,
    /// The server was lost again, or it was the same server on which the transaction had failed.
    LostAgain,
    /// The transaction may have been committed.
    OutcomeUnknown,
    /// The state of the session could not be restored.
    SessionState,
    /// A write depended on rows that the transaction had not locked.
    DependentWrite,
    /// The transaction may have lost its locks before its server failed.
    LocksLost,
    /// The new primary did not confirm that the replay came before all other work.
    NotConfirmed,
    /// A reason of a later release.
    #[serde(other)]
    Other,
}

impl ReplayFailure {
    /// All reasons, in the order of their declaration.
    pub const ALL: [Self; 13] = [
        Self::Disabled,
        Self::TooLarge,
        Self::Excluded,
        Self::GeneratedKey,
        Self::ResultDiffers,
        Self::Timeout,
        Self::LostAgain,
        Self::OutcomeUnknown,
        Self::SessionState,
        Self::DependentWrite,
        Self::LocksLost,
        Self::NotConfirmed,
        Self::Other,
    ];

    /// The name in JSON, in metrics and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::TooLarge => "too_large",
            Self::Excluded => "excluded",
            Self::GeneratedKey => "generated_key",
            Self::ResultDiffers => "result_differs",
            Self::Timeout => "timeout",
            Self::LostAgain => "lost_again",
            Self::OutcomeUnknown => "outcome_unknown",
            Self::SessionState => "session_state",
            Self::DependentWrite => "dependent_write",
            Self::LocksLost => "locks_lost",
            Self::NotConfirmed => "not_confirmed",
            Self::Other => "other",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SyncSet;

    #[test]
    fn only_a_switchover_or_a_synchronous_automatic_failover_keeps_all_commits() {
        for (cause, k, expected) in [
            (Cause::DatabaseCrashed, 1, true),
            (Cause::MemberLost, 0, false),
            (Cause::Switchover, 0, true),
            (Cause::Manual, 1, false),
            (Cause::RestoredInPlace, 1, false),
        ] {
            let phase = Phase::Promoting {
                from: None,
                cause: cause.clone(),
                fenced: Vec::new(),
                sync: SyncSet::default(),
                began_unix_ms: 0,
                served_until_unix_ms: 0,
                evidence: Vec::new(),
            };
            let sync = SyncSet { k, ..SyncSet::default() };
            let state = ClusterState { phase, sync, ..ClusterState::default() };
            assert_eq!(state.keeps_all_commits(), expected, "{cause:?} with k = {k}");
        }
    }
}
