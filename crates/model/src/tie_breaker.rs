//! The tie-breaker of two voters: a repository that decides which of them may continue alone.
//!
//! Two voters both store every committed Raft entry, and both grant every lease. So each of them
//! knows all that a failover needs. The repository holds no log, no lease and no time.

use crate::{
    ClusterState, Member, MemberId, NodeId, Rejected, Topology,
    backup::StoreAt,
    refusal::{refused, stale},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The tie-breaker's part of the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieBreaker {
    /// Where claims are made. `None` if the cluster has no tie-breaker.
    pub place: Option<Place>,
    /// Increases with every change.
    pub number: u64,
    /// Which voters may continue alone.
    pub pairing: Pairing,
}

/// A directory of claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The repository.
    pub repository: String,
    /// The random name of the directory.
    pub directory: u64,
}

/// Which voters may continue alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pairing {
    /// None of them.
    #[default]
    Closed,
    /// The one of these two that claims first. Each has its [`TieReport::token`].
    Open(BTreeMap<NodeId, u64>),
    /// Only this one, which needs no further claim.
    Won(NodeId),
}

/// A change of the tie-breaker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TieChange {
    /// Sets or removes the tie-breaker.
    Set(Option<Place>),
    /// Replaces the pairing.
    Pair {
        /// The number of the pairing that ends.
        expect: u64,
        /// The new pairing.
        pairing: Pairing,
    },
    /// A member has become the only voter. It writes this entry into its own log.
    Won {
        /// Its Raft node ID.
        node: NodeId,
        /// Why it claimed.
        why: String,
    },
}

/// The tie-breaker's part of a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TieReport {
    /// The number of the pairing that the member has applied.
    pub number: u64,
    /// Changes at each start of the agent, and before and after each claim. A pairing with another
    /// token may have a claim, so it is replaced.
    pub token: u64,
    /// The grants that the member gave before its present voters and pairing have ended.
    pub is_settled: bool,
    /// The member cannot write its Raft log.
    pub has_raft_fault: bool,
    /// When a test of the repository last succeeded, Unix ms.
    pub tested_unix_ms: Option<u64>,
    /// Why the last request to the repository failed.
    pub error: Option<String>,
    /// Why the member does not continue alone, although it misses the other.
    pub obstacle: Option<String>,
    /// The commits that it could lose by continuing, if they are that obstacle. Only the local
    /// agent reads it.
    #[serde(skip)]
    pub loss: Option<Loss>,
}

/// The commits that a member could lose if it continued alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Those of the other member, which has won the tie-breaker.
    OfWinner,
    /// Those that the member did not have to acknowledge.
    NotReceived,
}

/// A member's Raft log, from its last applied entry to its end.
#[derive(Clone, Debug)]
pub struct LogTail {
    /// The term, the leader and the index of the last entry.
    pub last: (u64, NodeId, u64),
    /// The applied value of the tie-breaker, and each later one.
    pub tie_breakers: Vec<TieBreaker>,
    /// The applied set of voters, and each later one.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The cluster state after the last entry.
    pub state: ClusterState,
}

impl TieBreaker {
    /// Whether the cluster has a tie-breaker, or the last pairing of a removed one has yet to end.
    pub fn is_active(&self) -> bool {
        self.place.is_some() || self.pairing != Pairing::Closed
    }

    /// The name of the repository.
    pub fn repository(&self) -> Option<&str> {
        self.place.as_ref().map(|place| place.repository.as_str())
    }

    /// The name of an open pairing's claim. It begins with the number, and is never used again.
    pub fn claim_name(&self) -> Option<String> {
        let Pairing::Open(tokens) = &self.pairing else { return None };
        Some(
            tokens
                .values()
                .fold(self.number.to_string(), |name, token| format!("{name}-{token:016x}")),
        )
    }
}

impl ClusterState {
    /// The member with this Raft node ID.
    pub fn member_of_node(&self, node: NodeId) -> Option<&Member> {
        self.members.values().find(|member| member.node == node)
    }

    /// A third member may become a voter at any time while the pairing is closed, so it stays closed.
    pub fn may_open_pairing(&self) -> bool {
        self.tie_breaker.place.is_some()
            && (self.tie_breaker.pairing != Pairing::Closed || self.members.len() == 2)
    }

    /// Why a repository cannot be the tie-breaker, and what to do instead.
    pub fn tie_breaker_refusal(&self, name: &str) -> Option<(String, &'static str)> {
        const ELSEWHERE: &str =
            "Use a bucket, or a directory that both members mount from a third machine.";
        if self.is_ndb() {
            let why = "the data nodes of an NDB Cluster ask their own arbitrator, which a repository cannot replace";
            return Some((why.into(), "The witness runs the arbitrator."));
        }
        if self.topology() != Topology::Standbys {
            let why =
                "the database counts its own votes, so a repository cannot give it a majority";
            return Some((why.into(), "Join a third member."));
        }
        if self.members.len() != 2 {
            let why = format!(
                "a tie-breaker is for two voters, and the cluster has {}",
                self.members.len()
            );
            let next = if self.members.len() < 2 {
                "Join the second member first."
            } else {
                "A majority of these voters decides without one."
            };
            return Some((why, next));
        }
        if self.backups.copies.contains_key(name) {
            return Some((
                format!("{name} is a copy of a repository"),
                "Name a repository that the cluster writes to directly.",
            ));
        }
        let Some(repository) = self.backups.repositories.get(name) else {
            return Some((
                format!("there is no repository `{name}`"),
                "`sempre backup list` shows the repositories.",
            ));
        };
        if let StoreAt::Member(on) = &repository.store {
            return Some((
                format!("{name} is on {}, and would be lost with it", on.member),
                ELSEWHERE,
            ));
        }
        let excluded = self.members.keys().find(|member| !repository.is_reached_by(member))?;
        Some((format!("{excluded} cannot access {name}"), ELSEWHERE))
    }

    /// Returns the text of the event, if there is one.
    pub(crate) fn change_tie_breaker(
        &mut self,
        at_unix_ms: u64,
        change: &TieChange,
    ) -> Result<Option<String>, Rejected> {
        let next = self.tie_breaker.number + 1;
        // With the time, a cluster that was recovered from an older state passes its earlier numbers.
        let number = next.max(at_unix_ms / 1_000);
        match change {
            TieChange::Set(place) => {
                let refusal =
                    place.as_ref().and_then(|it| self.tie_breaker_refusal(&it.repository));
                if let Some((why, _)) = refusal {
                    return Err(refused(why));
                }
                let known = &mut self.tie_breaker;
                (known.place, known.number) = (place.clone(), number);
                if matches!(known.pairing, Pairing::Open(_)) {
                    known.pairing = Pairing::Closed;
                }
                Ok(Some(match place {
                    Some(place) => format!("repository {} is the tie-breaker", place.repository),
                    None => "the tie-breaker was removed".into(),
                }))
            }
            TieChange::Pair { expect, pairing } => {
                if matches!(pairing, Pairing::Open(_)) && !self.may_open_pairing() {
                    return Err(stale("a third member has joined"));
                }
                let known = &mut self.tie_breaker;
                if known.number != *expect {
                    return Err(stale("the pairing was changed concurrently"));
                }
                let text = match (&known.pairing, pairing) {
                    (Pairing::Open(_), Pairing::Open(_)) | (_, Pairing::Won(_)) => None,
                    (_, Pairing::Open(_)) => Some("the two voters are paired"),
                    (_, Pairing::Closed) => Some("neither voter may continue alone any more"),
                };
                (known.number, known.pairing) = (number, pairing.clone());
                Ok(text.map(str::to_owned))
            }
            TieChange::Won { node, why } => {
                (self.tie_breaker.number, self.tie_breaker.pairing) = (next, Pairing::Won(*node));
                let name = self.member_of_node(*node).map(|member| &member.name);
                Ok(Some(format!(
                    "{} continues as the only voter: {why}",
                    name.map_or("a member", MemberId::as_str)
                )))
            }
        }
    }
}
