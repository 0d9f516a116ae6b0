//! The status of a member's Raft node.

use crate::NodeId;
use std::collections::BTreeSet;

/// The Raft status of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The leader that this node knows. A partitioned node keeps reporting the old leader, so call
    /// `Consensus::read_barrier` before relying on it.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// The voters. During a membership change, the union of the old and the new set.
    pub voters: BTreeSet<NodeId>,
    /// The nodes that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// A change of voters is incomplete. Calling `set_voters` again completes it.
    pub changing: bool,
    /// The newest entry in this node's log.
    pub last_log_index: u64,
    /// The newest entry that this node has applied.
    pub applied_index: u64,
    /// The error that stopped consensus on this node. The store must be reopened.
    pub fault: Option<String>,
}
