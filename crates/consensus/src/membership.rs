//! Changes of the Raft voters and learners.

use crate::{error::MembershipError, raft::RaftConsensus, types::Types};
use openraft::{
    EmptyNode,
    error::{ChangeMembershipError, ClientWriteError, RaftError},
    raft::ClientWriteResponse,
};
use sempre_model::NodeId;
use std::{future::Future, time::Duration};
use tokio::time::{Instant, timeout, timeout_at};

/// A change needs two round trips to a majority. If it takes longer, there is no majority.
const CHANGE_WITHIN: Duration = Duration::from_secs(10);

type Changed =
    Result<ClientWriteResponse<Types>, RaftError<NodeId, ClientWriteError<NodeId, EmptyNode>>>;

/// Awaits a change of the membership for a limited time.
pub(crate) async fn change(
    what: &'static str,
    changing: impl Future<Output = Changed>,
) -> Result<(), MembershipError> {
    let Ok(changed) = timeout(CHANGE_WITHIN, changing).await else {
        let waited_ms = CHANGE_WITHIN.as_millis() as u64;
        return Err(MembershipError::TimedOut { waited_ms, what: what.into() });
    };
    match changed {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(MembershipError::NotLeader { leader: forward.leader_id })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(match error {
                ChangeMembershipError::InProgress(_) => MembershipError::InProgress,
                ChangeMembershipError::EmptyMembership(_) => MembershipError::NoVoters,
                ChangeMembershipError::LearnerNotFound(missing) => {
                    MembershipError::UnknownNode { node: missing.node_id }
                }
            })
        }
        Err(RaftError::Fatal(error)) => Err(MembershipError::Fault { what: error.to_string() }),
    }
}

impl RaftConsensus {
    pub(crate) async fn wait_replicated(
        &self,
        node: NodeId,
        within: Duration,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + within;
        let timed_out =
            |what| MembershipError::TimedOut { waited_ms: within.as_millis() as u64, what };
        let current = self.running.current_before(deadline).await;
        let mut metrics =
            current.ok_or_else(|| timed_out("Raft to restart".into()))?.raft.metrics();
        let target = metrics.borrow().last_log_index;
        let over = metrics.wait_for(|m| {
            m.running_state.is_err()
                || match &m.replication {
                    None => true,
                    Some(replication) => match replication.get(&node) {
                        None => node == self.node,
                        Some(matched) => matched.map(|id| id.index) >= target,
                    },
                }
        });
        match timeout_at(deadline, over).await {
            Ok(Ok(metrics)) => match (&metrics.running_state, &metrics.replication) {
                (Err(error), _) => Err(MembershipError::Fault { what: error.to_string() }),
                (Ok(()), None) => {
                    Err(MembershipError::NotLeader { leader: metrics.current_leader })
                }
                (Ok(()), Some(_)) => Ok(()),
            },
            Ok(Err(_)) => Err(MembershipError::Fault { what: "Raft was shut down".into() }),
            Err(_) => {
                Err(timed_out(format!("node {node} to receive entry {}", target.unwrap_or(0))))
            }
        }
    }
}
