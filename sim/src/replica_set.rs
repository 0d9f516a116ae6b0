//! Simulates a MongoDB replica set with its agents.
//!
//! The databases elect the primary, so this simulation has no leases and no guard, and shares only
//! its tools with the others. Time advances in ticks.
//!
//! | module | simulates |
//! |---|---|
//! | `server` | MongoDB's heartbeats, replication, elections and reconfigurations |
//! | `agent` | the inputs and the jobs of the agent's own state |
//! | `faults` | the faults and operator requests of a seed |
//! | `oracle` | the clients and the invariants |
//!
//! Limits: a request between two servers is answered within one tick, or not at all. Raft is one
//! log that a leader with a majority extends. Every oplog entry is journaled. No member has tags.

mod agent;
mod faults;
mod oracle;
mod server;

use crate::{
    clock::MS, oracle::Violation, rng::Rng, run::Outcome, stats::Stats, threads::run_all,
    trace::Trace,
};
use agent::Agent;
use faults::{Active, Planned};
pub use faults::{Scenario, Script};
use oracle::Oracle;
use sempre_decide::{
    agent::heartbeat::Heartbeat,
    replica_set::{leader, member},
};
use sempre_model::{
    ClusterState, Command, Engine, Member, MemberId, MemberKind, Path, Topology,
    cluster_state::{Cluster, Secrets},
    command::Change,
    replica_set::SetChange,
};
use server::Server;
use std::sync::Arc;

/// The length of a tick, ms.
const TICK_MS: u64 = 50;
/// The time limit for forming the set, and for its recovery after the last fault, ms.
const HEAL_WITHIN_MS: u64 = 60_000;

/// All state of one run. A member's index is its position in `members`, `servers` and `agents`.
struct World {
    scenario: Scenario,
    now: u64,
    rng: Rng,
    members: Vec<Member>,
    servers: Vec<Server>,
    agents: Vec<Option<Agent>>,
    /// The heartbeats in transit, with their time of arrival, their receiver and their sender.
    in_transit: Vec<(u64, usize, MemberId, Heartbeat)>,
    /// The committed cluster state.
    record: Arc<ClusterState>,
    /// The cluster state that each member has applied.
    applied: Vec<Arc<ClusterState>>,
    /// The Raft leader, and the time at which its election ends.
    leader: Option<(usize, u64)>,
    planned: Vec<Planned>,
    active: Vec<Active>,
    oracle: Oracle,
    stats: Stats,
    trace: Trace,
}

/// Runs one seed. `print`: the trace goes to standard output.
pub fn run(seed: u64, print: bool) -> Outcome {
    run_scenario(Scenario::new(seed), print)
}

/// Runs `count` seeds from `from` on `threads` threads. `done` is called after each, in any order,
/// and stops the run by returning false.
pub fn run_many(from: u64, count: u64, threads: usize, done: impl FnMut(Outcome) -> bool) {
    run_all(from..from + count, threads, |seed| run(seed, false), done);
}

/// Forms the set, injects the faults, and waits until the set has recovered.
pub fn run_scenario(scenario: Scenario, print: bool) -> Outcome {
    let mut world = World::new(scenario, print);
    world.settle("forms");
    world.plan_faults();
    while world.oracle.violation.is_none() && !(world.planned.is_empty() && world.active.is_empty())
    {
        world.tick();
    }
    world.end_requests();
    world.settle("heals");
    world.stats.simulated_ms = world.now;
    Outcome {
        seed: scenario.seed,
        violation: world.oracle.violation,
        hash: world.trace.hash(),
        newest: world.trace.newest(),
        stats: world.stats,
    }
}

/// The rules that no seed reached, apart from those that no scenario asks for.
pub fn unreached(stats: &Stats) -> Vec<String> {
    let leader = leader::RULES.iter().map(|(rule, _)| *rule);
    let member = member::RULES.iter().map(|(rule, _)| *rule);
    let leader = leader.filter(|rule| !stats.leader_rules.contains_key(rule));
    let member = member.filter(|rule| !stats.member_rules.contains_key(rule));
    let others = ["restart-on-schedule", "reform-set", "begin-history", "restore-in-place", "seed"];
    let is_simulated = |rule: &&str| !others.contains(rule);
    leader.chain(member).filter(is_simulated).map(str::to_owned).collect()
}

fn member(index: usize, kind: MemberKind) -> Member {
    Member {
        name: MemberId::new(format!("m{index}")).expect("a valid name"),
        node: index as u64 + 1,
        kind,
        paths: vec![Path { host: format!("m{index}") }],
        ports: Default::default(),
        zone: None,
        tags: Default::default(),
        own_certificate: false,
    }
}

impl World {
    /// A cluster whose first member has initiated the set. The rule tables add the others.
    fn new(scenario: Scenario, print: bool) -> Self {
        let data = (0..scenario.data_members).map(|_| MemberKind::Data);
        let kinds = data.chain(scenario.arbiter.then_some(MemberKind::Witness));
        let members: Vec<_> = kinds.enumerate().map(|(m, kind)| member(m, kind)).collect();
        let cluster = Cluster {
            name: "sim".into(),
            id: "sim".into(),
            engine: Engine::Mongodb,
            topology: Topology::ReplicaSet,
            system_identifier: Some(1),
            major_version: Some(800),
            ca_certificate: String::new(),
            ca_key: String::new(),
            secrets: Secrets { admin: "a".into(), replication: "r".into(), rest: "t".into() },
        };
        let mut record = ClusterState {
            cluster: Some(cluster),
            feature_level: sempre_model::FeatureLevel::SUPPORTED,
            members: members.iter().map(|member| (member.name.clone(), member.clone())).collect(),
            ..ClusterState::default()
        };
        let change = Change::ReplicaSet(SetChange::Formed("sim".into()));
        record.apply(&Command { at_unix_ms: 0, change }).expect("the set can be named");
        let (record, count) = (Arc::new(record), members.len());
        Self {
            scenario,
            now: 0,
            rng: Rng::new(scenario.seed),
            agents: members.iter().map(|it| Some(Agent::new(it, record.clone(), 0))).collect(),
            members,
            servers: (0..count).map(|m| Server::new(m == 0)).collect(),
            in_transit: Vec::new(),
            applied: vec![record.clone(); count],
            record,
            leader: None,
            planned: Vec::new(),
            active: Vec::new(),
            oracle: Oracle::default(),
            stats: Stats::default(),
            trace: Trace::new(print),
        }
    }

    fn all(&self) -> std::ops::Range<usize> {
        0..self.members.len()
    }

    fn is_member(&self, m: usize) -> bool {
        self.record.members.contains_key(&self.members[m].name)
    }

    fn index_of(&self, name: &MemberId) -> usize {
        self.members.iter().position(|member| member.name == *name).expect("a known member")
    }

    fn index_at(&self, host: &str) -> usize {
        self.members.iter().position(|member| member.has_database_host(host)).expect("a known host")
    }

    fn log(&mut self, line: String) {
        self.trace.line(self.now * MS, || line);
    }

    fn violated(&mut self, invariant: &'static str, what: String) {
        self.oracle.violation.get_or_insert(Violation { invariant, what });
    }

    fn tick(&mut self) {
        self.now += TICK_MS;
        self.stats.events += 1;
        self.inject_faults();
        self.deliver_heartbeats();
        self.run_raft();
        let first = self.rng.index(self.members.len());
        for m in self.all().cycle().skip(first).take(self.members.len()) {
            self.run_server(m);
            self.run_agent(m);
        }
        self.check();
    }

    /// Runs until the set is healthy.
    fn settle(&mut self, invariant: &'static str) {
        let began = self.now;
        while self.oracle.violation.is_none() {
            self.tick();
            match self.health() {
                Ok(()) => return,
                Err(why) if self.now - began > HEAL_WITHIN_MS => self.violated(invariant, why),
                Err(_) => {}
            }
        }
    }

    fn run_raft(&mut self) {
        let reaches = |from: usize, to: usize| self.agents[to].is_some() && self.linked(from, to);
        let can_lead = |m: &usize| {
            let voters = self.all().filter(|voter| self.is_member(*voter) && reaches(*m, *voter));
            self.is_member(*m) && reaches(*m, *m) && voters.count() > self.record.members.len() / 2
        };
        let able: Vec<_> = self.all().filter(can_lead).collect();
        if self.leader.is_none_or(|(leader, _)| !able.contains(&leader)) {
            let policy = &self.record.policy;
            let at = self.now + self.rng.range(policy.election_min_ms, policy.election_max_ms);
            self.leader = self.rng.pick(&able).map(|leader| (leader, at));
        }
        let Some(leader) = self.raft_leader() else { return };
        for m in self.all() {
            if m == leader
                || self.agents[m].is_some() && self.linked(leader, m) && self.rng.chance(700)
            {
                self.applied[m] = self.record.clone();
            }
        }
    }

    fn raft_leader(&self) -> Option<usize> {
        self.leader.filter(|(_, at)| self.now >= *at).map(|(leader, _)| leader)
    }

    /// Commits a change, if there is a Raft leader and the cluster state accepts it.
    fn commit(&mut self, change: Change) {
        let Some(leader) = self.raft_leader() else { return };
        let (before, mut next) = (self.record.generation, (*self.record).clone());
        if next.apply(&Command { at_unix_ms: self.now, change }).is_ok() {
            self.log(format!("state: {}", next.events.last().map_or("", |event| &event.text)));
            if let Err(what) = crate::operations::check(&self.record, &next) {
                self.violated(crate::operations::INVARIANT, what);
            }
            self.record = Arc::new(next);
            self.applied[leader] = self.record.clone();
            self.check_record(before);
        }
    }
}
