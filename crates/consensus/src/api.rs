//! The interface between the agent and consensus.

use crate::error::{
    FormError, MembershipError, ProposeError, ServeError, StoreError, TransportError,
};
use async_trait::async_trait;
pub use sempre_model::raft::RaftStatus;
use sempre_model::{ClusterState, Command, Generation, NodeId, tie_breaker::LogTail};
use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The kind of a call between members. The names are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum CallKind {
    /// Raft: log entries or a heartbeat.
    AppendEntries,
    /// Raft: a candidate requests a vote.
    Vote,
    /// Raft: the whole cluster state, for a member that is far behind.
    InstallSnapshot,
    /// A follower forwards a command to the leader.
    Propose,
    /// A follower asks the leader which index it must apply before it reads.
    ReadBarrier,
}

impl CallKind {
    /// Every kind.
    pub const ALL: [CallKind; 5] = [
        CallKind::AppendEntries,
        CallKind::Vote,
        CallKind::InstallSnapshot,
        CallKind::Propose,
        CallKind::ReadBarrier,
    ];

    /// The stable name, which is safe in a URL path.
    pub fn as_str(self) -> &'static str {
        match self {
            CallKind::AppendEntries => "append_entries",
            CallKind::Vote => "vote",
            CallKind::InstallSnapshot => "install_snapshot",
            CallKind::Propose => "propose",
            CallKind::ReadBarrier => "read_barrier",
        }
    }
}

impl fmt::Display for CallKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for CallKind {
    type Err = ServeError;
    fn from_str(name: &str) -> Result<Self, ServeError> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.as_str() == name)
            .ok_or_else(|| ServeError::UnknownCall(name.chars().take(40).collect()))
    }
}

/// The network between members. The agent implements it over the peer connections.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Delivers `body` to [`Consensus::serve`] on node `to` and returns the response within
    /// `timeout`.
    ///
    /// The error must state correctly whether the call may have arrived: see [`TransportError`]. A
    /// [`ServeError`] of the peer becomes [`TransportError::Failed`].
    async fn call(
        &self,
        to: NodeId,
        kind: CallKind,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError>;
}

/// Access to the replicated cluster state.
#[async_trait]
pub trait Consensus: Send + Sync {
    /// The ID of this node.
    fn node(&self) -> NodeId;

    /// The applied cluster state. Reading it never blocks, not even during an election.
    fn record(&self) -> watch::Receiver<Arc<ClusterState>>;

    /// The Raft status of this node.
    fn standing(&self) -> watch::Receiver<RaftStatus>;

    /// Applies a command and returns the state directly after it.
    ///
    /// A follower forwards the command to the leader, and its own [`Consensus::record`] follows
    /// shortly after. The call waits for a leader and for the outcome for three times
    /// `election_max_ms` in total, but for 3 to 75 s. While the outcome is unknown, the command is
    /// resent to the current leader. It is applied only once.
    async fn propose(&self, command: Command) -> Result<Arc<ClusterState>, ProposeError>;

    /// A state that includes every change that was acknowledged before this call.
    async fn read_barrier(&self) -> Result<Arc<ClusterState>, ProposeError>;

    /// Creates a new cluster that consists of this node. Used by the first member.
    async fn form(&self) -> Result<(), FormError>;

    /// Starts replicating the log to `node` as a non-voter. Leader only.
    async fn add_learner(&self, node: NodeId) -> Result<(), MembershipError>;

    /// Waits until `node` has the log as it was at the time of the call. Leader only.
    async fn wait_caught_up(&self, node: NodeId, within: Duration) -> Result<(), MembershipError>;

    /// Replaces the voters. Each new voter must already be a voter or a learner, and a voter that
    /// is left out is removed. Leader only. If the change fails partway, call it again.
    async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError>;

    /// Removes a learner. Leader only.
    async fn remove_learner(&self, node: NodeId) -> Result<(), MembershipError>;

    /// Sends no heartbeats until another node leads, or for at most `within`, so that another voter
    /// is elected. The call must not be cancelled.
    async fn resign(&self, within: Duration);

    /// The end of this node's log, if it can be read.
    async fn log_tail(&self) -> Option<LogTail>;

    /// Makes this node the only voter without a majority, and commits its whole log and `command`.
    /// The other nodes become learners. Returns false if the log no longer ends with `tail`.
    ///
    /// This is safe only for the winner of all the claims that `tail` requires.
    async fn continue_alone(&self, tail: &LogTail, command: Command) -> bool;

    /// Handles a call from another member's [`Transport`].
    async fn serve(&self, kind: CallKind, body: &[u8]) -> Result<Vec<u8>, ServeError>;

    /// The highest generation ever promised.
    fn promised(&self) -> Generation;

    /// Durably promises to grant no lease to an older generation. A promise that is lower than the
    /// current one has no effect.
    async fn promise(&self, generation: Generation) -> Result<(), StoreError>;

    /// The longest lease that this member may have granted, ms. 0 if none is stored.
    fn longest_grant_ms(&self) -> u64;

    /// Durably stores the longest lease that this member grants from now on, ms. The value may be
    /// lowered, because the caller knows which grants are outstanding.
    async fn set_longest_grant_ms(&self, longest_ms: u64) -> Result<(), StoreError>;

    /// Stops consensus and closes the files, which can be reopened afterwards.
    async fn shutdown(&self);
}
