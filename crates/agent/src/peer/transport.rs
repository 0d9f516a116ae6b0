//! The transport of consensus over the peer network.

use super::{RAFT, level::LevelCheck};
use async_trait::async_trait;
use sempre_consensus::{CallKind, Transport, TransportError};
use sempre_model::{ClusterState, MemberId, NodeId};
use sempre_net::{CallError, Peers, RpcError};
use std::{
    collections::BTreeMap,
    sync::{Arc, RwLock},
    time::Duration,
};

/// Sends Raft calls to other members over any working network path.
pub struct PeerTransport {
    peers: Arc<Peers>,
    pub levels: Arc<LevelCheck>,
    nodes: RwLock<BTreeMap<NodeId, MemberId>>,
}

impl PeerTransport {
    pub fn new(peers: Arc<Peers>) -> Self {
        Self { levels: LevelCheck::new(peers.clone()), peers, nodes: RwLock::default() }
    }

    /// Updates the map from Raft node IDs to members. Called whenever the members change.
    pub fn set_nodes(&self, record: &ClusterState) {
        let nodes = record.members.values().map(|m| (m.node, m.name.clone())).collect();
        *self.nodes.write().unwrap_or_else(|e| e.into_inner()) = nodes;
    }
}

#[async_trait]
impl Transport for PeerTransport {
    async fn call(
        &self,
        to: NodeId,
        kind: CallKind,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let name = self.nodes.read().unwrap_or_else(|e| e.into_inner()).get(&to).cloned();
        let Some(name) = name else {
            return Err(TransportError::Unreachable {
                to,
                why: "no member has this Raft node ID".into(),
            });
        };
        let checked = self.levels.check(&name, timeout).await;
        checked.map_err(|error| TransportError::Unreachable { to, why: error.to_string() })?;
        let called = self.peers.call(&name, &format!("{RAFT}{kind}"), body.into(), timeout).await;
        called.map(Into::into).map_err(|error| transport_error(to, &error))
    }
}

/// Converts a call error. Consensus must know whether the call may have arrived, because a proposal
/// may then have been accepted.
fn transport_error(to: NodeId, error: &CallError) -> TransportError {
    let why = error.to_string();
    let arrived = match error {
        CallError::UnknownMember(_) | CallError::UnknownPath { .. } => false,
        CallError::Unreachable { sent, .. } => *sent,
        CallError::Answered { error, .. } => match error {
            // Rejected before the peer's Raft node saw the call.
            RpcError::Busy(_)
            | RpcError::Refused(_)
            | RpcError::Coded { .. }
            | RpcError::UnknownMethod(_)
            | RpcError::BadRequest(_) => false,
            // `TooLarge` may refer to the answer.
            RpcError::TooLarge(_) | RpcError::Failed(_) => true,
        },
    };
    match arrived {
        true => TransportError::Failed { to, why },
        false => TransportError::Unreachable { to, why },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transport_error_says_whether_the_call_may_have_arrived() {
        let to = MemberId::new("b").unwrap();
        let unreachable = |sent| CallError::Unreachable { to: to.clone(), tried: vec![], sent };
        let answered = |error| CallError::Answered { to: to.clone(), error };
        for (error, arrived) in [
            (unreachable(false), false),
            (unreachable(true), true),
            (CallError::UnknownMember(to.clone()), false),
            (answered(RpcError::Busy("starting".into())), false),
            (answered(RpcError::BadRequest("for another node".into())), false),
            (answered(RpcError::Failed("it broke".into())), true),
        ] {
            let converted = transport_error(7, &error);
            assert_eq!(matches!(converted, TransportError::Failed { .. }), arrived, "{error}");
            assert_eq!(
                matches!(converted, TransportError::Unreachable { .. }),
                !arrived,
                "{error}"
            );
        }
    }
}
