//! The messages with which agents establish that a machine is the member that it claims to be.

use crate::{ClusterState, Member, MemberId, NodeId};
use serde::{Deserialize, Serialize};

/// The description of itself that an agent sends with every peer call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Its Raft node ID.
    pub node: NodeId,
    /// A random number that identifies the process.
    pub run: u64,
    /// The version of its cluster state.
    pub version: u64,
    /// [`Member::peer_addresses`] of the member in that state.
    pub addresses: String,
    /// The number of the tie-breaker's pairing in that state.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub pairing: u64,
    /// The member is the only voter that it knows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_only_voter: bool,
}

impl Claim {
    /// The claim of an agent whose cluster state is `record`.
    pub fn new(record: &ClusterState, name: &MemberId, node: NodeId, run: u64) -> Self {
        let addresses = record.member(name).map(Member::peer_addresses).unwrap_or_default();
        Self {
            node,
            run,
            version: record.version,
            addresses,
            pairing: record.tie_breaker.number,
            is_only_voter: false,
        }
    }
}

/// An agent's question whether it is the member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inquiry {
    /// The agent.
    pub claim: Claim,
    /// The member, as the agent's config file describes it.
    pub member: Member,
    /// The config file has none of the addresses in the agent's cluster state.
    pub moves: bool,
    /// The database was running when the agent started.
    pub runs_database: bool,
    /// The agent was refused and stops. The receiver reports that.
    pub leaves: bool,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The agent is the member, or may move it.
    Current,
    /// The receiver does not know the member.
    Unknown,
    /// The agent is not accepted yet, for this reason.
    Wait(String),
    /// The member was removed. Another machine may have its name now.
    Removed,
    /// The member is another machine, at these addresses.
    Duplicate(String),
}
