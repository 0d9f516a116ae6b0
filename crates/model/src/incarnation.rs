//! The incarnations of members.
//!
//! A name can outlive a machine. Each machine that holds the name is an incarnation, and replicates
//! under names of its own, so that a database refuses an earlier one without help from its agent.

use crate::{
    ClusterState, FeatureLevel, Member, MemberId, NodeId, Rejected, Topology,
    command::Refusal,
    refusal::{refused_as, stale},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The latest incarnation of a name. It is kept after the member's removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// Rises when the member is replaced or moves, or when another replica uses its names.
    pub number: u32,
    /// The Raft node ID with which the member joined. A lower ID belongs to a removed machine.
    pub first_node: NodeId,
}

impl Default for Incarnation {
    fn default() -> Self {
        Self { number: 1, first_node: 0 }
    }
}

/// The names under which the members of one site replicate from each other. Archivers and members
/// of the other site use their plain names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNames(pub BTreeMap<MemberId, u32>);

impl ReplicaNames {
    /// PostgreSQL's `application_name`: `db2` for the first incarnation, then `db2.2`.
    pub fn application_name(&self, member: &MemberId) -> String {
        match self.0.get(member) {
            None | Some(1) => member.to_string(),
            Some(number) => format!("{member}.{number}"),
        }
    }

    /// The replication slot. A first incarnation keeps the slot that earlier releases created.
    pub fn slot(&self, member: &MemberId) -> String {
        slot(member, self.0.get(member).copied().unwrap_or(1))
    }

    /// The slots of the member's earlier incarnations, newest first.
    pub fn earlier_slots(&self, member: &MemberId) -> Vec<String> {
        let current = self.0.get(member).copied().unwrap_or(1);
        (1..current).rev().map(|number| slot(member, number)).collect()
    }

    /// The member and the slot that belong to an `application_name`.
    pub fn parse(application_name: &str) -> Option<(MemberId, String)> {
        let (name, number) = application_name.split_once('.').unwrap_or((application_name, "1"));
        let member = MemberId::new(name).ok()?;
        let slot = slot(&member, number.parse().ok()?);
        Some((member, slot))
    }
}

fn slot(member: &MemberId, number: u32) -> String {
    match number {
        1 => member.slot_name(),
        _ => format!("{}__{number}", member.slot_name()),
    }
}

impl Member {
    /// Whether a peer call to `other` can reach this member.
    pub fn shares_address_with(&self, other: &Member) -> bool {
        self.ports.peer == other.ports.peer && self.paths.iter().any(|p| other.paths.contains(p))
    }

    /// The addresses of the peer port, as text.
    pub fn peer_addresses(&self) -> String {
        let each = self.paths.iter().map(|path| format!("{}:{}", path.host, self.ports.peer));
        each.collect::<Vec<_>>().join(", ")
    }
}

impl ClusterState {
    /// The latest incarnation of a name.
    pub fn incarnation(&self, name: &MemberId) -> Incarnation {
        self.incarnations.get(name).copied().unwrap_or_default()
    }

    /// Whether the machine with this name and Raft node ID was removed. No later state reverses a
    /// true answer, so an outdated state may be asked.
    pub fn was_removed(&self, name: &MemberId, node: NodeId) -> bool {
        match self.member(name) {
            Some(_) => node < self.incarnation(name).first_node,
            None => node <= self.last_node && !self.is_remote(name),
        }
    }

    /// The names under which the members of this site replicate from each other.
    pub fn replica_names(&self) -> ReplicaNames {
        // A sync set may still list a removed member. No replica has the number 0.
        let removed =
            self.incarnations.keys().filter(|name| self.member_of_any_site(name).is_none());
        let current =
            self.data_members().map(|m| (m.name.clone(), self.incarnation(&m.name).number));
        ReplicaNames(removed.map(|name| (name.clone(), 0)).chain(current).collect())
    }

    /// False while the part of a Raft log from before the incarnations is replayed.
    fn has_incarnations(&self) -> bool {
        self.feature_level >= FeatureLevel::VERIFIED_COPIES
    }

    /// Begins an incarnation if `member`, which is about to be stored, joins or has moved.
    pub(crate) fn begin_incarnation(&mut self, member: &Member) -> Result<(), Rejected> {
        let name = &member.name;
        if !self.has_incarnations() {
            return Ok(());
        }
        if let Some(known) = self.member(name) {
            if self.was_removed(name, member.node) {
                return Err(stale(format!("{name} was replaced by another machine")));
            }
            if !known.shares_address_with(member) {
                self.incarnations.entry(name.clone()).or_default().number += 1;
            }
            return Ok(());
        }
        let has_standbys = self.topology() == Topology::Standbys && !self.is_standby_site();
        if self.primary.as_ref() == Some(name) || has_standbys && self.last_serving() == Some(name)
        {
            let why = format!(
                "the removed member `{name}` was the last primary; wait until another member serves, or choose another name"
            );
            return Err(refused_as(Refusal::MemberExists, why));
        }
        // The new machine lacks the commits that the removed one acknowledged.
        if has_standbys && self.sync.members.remove(name) {
            self.sync.k = self.sync.k.saturating_sub(1);
        }
        let number = self.incarnations.get(name).map_or(1, |earlier| earlier.number + 1);
        self.incarnations.insert(name.clone(), Incarnation { number, first_node: member.node });
        Ok(())
    }

    /// Remembers that the name of a removed member was in use.
    pub(crate) fn end_incarnation(&mut self, name: &MemberId) {
        if self.has_incarnations() {
            self.incarnations.entry(name.clone()).or_default();
        }
    }

    /// Returns the text of the event.
    pub(crate) fn renew_incarnation(
        &mut self,
        name: &MemberId,
        expect: u32,
        why: &str,
    ) -> Result<String, Rejected> {
        self.known(name)?;
        let incarnation = self.incarnations.entry(name.clone()).or_default();
        if incarnation.number != expect {
            return Err(stale(format!("{name} is in incarnation {}", incarnation.number)));
        }
        incarnation.number += 1;
        Ok(format!("{name} replicates as incarnation {}: {why}", incarnation.number))
    }
}
