//! The verifier: confirms a primary before a client is admitted to it, and answers other queries
//! about members.

use crate::{AccessReport, Login};
use sempre_model::{
    Generation, MemberId,
    replay::{Claim, Declaration, SequenceValue},
};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::watch;

/// Queries a member's agent.
#[async_trait::async_trait]
pub trait Verifier: Send + Sync {
    /// Whether the member currently holds the lease of this generation and its database accepts
    /// clients. No response means no, unless [`crate::Table::held`] is set. The router applies
    /// [`crate::VERIFY_TIMEOUT`].
    ///
    /// The router connects to the database first and verifies afterwards. The connection therefore
    /// leads to a process that belonged to the lease-holding primary at the time of the response.
    /// If the lease ends later, the guard kills that process and thereby the connection.
    ///
    /// A new primary answers when its [barrier](crate::replay::Barrier) opens.
    async fn verify(&self, member: &MemberId, generation: Generation) -> bool;

    /// Like [`Verifier::verify`] for a replay, which neither waits at the barrier nor opens it.
    async fn verify_replay(&self, member: &MemberId, generation: Generation) -> bool {
        self.verify(member, generation).await
    }

    /// Sends a declaration to every member.
    async fn declare(&self, _declaration: &Declaration) {}

    /// Whether `member` confirms that a replay on it has come before all other work.
    async fn confirm(&self, _member: &MemberId, _claim: &Claim) -> bool {
        false
    }

    /// Whether `member`, the current primary, has committed a MariaDB or MySQL transaction whose
    /// COMMIT was not answered. `None` if unknown.
    async fn has_committed(&self, _member: &MemberId, _lost: &LostCommit) -> Option<bool> {
        None
    }

    /// Whether this PostgreSQL backend on `member` is waiting for the synchronous standbys. `None`
    /// if unknown. The router applies [`WAITING_TIMEOUT`].
    async fn waits_for_standbys(&self, _member: &MemberId, _process: u32) -> Option<bool> {
        None
    }

    /// Whether `member`, the next primary, is certain never to issue this value or a lower one.
    async fn is_reserved(&self, _member: &MemberId, _value: &SequenceValue) -> bool {
        false
    }

    /// The access rules of `member`'s PostgreSQL server for this login, or for all logins.
    async fn access(&self, _member: &MemberId, _login: Option<&Login>) -> AccessReport {
        Ok(None)
    }

    /// Receives the router's warm-up status; see [`crate::Router::warmed`].
    fn warmed(&self, _: watch::Receiver<Option<MemberId>>) {}
}

/// A transaction whose COMMIT was not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostCommit {
    /// The commit marker in the binary log; see `sempre_wire::my::trace`.
    pub trace: u128,
    /// The generation of the primary that received the COMMIT.
    pub generation: Generation,
    /// Milliseconds since the COMMIT was sent.
    pub age_ms: u64,
}

/// Timeout for a commit status lookup, for which the primary reads its latest binary log.
pub const COMMITTED_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a cancel request waits for [`Verifier::waits_for_standbys`], and a replay for
/// [`Verifier::is_reserved`].
pub const WAITING_TIMEOUT: Duration = Duration::from_secs(2);

impl LostCommit {
    /// See [`LostCommit::age_ms`].
    pub fn age(&self) -> Duration {
        Duration::from_millis(self.age_ms)
    }
}
