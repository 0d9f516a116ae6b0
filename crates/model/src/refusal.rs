//! Errors for commands that the cluster state rejects.

use crate::{MemberId, policy::PolicyError};
use serde::{Deserialize, Serialize};

/// The reason why a command had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejected {
    /// The cluster state changed after the command was prepared.
    #[error("the cluster state has changed: {0}")]
    Stale(String),
    /// The command is not allowed in the current state.
    #[error("{why}")]
    Refused {
        /// The kind of refusal.
        kind: Refusal,
        /// The message.
        why: String,
    },
    /// The policy is not valid.
    #[error(transparent)]
    Policy(#[from] PolicyError),
}

/// The machine-readable kind of a refusal. The API maps each kind to its own error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// Any reason not listed here.
    NotNow,
    /// The member does not exist.
    UnknownMember,
    /// The member is a witness, or has the tag `never_primary`.
    NotEligible,
    /// The target is the primary.
    AlreadyPrimary,
    /// The operation is not allowed on the primary.
    IsPrimary,
    /// There is no switchover or restart to cancel.
    NothingToCancel,
    /// A restart is already scheduled.
    AlreadyScheduled,
    /// The cluster already has [`crate::cluster_state::TOKENS_MAX`] join tokens.
    TooManyTokens,
    /// The join token was never issued, or has expired.
    TokenUnknown,
    /// The join token was already used.
    TokenUsed,
    /// A member with this name exists.
    MemberExists,
}

pub(crate) fn stale(what: impl Into<String>) -> Rejected {
    Rejected::Stale(what.into())
}

pub(crate) fn refused(what: impl Into<String>) -> Rejected {
    refused_as(Refusal::NotNow, what)
}

pub(crate) fn refused_as(kind: Refusal, why: impl Into<String>) -> Rejected {
    Rejected::Refused { kind, why: why.into() }
}

pub(crate) fn not_eligible(member: &MemberId) -> Rejected {
    refused_as(Refusal::NotEligible, format!("{member} cannot become primary"))
}
