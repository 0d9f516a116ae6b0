//! The heartbeat messages, which members exchange on every network path.

use sempre_model::{Generation, NodeId, Observation};
use serde::{Deserialize, Serialize};

/// The name of the peer call that carries a heartbeat.
pub const HEARTBEAT: &str = "hello";

/// A request to one voter to renew the primary's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The holder's ID for this renewal, which the grant returns.
    pub id: u64,
    /// The generation of the lease.
    pub generation: Generation,
    /// The lease term, counted from the time of sending, ms.
    pub ttl_ms: u64,
}

/// A heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The index of the network path on which the heartbeat was sent.
    pub path: usize,
    /// The sender's observation. Usually only the best path carries it, and the others test
    /// liveness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observation: Option<Box<Observation>>,
    /// The heartbeat was sent early because the sender's state changed.
    #[serde(default, rename = "news")]
    pub state_changed: bool,
    /// The primary's request to renew its lease.
    pub renewal: Option<Renewal>,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The ID of the granted renewal.
    pub granted: Option<u64>,
    /// The generation that the voter has promised. It tells a stale primary why it was refused.
    pub promised: Generation,
    /// The voter's Raft node ID. Older releases do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}
