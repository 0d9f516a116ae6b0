//! Faults that replace a member's machine, with the loss of all its state.

use crate::{
    clock::MS,
    database::Data,
    event::{Mend, What},
    raft::Raft,
    world::{World, member},
};
use sempre_model::{Generation, NodeId, Phase, command::Change};

impl World {
    /// Replaces a standby's machine. It returns under a new Raft node ID. This happens to one
    /// member at a time and only while the primary serves, so that no unique data is destroyed.
    pub(crate) fn replace(&mut self, m: usize) {
        if let Some(node) = self.new_machine(m) {
            self.stats.count("fault: member replaced");
            self.log(|| format!("m{m}: replaced, now Raft node {node}"));
            self.announce(m);
        }
    }

    /// Like `replace`, but an operator removes the member, and it joins again later.
    pub(crate) fn take_out(&mut self, m: usize) {
        let Some(node) = self.new_machine(m) else { return };
        self.stats.count("fault: member taken out");
        let name = self.names[m].clone();
        self.log(|| format!("m{m}: taken out; comes back as Raft node {node}"));
        self.ask_any(Change::RemoveMember { name, force: false });
        let delay = self.rng.range(1_000, 8_000) * MS;
        self.at(delay, m, What::Mend(Mend::Rejoin));
    }

    /// Gives `m` a new machine if that is safe now, and returns its Raft node ID.
    pub(crate) fn new_machine(&mut self, m: usize) -> Option<NodeId> {
        let record = self.newest().clone();
        let safe = record.phase == Phase::Serving
            && record.primary.as_ref() != Some(&self.names[m])
            && record.last_serving() != Some(&self.names[m])
            && record.primary.as_ref().is_some_and(|p| self.takes_clients(self.index_of(p)));
        let settled = self.members.iter().enumerate().all(|(i, x)| {
            record.members.values().any(|y| y.node == x.node)
                && x.raft.voters().1.contains(&x.node)
                && x.raft.voters().1.len() == self.members.len()
                && (!x.has_database || x.data.present || self.scenario.spare == Some(i))
        });
        if !safe || !settled || !self.can_spare(m) || self.makes_groups() && !self.group_is_whole()
        {
            return None;
        }
        self.power_cut(m, 1_000);
        let node = record.next_node();
        let election = (record.policy.election_min_ms, record.policy.election_max_ms);
        let machine = &mut self.members[m];
        machine.node = node;
        machine.raft = Raft::new(node, Vec::new(), election);
        machine.promised = Generation(0);
        machine.longest_ms = 0;
        machine.data = Data::default();
        machine.guard.fenced_below = Generation(0);
        Some(node)
    }

    /// Requests admission under the member's current node ID.
    pub(crate) fn announce(&mut self, m: usize) {
        let new = Box::new(member(&self.scenario, m, self.members[m].node));
        self.ask_any(Change::PutMember { member: new, token_hash: None });
    }
}
