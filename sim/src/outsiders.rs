//! Machines that are not members but use a member's name: a clone, a replaced member that stays on,
//! and an outside replica.
//!
//! They are harsher than real ones: they reach every member, flush at once, and never stop. They do
//! not take part in Raft, and never ask to move a member.

use crate::{
    scenario::{Bug, Scenario},
    world::World,
};
use sempre_decide::{identity, lease::Holder};
use sempre_model::{
    ClusterState, NodeId, SyncSet,
    claim::{Claim, Verdict},
    command::Change,
    incarnation::ReplicaNames,
};
use std::sync::Arc;

/// The run ID of a clone. That of a simulated agent is its `life`.
const RUN_OF_CLONE: u64 = u64::MAX;

/// A machine outside the cluster.
#[derive(Clone, Debug)]
pub enum Outsider {
    /// A copy of this member, with its cluster state at that time.
    Clone(usize, Arc<ClusterState>),
    /// The former machine of this member, with its Raft node ID and its `application_name`.
    Replaced(usize, NodeId, String),
    /// A replica whose `application_name` is the name of this member. It acknowledges only after
    /// the member has a new name, so the time before the audit finds it is not simulated.
    Replica(usize),
}

impl Scenario {
    /// The parameters of a seed, changed to a cluster with standbys and outsiders.
    pub fn with_outsiders(seed: u64, bug: Option<Bug>) -> Self {
        // This bug gives every seed standbys and outsiders.
        let usual = Self::new(seed, Some(Bug::TrustCertificate));
        Self { bug, ..usual }
    }
}

impl World {
    pub(crate) fn add_outsider(&mut self, m: usize) {
        let (record, node) = (self.newest().clone(), self.members[m].node);
        let (fault, outsider) = match self.rng.index(3) {
            0 => ("fault: member cloned", Outsider::Clone(m, record)),
            1 => ("fault: outside replica", Outsider::Replica(m)),
            _ => {
                self.take_out(m);
                if self.members[m].node == node {
                    return;
                }
                let name = record.replica_names().application_name(&self.names[m]);
                ("fault: replaced member stays on", Outsider::Replaced(m, node, name))
            }
        };
        self.stats.count(fault);
        self.log(|| format!("m{m}: {fault}"));
        self.outsiders.push(outsider);
    }

    /// Lets the outsiders act, at each heartbeat of `m`.
    pub(crate) fn run_outsiders(&mut self, m: usize) {
        for outsider in self.outsiders.clone() {
            match outsider {
                Outsider::Clone(of, record) if of == m => self.clone_requests_lease(m, &record),
                Outsider::Replaced(of, node, name)
                    if self.members[m].agent.state.record.was_removed(&self.names[of], node) =>
                {
                    self.outsider_acknowledges(m, &name);
                }
                Outsider::Replica(of) if self.members[m].db.is_primary() => {
                    let member = self.names[of].clone();
                    if self.members[m].agent.state.record.incarnation(&member).number == 1 {
                        let why = "another replica used its name".into();
                        self.ask_leader(m, Change::RenewIncarnation { member, expect: 1, why });
                    } else {
                        self.outsider_acknowledges(m, &member.to_string());
                    }
                }
                _ => {}
            }
        }
    }

    /// A replica reports the whole log of `m` as flushed.
    fn outsider_acknowledges(&mut self, m: usize, application_name: &str) {
        let machine = &mut self.members[m];
        let mut listed = machine.agent.state.record.replica_names();
        match self.scenario.bug {
            Some(Bug::AcknowledgeByName) => listed = ReplicaNames::default(),
            Some(Bug::ReuseIncarnation) => listed.0.values_mut().for_each(|number| *number = 1),
            _ => {}
        }
        let sync = &machine.db.sync;
        let counts = sync.members.iter().any(|x| listed.application_name(x) == application_name);
        if !counts || sync.k == 0 || !machine.db.is_primary() || machine.db.hung_since.is_some() {
            return;
        }
        let rest = SyncSet { k: sync.k - 1, ..sync.clone() };
        let names: Vec<_> = self.names.iter().chain([&self.archiver_name]).collect();
        let released = match rest.k {
            0 => machine.data.flushed_lsn(),
            _ => machine.db.synced(&rest, self.scenario.policy.durability, &names),
        };
        machine.db.released = machine.db.released.max(released);
        self.release(m);
    }

    fn clone_requests_lease(&mut self, m: usize, record: &ClusterState) {
        let name = self.names[m].clone();
        let Some(member) = record.member(&name).filter(|_| record.may_hold_lease(&name)) else {
            return;
        };
        let claim = Claim::new(record, &name, member.node, RUN_OF_CLONE);
        let (generation, ttl_ms) = (record.generation, record.policy.lease_ttl_ms);
        let (mut holder, voters) = (Holder::default(), record.members.keys().cloned().collect());
        let id = holder.begin(generation, ttl_ms, 0);
        holder.granted(id, &name, &voters);
        for other in (0..self.members.len()).filter(|other| *other != m) {
            let (now, is_accepted) = (self.clock(other), self.accepts(other, m, &claim));
            let agent = &mut self.members[other].agent;
            if agent.up
                && is_accepted
                && agent.state.voter.renew(generation, ttl_ms, &record.policy, now)
            {
                holder.granted(id, &self.names[other], &voters);
            }
        }
        if holder.until(generation, 0).is_some() && self.lease_until(m).is_some() {
            self.violated("one-lease", format!("m{m} and its clone both hold a lease"));
        }
    }

    /// Whether the agent of `receiver` accepts a call in the name of `m`.
    fn accepts(&self, receiver: usize, m: usize, claim: &Claim) -> bool {
        let (record, name) = (&self.members[receiver].agent.state.record, &self.names[m]);
        let answered = self.net.talk(receiver, m).then_some(self.members[m].agent.life);
        let verdict = identity::by_state(record, name, claim)
            .or_else(|| Some(identity::by_answer(record.member(name)?, claim, answered)));
        verdict == Some(Verdict::Current) || self.scenario.bug == Some(Bug::TrustCertificate)
    }
}
