//! The decision part of the simulated control loop. It starts what the agent's own state and the
//! leader's rules choose, unless an injected bug replaces the choice.

use crate::{
    clock::MS,
    event::{Process, What},
    raft::{Out, Payload},
    scenario::Bug,
    world::World,
};
use sempre_decide::{
    agent::{Job, Outcome, VoterChange},
    group::member::interrupts_join,
    leader,
    member::{self, Next, Step},
    repair::Turn,
};
use sempre_model::{Generation, Phase, command::Change, observation::Role};
use std::collections::BTreeSet;

/// The minimum interval between heartbeats that announce a state change, ms.
const CHANGE_PAUSE_MS: u64 = 2;

impl World {
    fn agent_runs(&self, m: usize) -> bool {
        self.members[m].agent.up && !self.members[m].is_paused(Process::Agent)
    }

    /// Lets the agent notice a change on its machine, and decide.
    pub fn act(&mut self, m: usize) {
        if self.agent_runs(m) {
            self.watch_machine(m);
            self.decide(m);
        }
    }

    /// Makes the decisions that are due, and starts their work.
    pub(crate) fn decide(&mut self, m: usize) {
        if !self.agent_runs(m) {
            return;
        }
        self.members[m].agent.state.now_unix_ms = self.unix_ms();
        self.watch_guard(m);
        self.advance_repair_turn(m);
        let agent = &self.members[m].agent;
        if agent.state.changed && self.clock(m) >= agent.last_heartbeat + CHANGE_PAUSE_MS {
            self.hello(m);
        }
        self.track_history(m);
        self.keep_hold(m);
        self.break_tie(m);
        self.start_next_job(m);
        self.lead(m);
        self.report_to_other_site(m);
        self.report_operations(m);
        self.wake_if_changed(m);
    }

    /// Schedules the heartbeat that announces a state change.
    pub(crate) fn wake_if_changed(&mut self, m: usize) {
        let agent = &mut self.members[m].agent;
        if agent.state.changed && !std::mem::replace(&mut agent.is_waking, true) {
            let life = agent.life;
            self.at(CHANGE_PAUSE_MS * MS, m, What::Wake { life });
        }
    }

    /// The pause after a heartbeat has ended.
    pub fn on_wake(&mut self, m: usize, life: u64) {
        if self.alive(m, life) {
            self.members[m].agent.is_waking = false;
            self.decide(m);
        }
    }

    fn advance_repair_turn(&mut self, m: usize) {
        let now = self.clock(m);
        let agent = &mut self.members[m].agent;
        let (state, turn) = (&mut agent.state, &mut agent.repair_turn);
        if *turn != Turn::default() {
            let job_runs = agent.doing.is_some();
            turn.advance(&state.view(now, &state.voters()), &state.database(now), job_runs);
        }
        state.changed |= std::mem::replace(&mut state.repair, turn.claim()) != turn.claim();
    }

    fn next_step(&mut self, m: usize) -> Option<Next> {
        let now = self.clock(m);
        let state = &mut self.members[m].agent.state;
        let checked_for = state.applied.checked_for;
        if self.scenario.bug == Some(Bug::FollowUnseen) {
            state.applied.checked_for = state.record.generation;
        }
        let next = state.next_step(now);
        state.applied.checked_for = checked_for;
        self.mutated_step(self.hasty_restore(m).or_else(|| self.sabotaged(m, next)))
    }

    /// Starts a fence, which runs alongside other jobs, and the next job if none runs.
    fn start_next_job(&mut self, m: usize) {
        let now = self.clock(m);
        let mut next = self.next_step(m);
        if let Some(Next { rule, step: Step::Fence { below } }) = next {
            if self.members[m].agent.state.fencing.is_none() {
                self.start_step(m, rule, Step::Fence { below });
            }
            next = self.next_step(m).filter(|next| !matches!(next.step, Step::Fence { .. }));
        }
        let has_step = next.is_some();
        if let Some(Next { rule, step }) = next {
            let agent = &self.members[m].agent;
            let waited = now.saturating_sub(agent.state.since);
            match agent.doing.as_ref().map(|doing| &doing.job) {
                Some(Job::Step(running)) if interrupts_join(running, &step, waited) => {
                    self.abort_job(m);
                }
                None if !agent.state.inspect_due => self.start_step(m, rule, step),
                _ => {}
            }
        }
        let agent = &mut self.members[m].agent;
        let (state, is_idle) = (&mut agent.state, agent.doing.is_none());
        if state.takes_inspection(is_idle, now) {
            self.start_job(m, Job::Inspect);
        } else if is_idle
            && !has_step
            && let Some(job) = state.maintenance_job(None, now)
            && state.may_start(&job, now)
        {
            self.start_job(m, job);
        }
    }

    fn start_step(&mut self, m: usize, rule: &'static str, step: Step) {
        let job = Job::Step(step.clone());
        if self.members[m].agent.state.may_start(&job, self.clock(m)) {
            *self.stats.member_rules.entry(rule).or_insert(0) += 1;
            self.log(|| format!("m{m}: {rule}: {step:?}"));
            self.start_job(m, job);
        }
    }

    /// [`Bug::ShrinkDatabaseFirst`]: the primary immediately enforces the desired set instead of
    /// the one that the cluster state allows.
    fn sabotaged(&self, m: usize, next: Option<member::Next>) -> Option<member::Next> {
        let record = &self.members[m].agent.state.record;
        if self.scenario.bug != Some(Bug::ShrinkDatabaseFirst)
            || record.phase != Phase::Serving
            || record.primary.as_ref() != Some(&self.names[m])
            || !self.members[m].db.is_primary()
        {
            return next;
        }
        let voters = self.voters(m);
        let database = self.members[m].agent.state.database(self.clock(m));
        let sync = leader::desired_sync(&self.view(m, &voters), &self.names[m], &database);
        if sync != self.members[m].data.sync {
            return Some(member::Next { rule: "be-primary", step: Step::SetSync { sync } });
        }
        next.filter(|n| !matches!(n.step, Step::SetSync { .. }))
    }

    /// The guard executes a fence.
    pub fn on_fence(&mut self, m: usize, life: u64, below: Generation) {
        if !self.alive(m, life) {
            return;
        }
        if !self.guard_answers(m) {
            self.at(20 * MS, m, What::Fence { life, below });
            return;
        }
        let kill = self.members[m].guard.armed.is_some_and(|(g, _)| g < below);
        if kill && self.scenario.bug != Some(Bug::AttestWithoutKilling) {
            self.database_ends(m, false, "fenced");
        }
        let machine = &mut self.members[m];
        machine.guard.fenced_below = machine.guard.fenced_below.max(below);
        self.end_job(m, Job::Step(Step::Fence { below }), Some(Outcome::default()));
    }

    /// Runs the Raft leader's rules.
    fn lead(&mut self, m: usize) {
        if !self.members[m].raft.may_decide() {
            return;
        }
        let voters = self.voters(m);
        let mut proposal = leader::decide(&self.view(m, &voters)).proposal;
        if self.scenario.bug == Some(Bug::PromoteWithoutFencing) {
            proposal = self.hasty_promotion(m).or(proposal);
        }
        if self.scenario.bug == Some(Bug::ThirdVoterWhilePaired) && self.newest().members.len() > 2
        {
            proposal.take_if(|it| it.rule == "keep-pairing");
        }
        if self.makes_groups() {
            proposal = self.hasty_group(m).or(proposal);
        }
        if let Some(proposal) = self.mutated_proposal(m, proposal) {
            *self.stats.leader_rules.entry(proposal.rule).or_insert(0) += 1;
            self.log(|| format!("m{m}: leader proposes {}", proposal.rule));
            self.propose(m, proposal.change);
            return;
        }
        self.keep_voters(m);
    }

    /// The Raft leader's reasons for waiting, for the report of a run that does not recover.
    pub fn why_not(&self) -> String {
        let of_site = |site: usize| {
            let mut members = self.scenario.members_of(site);
            let leader =
                members.find(|m| self.members[*m].agent.up && self.members[*m].raft.may_decide());
            let Some(m) = leader else { return vec!["no Raft leader may decide".into()] };
            leader::decide(&self.view(m, &self.voters(m))).why_not.to_vec()
        };
        (0..self.committed.len()).flat_map(of_site).collect::<Vec<_>>().join("; ")
    }

    fn hasty_promotion(&self, m: usize) -> Option<leader::Proposal> {
        let voters = self.voters(m);
        let view = self.view(m, &voters);
        let Phase::Fencing { from, .. } = &view.record.phase else { return None };
        let to = view.record.data_members().find(|x| {
            x.can_lead()
                && Some(&x.name) != from.as_ref()
                && view.database(&x.name).is_some_and(|d| d.role == Role::Standby)
        })?;
        let change = Change::Promote {
            generation: view.record.generation,
            to: to.name.clone(),
            fenced: vec![],
            sync: Default::default(),
            evidence: vec!["the first standby that runs".into()],
        };
        Some(leader::Proposal { rule: "fill-vacancy", change })
    }

    /// Makes the members voters, one change at a time.
    fn keep_voters(&mut self, m: usize) {
        let now = self.clock(m);
        let machine = &mut self.members[m];
        let (raft, state) = (&mut machine.raft, &machine.agent.state);
        let wanted: BTreeSet<_> = state.record.members.values().map(|x| x.node).collect();
        let (at, mut next) = raft.voters();
        if wanted == next || at > raft.commit {
            return;
        }
        raft.learners = wanted.difference(&next).copied().collect();
        let is_hasty = self.scenario.bug == Some(Bug::ThirdVoterWhilePaired);
        match state.next_voter_change(now) {
            Some(VoterChange::Drop(node)) => next.remove(&node),
            Some(VoterChange::Add { node, .. }) if raft.caught_up(node) => next.insert(node),
            Some(VoterChange::Learn(node)) if is_hasty && raft.caught_up(node) => next.insert(node),
            _ => return,
        };
        self.log(|| format!("m{m}: voters {next:?}"));
        self.ambush_voters(m);
        let mut out = Out::new();
        self.members[m].raft.propose(Payload::Voters(next), &mut out);
        self.pump(m, out);
    }
}
