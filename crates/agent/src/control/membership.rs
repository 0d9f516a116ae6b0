//! The membership reconciler. On the Raft leader, it adds and removes voters to match the members
//! in the cluster state. It makes one change at a time, so that old and new majorities overlap.

use crate::state::State;
use sempre_consensus::Consensus;
use sempre_decide::{Millis, agent::VoterChange};
use sempre_model::NodeId;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The interval between checks, ms.
const INTERVAL_MS: u64 = 500;
/// The time that a new member gets to catch up with the Raft log before the change is retried.
const CATCH_UP: Duration = Duration::from_secs(10);

/// Makes the Raft voters match the cluster state.
#[derive(Default)]
pub struct MembershipReconciler {
    last: Millis,
    in_progress: Arc<AtomicBool>,
}

impl MembershipReconciler {
    /// Starts the next change, if one is needed and safe.
    pub fn check(&mut self, state: &State, consensus: &Arc<dyn Consensus>, now: Millis) {
        if now < self.last + INTERVAL_MS || self.in_progress.load(Ordering::Acquire) {
            return;
        }
        self.last = now;
        let Some(next) = state.next_voter_change(now) else { return };
        let consensus = consensus.clone();
        let voters = state.standing.voters.clone();
        let in_progress = self.in_progress.clone();
        in_progress.store(true, Ordering::Release);
        tokio::spawn(async move {
            if let Err(error) = change(&*consensus, next, voters).await {
                tracing::warn!(?next, %error, "could not change the Raft voters; retrying");
            }
            in_progress.store(false, Ordering::Release);
        });
    }
}

/// Whether the tie-breaker has changed the voters since a change was chosen, or is changing them.
fn is_outdated(consensus: &dyn Consensus, voters: &BTreeSet<NodeId>) -> bool {
    let status = consensus.standing().borrow().clone();
    status.leader.is_none() || status.voters != *voters
}

async fn change(
    consensus: &dyn Consensus,
    next: VoterChange,
    mut voters: BTreeSet<NodeId>,
) -> Result<(), sempre_consensus::MembershipError> {
    match next {
        _ if is_outdated(consensus, &voters) => Ok(()),
        VoterChange::Add { node, known } => {
            if !known {
                consensus.add_learner(node).await?;
            }
            consensus.wait_caught_up(node, CATCH_UP).await?;
            if is_outdated(consensus, &voters) {
                return Ok(());
            }
            voters.insert(node);
            consensus.set_voters(voters).await
        }
        VoterChange::Drop(node) => {
            voters.remove(&node);
            consensus.set_voters(voters).await
        }
        VoterChange::Learn(node) => consensus.add_learner(node).await,
        VoterChange::Forget(node) => consensus.remove_learner(node).await,
        VoterChange::Complete => consensus.set_voters(voters).await,
    }
}
