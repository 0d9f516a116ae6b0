//! Proposals and linearizable reads from any member: finds the leader, and retries when that is
//! safe.

use crate::{
    api::CallKind,
    error::{ProposeError, TransportError},
    network,
    once::{self, RequestId},
    raft::{RaftConsensus, ReadCheck, Submitted, pause},
    types::Proposal,
    wire::{Barrier, BarrierAnswer, Propose, ProposeAnswer},
};
use sempre_model::{ClusterState, Command, NodeId};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// A proposal or a read waits for this many election timeouts, because a vote can be split.
const ELECTIONS: u32 = 3;
/// A short election timeout does not make a disk or a network faster.
const WAIT_MIN: Duration = Duration::from_secs(3);
/// The wait covers the longest election timeout, and ends before a REST request times out.
const WAIT_MAX: Duration = Duration::from_secs(75);

/// The delay between attempts. An election takes hundreds of ms, so a shorter one would not help.
const PAUSE: Duration = Duration::from_millis(25);

/// A remote leader that does not respond for this long, about the duration of an election, may have
/// been replaced. The proposal is resent to the current leader with the same ID.
const PROPOSE_TRY: Duration = Duration::from_millis(1_000);

/// A read is always safe to retry, so its attempts time out sooner.
const READ_TRY: Duration = Duration::from_millis(700);

fn no_leader(waited: Duration) -> ProposeError {
    ProposeError::NoLeader { waited_ms: waited.as_millis() as u64 }
}

/// The error for an unknown outcome, if `doubt` gives a reason.
fn open_outcome(doubt: Option<String>) -> Option<ProposeError> {
    doubt.map(|why| ProposeError::TimedOut { why })
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

impl RaftConsensus {
    /// The timeout of a proposal or a read.
    fn wait_limit(&self) -> Duration {
        let election = Duration::from_millis(self.record.borrow().policy.election_max_ms);
        election.saturating_mul(ELECTIONS).clamp(WAIT_MIN, WAIT_MAX)
    }

    /// Waits for a leader. `deadline` is `limit` after the start of the call.
    async fn await_leader(
        &self,
        deadline: Instant,
        limit: Duration,
    ) -> Result<NodeId, ProposeError> {
        loop {
            let current =
                self.running.current_before(deadline).await.ok_or_else(|| no_leader(limit))?;
            let mut metrics = current.raft.metrics();
            let known = timeout_at(
                deadline,
                metrics.wait_for(|m| m.current_leader.is_some() || m.running_state.is_err()),
            )
            .await;
            let fault = match known {
                Ok(Ok(metrics)) => match (&metrics.running_state, metrics.current_leader) {
                    (Err(error), _) => error.to_string(),
                    (Ok(()), Some(leader)) => return Ok(leader),
                    (Ok(()), None) => return Err(no_leader(limit)),
                },
                Ok(Err(_)) => "Raft was shut down".into(),
                Err(_) => return Err(no_leader(limit)),
            };
            if !self.running.replaced(&current) {
                return Err(ProposeError::Fault { what: fault });
            }
        }
    }

    pub(crate) async fn propose_anywhere(
        &self,
        command: Command,
    ) -> Result<Arc<ClusterState>, ProposeError> {
        // The level never falls, so a stale copy of the state errs on the safe side.
        crate::Consensus::record(self).borrow().check_feature_level(&command.change)?;
        let limit = self.wait_limit();
        let deadline = Instant::now() + limit;
        let id: RequestId = once::draw();
        // Set when an earlier copy may still be applied, with the reason.
        let mut doubt = None;
        loop {
            let leader = match self.await_leader(deadline, limit).await {
                Ok(leader) => leader,
                Err(error) => return Err(open_outcome(doubt).unwrap_or(error)),
            };
            let submitted = match leader == self.node {
                true => self.submit(Proposal::new(id, command.clone()), deadline).await,
                false => self.forward(leader, id, command.clone(), deadline).await,
            };
            match submitted {
                Submitted::Applied(record) => return Ok(record),
                Submitted::Rejected(why) => return Err(why.into()),
                Submitted::Fault(what) => {
                    return Err(open_outcome(doubt).unwrap_or(ProposeError::Fault { what }));
                }
                // Ask the next leader. If the earlier copy was accepted, this one gets its outcome.
                Submitted::Unknown(why) => doubt = Some(why),
                Submitted::NotLeader => {}
            }
            if left(deadline).is_zero() {
                return Err(open_outcome(doubt).unwrap_or_else(|| no_leader(limit)));
            }
            pause(PAUSE, deadline).await;
        }
    }

    /// Forwards a command to a remote leader.
    async fn forward(
        &self,
        leader: NodeId,
        id: RequestId,
        command: Command,
        deadline: Instant,
    ) -> Submitted {
        let timeout = left(deadline).min(PROPOSE_TRY);
        let deadline = Instant::now() + timeout;
        let call = Propose { id, command, within_ms: timeout.as_millis() as u64 };
        let answer =
            network::call(&*self.transport, (self.node, leader), CallKind::Propose, call, timeout);
        match timeout_at(deadline, answer).await {
            Ok(Ok(ProposeAnswer::Applied(record))) => Submitted::Applied(Arc::from(record)),
            Ok(Ok(ProposeAnswer::Rejected(why))) => Submitted::Rejected(why),
            Ok(Ok(ProposeAnswer::NotLeader)) | Ok(Err(TransportError::Unreachable { .. })) => {
                Submitted::NotLeader
            }
            Ok(Ok(ProposeAnswer::Unknown(why))) => Submitted::Unknown(why),
            Ok(Err(error)) => Submitted::Unknown(error.to_string()),
            Err(_) => Submitted::Unknown(format!("node {leader} did not answer in time")),
        }
    }

    pub(crate) async fn read_anywhere(&self) -> Result<Arc<ClusterState>, ProposeError> {
        let limit = self.wait_limit();
        let deadline = Instant::now() + limit;
        loop {
            let leader = self.await_leader(deadline, limit).await?;
            let until = deadline.min(Instant::now() + READ_TRY);
            let checked = match leader == self.node {
                true => self.confirm_leadership(until).await,
                false => self.ask_leader(leader, until).await,
            };
            match checked {
                ReadCheck::ReadAt(index) => {
                    let mut applied = self.applied.clone();
                    match timeout_at(deadline, applied.wait_for(|at| *at >= index)).await {
                        Ok(Ok(_)) => return Ok(self.record.borrow().clone()),
                        Ok(Err(_)) => {
                            return Err(ProposeError::Fault { what: "Raft was shut down".into() });
                        }
                        Err(_) => {
                            let why = format!("this member has not applied entry {index} yet");
                            return Err(ProposeError::TimedOut { why });
                        }
                    }
                }
                ReadCheck::Fault(what) => return Err(ProposeError::Fault { what }),
                ReadCheck::Unconfirmed => {}
            }
            if left(deadline).is_zero() {
                return Err(no_leader(limit));
            }
            pause(PAUSE, deadline).await;
        }
    }

    async fn ask_leader(&self, leader: NodeId, until: Instant) -> ReadCheck {
        let timeout = left(until);
        let call = Barrier { within_ms: timeout.as_millis() as u64 };
        let answer = network::call(
            &*self.transport,
            (self.node, leader),
            CallKind::ReadBarrier,
            call,
            timeout,
        );
        match timeout_at(until, answer).await {
            Ok(Ok(BarrierAnswer::ReadAt(index))) => ReadCheck::ReadAt(index),
            _ => ReadCheck::Unconfirmed,
        }
    }
}
