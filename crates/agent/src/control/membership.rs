//! The membership reconciler. On the Raft leader, it adds and removes voters to match the members
//! in the cluster state. It makes one change at a time, so that old and new majorities overlap.

use crate::state::State;
use sempre_consensus::Consensus;
use sempre_decide::{Millis, tie_breaker::pairing};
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

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Add { node: NodeId, known: bool },
    Learn(NodeId),
    Drop(NodeId),
    Forget(NodeId),
    Complete,
}

impl MembershipReconciler {
    /// Starts the next change, if one is needed and safe.
    pub fn check(&mut self, state: &State, consensus: &Arc<dyn Consensus>, now: Millis) {
        if now < self.last + INTERVAL_MS || self.in_progress.load(Ordering::Acquire) {
            return;
        }
        self.last = now;
        let Some(next) = next(state, now) else { return };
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

fn next(state: &State, now: Millis) -> Option<Next> {
    let standing = &state.standing;
    if standing.changing {
        return Some(Next::Complete);
    }
    let wanted: BTreeSet<NodeId> = state.record.members.values().map(|m| m.node).collect();
    if let Some(node) = standing.learners.difference(&wanted).next() {
        return Some(Next::Forget(*node));
    }
    // A member that joined and never started must not hold up later ones.
    let is_heard = |node| {
        state
            .record
            .members
            .iter()
            .any(|(name, it)| it.node == node && state.heard.contains_key(name))
    };
    let voters = state.voters();
    let view = state.view(now, &voters);
    let may_vote = |node| pairing::may_add_voter(&view, standing.voters.len(), node);
    let add = wanted
        .difference(&standing.voters)
        .filter(|node| !standing.learners.contains(node) || may_vote(**node))
        .min_by_key(|node| standing.learners.contains(node) && !is_heard(**node));
    let drop = standing.voters.difference(&wanted).find(|n| **n != state.node());

    if add.is_none() && drop.is_none() {
        return None;
    }
    // The primary counts grants among the voters that it knows. It must know the last change before
    // the next one starts, or its majority might not overlap with the leader's. A replica set has
    // no lease.
    if let Some(primary) =
        state.record.primary.as_ref().filter(|_| state.record.topology().has_lease())
    {
        let heard = state.heard.get(primary)?;
        let fresh = now.saturating_sub(heard.at) < state.record.policy.detect_ms;
        if !fresh || heard.observation.voters != standing.voters {
            return None;
        }
    }
    // Removals go first, because a dead voter makes a majority harder to reach.
    drop.map(|node| Next::Drop(*node)).or_else(|| {
        add.map(|node| match may_vote(*node) {
            true => Next::Add { node: *node, known: standing.learners.contains(node) },
            false => Next::Learn(*node),
        })
    })
}

/// Whether the tie-breaker has changed the voters since a change was chosen, or is changing them.
fn is_outdated(consensus: &dyn Consensus, voters: &BTreeSet<NodeId>) -> bool {
    let status = consensus.standing().borrow().clone();
    status.leader.is_none() || status.voters != *voters
}

async fn change(
    consensus: &dyn Consensus,
    next: Next,
    mut voters: BTreeSet<NodeId>,
) -> Result<(), sempre_consensus::MembershipError> {
    match next {
        _ if is_outdated(consensus, &voters) => Ok(()),
        Next::Add { node, known } => {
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
        Next::Drop(node) => {
            voters.remove(&node);
            consensus.set_voters(voters).await
        }
        Next::Learn(node) => consensus.add_learner(node).await,
        Next::Forget(node) => consensus.remove_learner(node).await,
        Next::Complete => consensus.set_voters(voters).await,
    }
}
