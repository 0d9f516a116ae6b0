//! Chooses the changes that make the Raft voters match the members in the cluster state.

use super::State;
use crate::{Millis, tie_breaker::pairing};
use sempre_model::NodeId;
use std::collections::BTreeSet;

/// The time for which a member that is about to be removed is kept out of the voters, ms.
pub const RETIREMENT_MS: u64 = 20_000;

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Make a node a voter once it has caught up.
    Add {
        /// The node.
        node: NodeId,
        /// The node is already a learner.
        known: bool,
    },
    /// Send the log to a node that may not vote yet.
    Learn(NodeId),
    /// Remove a voter.
    Drop(NodeId),
    /// Remove a learner.
    Forget(NodeId),
    /// Complete an interrupted change of the voters.
    Complete,
}

impl State {
    /// Keeps `node` out of the voters for [`RETIREMENT_MS`].
    pub fn retire(&mut self, node: NodeId, now: Millis) {
        self.retiring = Some((node, now + RETIREMENT_MS));
    }

    /// The next change, if one is needed and safe.
    pub fn next_voter_change(&self, now: Millis) -> Option<VoterChange> {
        let standing = &self.standing;
        if standing.changing {
            return Some(VoterChange::Complete);
        }
        let mut wanted: BTreeSet<NodeId> = self.record.members.values().map(|m| m.node).collect();
        // The other voter must stay a member, and a primary needs its vote.
        let retiring = self.retiring.filter(|(node, until)| {
            let is_primary =
                |it: &sempre_model::Member| self.record.primary.as_ref() == Some(&it.name);
            now < *until
                && standing.voters.iter().any(|it| it != node && wanted.contains(it))
                && !self.record.member_of_node(*node).is_some_and(is_primary)
        });
        let retiring = retiring.map(|(node, _)| node);
        wanted.retain(|node| Some(*node) != retiring);
        if let Some(node) = standing.learners.difference(&wanted).next() {
            return Some(VoterChange::Forget(*node));
        }
        // A member that joined and never started must not hold up later ones.
        let is_heard = |node| {
            self.record
                .members
                .iter()
                .any(|(name, it)| it.node == node && self.heard.contains_key(name))
        };
        let voters = self.voters();
        let view = self.view(now, &voters);
        let may_vote = |node| pairing::may_add_voter(&view, standing.voters.len(), node);
        let add = wanted
            .difference(&standing.voters)
            .filter(|node| !standing.learners.contains(node) || may_vote(**node))
            .min_by_key(|node| standing.learners.contains(node) && !is_heard(**node));
        // A leader never drops itself. If that entry reached no other log, it could not stand for
        // election, and would refuse its vote to the shorter logs.
        let drop = standing.voters.difference(&wanted).find(|n| **n != self.node());

        if add.is_none() && drop.is_none() {
            return None;
        }
        // The primary counts grants among the voters that it knows. It must know the last change before
        // the next one starts, or its majority might not overlap with the leader's. A replica set has
        // no lease.
        if let Some(primary) =
            self.record.primary.as_ref().filter(|_| self.record.topology().has_lease())
        {
            let heard = self.heard.get(primary)?;
            let fresh = now.saturating_sub(heard.at) < self.record.policy.detect_ms;
            if !fresh || heard.observation.voters != standing.voters {
                return None;
            }
        }
        // Removals go first, because a dead voter makes a majority harder to reach.
        drop.map(|node| VoterChange::Drop(*node)).or_else(|| {
            add.map(|node| match may_vote(*node) {
                true => VoterChange::Add { node: *node, known: standing.learners.contains(node) },
                false => VoterChange::Learn(*node),
            })
        })
    }
}
