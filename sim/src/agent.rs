//! The simulated control loop. It passes heartbeats, Raft's progress and completed writes to the
//! agent's own [`State`].

use crate::{
    clock::{MS, Micros},
    event::{Msg, What, Write},
    net::PATHS,
    raft::{Out, Payload},
    scenario::Bug,
    world::World,
};
use sempre_decide::{
    Millis,
    agent::{Identity, Job, Outcome, State, heartbeat::Heartbeat},
    repair::Turn,
};
use sempre_model::{
    ClusterState, Command, Generation, MemberId, NodeId, Observation, cluster_state::Fenced,
    command::Change, observation::DiskState,
};
use std::{collections::BTreeSet, rc::Rc, sync::Arc};

/// A disk with slower flushes also delays the cluster state and the promise.
const SLOW_US: Micros = 100 * MS;
/// Longer than any lease: [`Bug::GrantBeforeVoting`].
const ANY_GRANT_MS: u64 = 60_000;
/// The delay before a failed write is retried.
const WRITE_AGAIN_US: Micros = 200 * MS;

/// A job in progress.
#[derive(Clone, Debug)]
pub struct Doing {
    /// The ID of this execution.
    pub id: u64,
    /// The job.
    pub job: Job,
    /// The current stage.
    pub stage: u8,
    /// The incarnation of the database when the step began.
    pub db_life: u64,
    /// The start time, on the local clock.
    pub began: Millis,
    /// The generation for which the step was decided.
    pub generation: Generation,
    /// The primary that the member followed then.
    pub primary: Option<MemberId>,
    /// The number of the latest settings change at the start.
    pub settings_change: u64,
}

/// An agent's volatile state, which a restart clears.
pub struct Agent {
    /// The state of the real control loop.
    pub state: State,
    /// The agent is running.
    pub up: bool,
    /// The agent's incarnation.
    pub life: u64,
    /// The time of the last message, by member and path, on the local clock. It selects the path
    /// for calls and for replication.
    pub paths: Vec<[Option<Millis>; PATHS]>,
    /// The job in progress.
    pub doing: Option<Doing>,
    /// What the job in progress has found so far.
    pub(crate) outcome: Outcome,
    pub(crate) next_id: u64,
    pub(crate) last_heartbeat: Millis,
    /// A [`What::Wake`] is scheduled.
    pub(crate) is_waking: bool,
    /// The lease of [`Bug::LeaseFromArrival`].
    late_lease: Option<(Generation, Millis)>,
    /// The incarnation of the database that answered last, and when it did.
    pub(crate) answered: Option<(u64, Millis)>,
    pub(crate) repair_turn: Turn,
    /// When it last reported on the long operations.
    pub reported_at: Millis,
    /// When it last proposed the description of the other site.
    pub(crate) described_at: Millis,
    /// When it proposed the completion of a restart.
    pub(crate) restarted_at: Option<Millis>,
    /// When it proposed a hold, and the newest version of the cluster state at that time.
    pub(crate) hold_proposed: Option<(Millis, u64)>,
    pub(crate) hold_retry_at: Millis,
    applying: bool,
    /// The generation for which the agent fences, or has fenced, the repository.
    pub archive_fencing: Option<Generation>,
    /// The position of the fenced repository.
    pub archive_fenced: Option<Fenced>,
    /// The database's incarnation, its group view, and the time since which that is unchanged.
    pub group_since: Option<(u64, (bool, u32), Micros)>,
    /// Writes in progress: the promise, and the grant limit.
    writing: [bool; 2],
    pub(crate) claims: crate::tie_breaker::Claims,
}

impl Agent {
    /// An agent that has never run, in a simulation of `members` machines.
    pub fn unborn(name: MemberId, node: NodeId, members: usize) -> Self {
        let (record, voter, applied) = Default::default();
        let identity = Identity::new(name, node, 0);
        Self::new(State::new(identity, record, voter, applied, Box::new(|_, _| None), 0), members)
    }

    fn new(state: State, members: usize) -> Self {
        Self {
            state,
            up: false,
            life: 0,
            paths: vec![[None; PATHS]; members],
            doing: None,
            outcome: Outcome::default(),
            next_id: 0,
            last_heartbeat: 0,
            is_waking: false,
            late_lease: None,
            answered: None,
            repair_turn: Turn::default(),
            reported_at: 0,
            described_at: 0,
            restarted_at: None,
            hold_proposed: None,
            hold_retry_at: 0,
            applying: false,
            archive_fencing: None,
            archive_fenced: None,
            group_since: None,
            writing: [false; 2],
            claims: Default::default(),
        }
    }
}

impl World {
    /// The agent starts.
    pub fn agent_starts(&mut self, m: usize) {
        let now = self.clock(m);
        let real = self.now;
        let (count, stored) = (self.names.len(), self.applied(m));
        let machine = &mut self.members[m];
        if machine.agent.up || !machine.powered {
            return;
        }
        let life = machine.agent.life + 1;
        let applied = machine.raft.applied as usize;
        let record = match applied {
            0 => Arc::default(),
            _ => self.committed[self.scenario.site_of(m)][applied - 1].1.clone(),
        };
        if self.scenario.bug == Some(Bug::ForgetPromise) {
            machine.promised = Generation(0);
        }
        // The token of the tie-breaker is added to the incarnation.
        let identity = Identity::new(self.names[m].clone(), machine.node, life << 32);
        let voter = (machine.promised, machine.longest_ms);
        let mut state = State::new(identity, record, voter, stored, Box::new(|_, _| None), now);
        if self.scenario.bug == Some(Bug::GrantBeforeVoting) {
            state.voter.written(ANY_GRANT_MS);
        }
        state.settings_differ = true;
        state.history.watermark = machine.memory.watermark.clone();
        (state.data, state.system_identifier, state.clean_end) = machine.data.inspect();
        machine.raft.restart(real, &mut self.rng);
        machine.agent = Agent { up: true, life, ..Agent::new(state, count) };
        self.watch_raft(m);
        self.watch_guard(m);
        self.track_history(m);
        self.log(|| format!("m{m}: agent starts"));
        let delay = self.rng.range(0, 50) * MS;
        self.at(delay, m, What::Beat { life });
        self.at(delay, m, What::RaftTick { life });
    }

    /// Whether this incarnation of the agent is still running.
    pub fn alive(&self, m: usize, life: u64) -> bool {
        self.members[m].agent.up && self.members[m].agent.life == life
    }

    /// Heartbeat.
    pub fn on_beat(&mut self, m: usize, life: u64) {
        if !self.alive(m, life) {
            return;
        }
        if !self.members[m].guard.up {
            self.log(|| format!("m{m}: a new guard starts"));
            self.members[m].guard.up = true;
        }
        self.sample_sync(m);
        self.watch_group(m);
        self.keep_written(m);
        self.keep_archive(m);
        self.run_outsiders(m);
        self.time_out_restart(m);
        self.watch_machine(m);
        self.hello(m);
        self.decide(m);
        let interval = self.members[m].agent.state.record.policy.heartbeat_ms.max(20) * MS;
        self.at(interval, m, What::Beat { life });
    }

    /// Sends a heartbeat on every path, with a lease renewal if the member may request one.
    pub fn hello(&mut self, m: usize) {
        let (now, unix_ms) = (self.clock(m), self.unix_ms());
        self.update_tie_report(m);
        let (scenario, machine) = (&self.scenario, &mut self.members[m]);
        let (life, agent) = (machine.agent.life, &mut machine.agent);
        (agent.last_heartbeat, agent.state.now_unix_ms) = (now, unix_ms);
        let alter = |_: &State, own: &mut Observation| {
            crate::faults::rollback::alter_observation(scenario, own);
            crate::tie_breaker::alter_observation(scenario, life, own);
        };
        let (whole, until) = agent.state.next_heartbeat(now, machine.promised, alter);
        if let Some(until) = until {
            self.extend_lease(m, until);
        }
        let light = Rc::new(Heartbeat { observation: None, ..whole });
        let whole = Rc::new(whole);
        for to in (0..self.names.len()).filter(|to| *to != m) {
            let (name, state) = (&self.names[to], &mut self.members[m].agent.state);
            if !state.record.members.contains_key(name) {
                continue;
            }
            let only = state.observation_path(name, PATHS, now).filter(|_| !whole.state_changed);
            for path in 0..PATHS {
                state.unanswered_since.entry((name.clone(), path)).or_insert(now);
            }
            for path in 0..PATHS {
                let heartbeat = if only.is_none_or(|only| only == path) { &whole } else { &light };
                self.send(m, to, path, Msg::Hello { heartbeat: heartbeat.clone(), life });
            }
        }
    }

    /// Passes the lease's new expiry to the guard.
    fn extend_lease(&mut self, m: usize, until: Millis) {
        let now = self.clock(m);
        let late = self.scenario.bug == Some(Bug::LeaseFromArrival);
        let agent = &mut self.members[m].agent;
        let (generation, policy) = (agent.state.record.generation, &agent.state.record.policy);
        let until = if late { now + policy.lease_ttl_ms } else { until };
        agent.late_lease = late.then_some((generation, until));
        let margin = policy.lease_margin_ms;
        if until > now {
            let delay = self.rng.range(50, MS);
            let until = until.saturating_sub(margin);
            self.at(delay, m, What::Extend { generation, until });
        }
        if !self.makes_groups() {
            self.check_leases(m);
        }
    }

    /// The end of its lease, if it holds one.
    pub fn lease_until(&self, m: usize) -> Option<Millis> {
        let (now, Agent { state, late_lease, .. }) = (self.clock(m), &self.members[m].agent);
        let late = late_lease.filter(|(generation, until)| {
            *generation == state.record.generation
                && *until > now
                && state.record.may_hold_lease(&state.me)
        });
        late.map(|(_, until)| until).or(state.lease_until(now))
    }

    /// The names of the voters, according to this member's log.
    pub fn voters(&self, m: usize) -> BTreeSet<MemberId> {
        self.members[m].agent.state.voters()
    }

    /// A message for the agent.
    pub fn agent_hears(&mut self, m: usize, from: usize, path: usize, msg: Msg) {
        let now = self.clock(m);
        let (name, agent) = (&self.names[from], &mut self.members[m].agent);
        match msg {
            Msg::Hello { heartbeat, life } => {
                agent.paths[from][path] = Some(now);
                let is_urgent = heartbeat.state_changed;
                let heartbeat = Heartbeat { path, ..Rc::unwrap_or_clone(heartbeat) };
                let answer = agent.state.receive_heartbeat(name, heartbeat, now);
                self.send(m, from, path, Msg::Answer { answer, life });
                if is_urgent {
                    self.decide(m);
                }
            }
            Msg::Answer { answer, life } if life == agent.life => {
                agent.paths[from][path] = Some(now);
                if let Some(until) = agent.state.receive_answer(name, path, 0, &answer, now) {
                    self.extend_lease(m, until);
                    self.decide(m);
                }
            }
            Msg::Site(message) => {
                agent.paths[from][path] = Some(now);
                if agent.state.receive_site_message(name.clone(), Rc::unwrap_or_clone(message), now)
                {
                    agent.state.changed = true;
                    self.decide(m);
                }
            }
            Msg::Raft { from, to, msg } if self.members[m].node == to => {
                let mut out = Out::new();
                let real = self.now;
                self.members[m].raft.handle(from, msg, real, &mut self.rng, &mut out);
                self.pump(m, out);
            }
            Msg::Propose(change) => self.propose(m, change),
            _ => {}
        }
    }

    /// The Raft node's timer.
    pub fn on_raft_tick(&mut self, m: usize, life: u64) {
        if !self.alive(m, life) {
            return;
        }
        let mut out = Out::new();
        let real = self.now;
        self.members[m].raft.tick(real, &mut self.rng, &mut out);
        self.pump(m, out);
        let due = self.members[m].raft.due().max(self.now + 5 * MS);
        self.at_real(due, m, What::RaftTick { life });
    }

    /// Sends Raft's messages and applies committed entries.
    pub fn pump(&mut self, m: usize, out: Out) {
        for (to, msg) in out {
            let from = self.members[m].node;
            if let Some(peer) = self.members.iter().position(|x| x.node == to) {
                self.send_any(m, peer, Msg::Raft { from, to, msg });
            }
        }
        self.watch_raft(m);
        self.wake_if_changed(m);
        let machine = &mut self.members[m];
        if machine.raft.commit > machine.raft.applied && !machine.agent.applying {
            machine.agent.applying = true;
            // The cluster state is on the database's disk.
            let machine = &self.members[m];
            let slow = machine.disk.flush_us > SLOW_US || machine.disk.state != DiskState::Healthy;
            let late = match slow {
                true => 1_500,
                false if self.rng.chance(30) => 300,
                false => 10,
            };
            let delay = self.rng.range(0, late * MS);
            let life = self.members[m].agent.life;
            self.at(delay, m, What::Apply { life });
        }
    }

    /// Applies committed entries.
    pub fn on_apply(&mut self, m: usize, life: u64) {
        if !self.alive(m, life) {
            return;
        }
        self.members[m].agent.applying = false;
        let commit = self.members[m].raft.commit as usize;
        let site = self.scenario.site_of(m);
        for index in self.members[m].raft.applied as usize..commit {
            let entry = self.members[m].raft.log[index].clone();
            match self.committed[site].get(index) {
                Some((known, _)) => {
                    if !Rc::ptr_eq(&known.payload, &entry.payload) {
                        self.violated("raft-agrees", format!("m{m} applies another entry {index}"));
                        return;
                    }
                }
                None => {
                    let before = self.newest_of(site).clone();
                    let record = self.record_after(site, &entry);
                    self.committed[site].push((entry, record.clone()));
                    self.check_record(&before, &record);
                }
            }
        }
        self.members[m].raft.applied = commit as u64;
        if commit > 0 {
            let record = self.committed[site][commit - 1].1.clone();
            self.set_record(m, record);
        }
        self.act(m);
    }

    fn set_record(&mut self, m: usize, record: Arc<ClusterState>) {
        let now = self.clock(m);
        let machine = &mut self.members[m];
        let Agent { state, doing, .. } = &mut machine.agent;
        let earlier = state.record.generation;
        state.apply_record(record, machine.has_database, now);
        if doing.as_ref().is_some_and(|doing| doing.job.is_obsolete(earlier, &state.record)) {
            self.abort_job(m);
        }
        self.keep_written(m);
    }

    /// Writes the voter's promise and grant limit to disk. They take effect once they are durable.
    /// The cluster state takes effect before that.
    fn keep_written(&mut self, m: usize) {
        let now = self.clock(m);
        let agent = &mut self.members[m].agent;
        let generation = agent.state.record.generation;
        let mut writes = Vec::new();
        if !agent.writing[0] && generation > agent.state.voter.promised() {
            agent.writing[0] = true;
            writes.push(Write::Promise(generation));
        }
        if !agent.writing[1]
            && let Some(longest) = agent.state.grant_limit_to_write(now)
        {
            agent.writing[1] = true;
            writes.push(Write::Longest(longest));
        }
        let life = agent.life;
        for write in writes {
            let longest = match self.members[m].disk.flush_us > SLOW_US {
                true => 1_500,
                false if self.rng.chance(30) => 400,
                false => 15,
            };
            let delay = self.rng.range(300, longest * MS);
            self.at(delay, m, What::Written { life, write });
        }
    }

    /// Completes a write. If the disk works, the value takes effect.
    pub fn on_written(&mut self, m: usize, life: u64, write: Write) {
        if !self.alive(m, life) {
            return;
        }
        if self.members[m].disk.state != DiskState::Healthy {
            self.stats.count("promise: the disk refused");
            self.at(WRITE_AGAIN_US, m, What::Written { life, write });
            return;
        }
        let machine = &mut self.members[m];
        let voter = &mut machine.agent.state.voter;
        match write {
            Write::Promise(generation) => {
                machine.promised = machine.promised.max(generation);
                machine.agent.writing[0] = false;
                voter.promise(generation);
                machine.agent.state.changed = true;
            }
            Write::Longest(longest) => {
                machine.longest_ms = longest;
                machine.agent.writing[1] = false;
                voter.written(longest);
            }
        }
        self.keep_written(m);
        self.act(m);
    }

    /// Proposes a change as the Raft leader.
    pub fn propose(&mut self, m: usize, change: Change) {
        let command = Command { at_unix_ms: self.unix_ms(), change };
        let mut out = Out::new();
        self.members[m].raft.propose(Payload::Command(command), &mut out);
        self.ambush(m);
        self.pump(m, out);
    }

    /// Forwards a change to the Raft leader that `m` follows.
    pub fn ask_leader(&mut self, m: usize, change: Change) {
        let Some(leader) = self.members[m].raft.leader else { return };
        match self.members.iter().position(|x| x.node == leader) {
            Some(to) if to == m => self.propose(m, change),
            Some(to) => self.send_any(m, to, Msg::Propose(change)),
            None => {}
        }
    }
}
