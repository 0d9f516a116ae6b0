//! Two voters and a tie-breaker, whose requests are late, lost and repeated.

mod faults;

use crate::{
    clock::{MS, Micros},
    event::What,
    raft::{Out, Payload},
    rng::Rng,
    scenario::{Bug, Kind, Scenario},
    stats::Stats,
    world::World,
};
use sempre_decide::tie_breaker::{self, Claimant, Request, Step};
use sempre_model::{
    ClusterState, Command, NodeId, Observation,
    command::Change,
    observation::{DiskState, Stopping},
    tie_breaker::{LogTail, TieChange, TieReport},
};
use std::collections::BTreeMap;

/// A claim without an answer is given up after this time, ms.
const TIMEOUT_MS: u64 = 1_500;

/// The store of the claims, and the faults that concern it.
#[derive(Debug, Default)]
pub struct Bucket {
    claims: BTreeMap<String, NodeId>,
    /// The end of each member's outage.
    unreachable_until: [Micros; 3],
    /// Requests are late, lost and repeated until then.
    unreliable_until: Micros,
    /// A fault follows some proposals until then.
    ambush_until: Micros,
}

/// The agent's volatile state.
#[derive(Debug, Default)]
pub struct Claims {
    token: u64,
    outcomes: BTreeMap<String, bool>,
    /// A request or a write is in progress until then.
    busy_until: Option<Micros>,
}

/// An event of the tie-breaker.
#[derive(Clone, Debug)]
pub enum TieEvent {
    /// The claim with this name reaches the store.
    Put(String, NodeId),
    /// The member learns whether it has won.
    Answer(String, bool),
    /// Raft has stopped for the write of a winner whose log ended here.
    Write((u64, NodeId, u64)),
}

impl Scenario {
    /// Two members with a tie-breaker. In some seeds a third one joins and leaves.
    pub fn with_tie_breaker(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(23) ^ 0x71E);
        let mut base = Self::with_standbys(seed, None);
        base.policy.sync_count = 1;
        base.policy.agent_restart_ms = 1_000;
        base.policy.startup_grace_ms = [1_000, 3_000, 10_000][rng.index(3)];
        base.policy.lease_ttl_ms = [2_000, 2_000, 5_000][rng.index(3)];
        let members =
            if rng.chance(150) || bug == Some(Bug::ThirdVoterWhilePaired) { 3 } else { 2 };
        Self {
            tie_breaker: true,
            kind: Kind::Storm,
            members,
            witness: members == 3 && rng.chance(500),
            planned_stops: rng.chance(300),
            rollbacks: false,
            spare: None,
            clients: 2,
            stubborn: 1,
            bug,
            ..base
        }
    }
}

/// The rules that no seed reached.
pub fn unreached(stats: &Stats) -> Vec<String> {
    let rules = tie_breaker::RULES.iter().map(|(rule, _)| *rule).chain(["continue-alone"]);
    rules.filter(|rule| !stats.member_rules.contains_key(rule)).map(str::to_owned).collect()
}

/// Applies the injected bugs to an observation. Every other planned stop is announced as that of the
/// whole member.
pub(crate) fn alter_observation(scenario: &Scenario, life: u64, own: &mut Observation) {
    if let Some(report) = &mut own.tie_breaker {
        report.is_settled |= scenario.bug == Some(Bug::PairDuringLease);
        own.stopping =
            own.stopping.map(|it| if life.is_multiple_of(2) { Stopping::Member } else { it });
    }
    if scenario.bug == Some(Bug::WinnerForgetsGrant) && own.voters.len() == 1 {
        own.old_grant_ms = 0;
    }
}

impl World {
    /// Passes the state of the claims and of the store to the agent.
    pub(crate) fn update_tie_report(&mut self, m: usize) {
        if !self.scenario.tie_breaker {
            return;
        }
        let error = (self.storm && self.now < self.bucket.unreachable_until[m]).then(String::new);
        let agent = &mut self.members[m].agent;
        let token = agent.claims.token;
        agent.state.tie_breaker.report =
            TieReport { token, error, tested_unix_ms: Some(0), ..TieReport::default() };
    }

    fn log_tail(&self, m: usize) -> LogTail {
        let (raft, bug) = (&self.members[m].raft, self.scenario.bug);
        let mut state = ClusterState::clone(&self.members[m].agent.state.record);
        let (mut tie_breakers, mut voters) = (vec![state.tie_breaker.clone()], Vec::new());
        for (index, entry) in raft.log.iter().enumerate() {
            let is_applied = index < raft.applied as usize;
            match &*entry.payload {
                Payload::Voters(set) if is_applied => voters = vec![set.clone()],
                Payload::Voters(set) => voters.push(set.clone()),
                Payload::Command(command) if !is_applied && state.apply(command).is_ok() => {
                    tie_breakers.push(state.tie_breaker.clone());
                }
                _ => {}
            }
        }
        tie_breakers.dedup();
        match bug {
            Some(Bug::ClaimOnlyApplied) => tie_breakers.truncate(1),
            Some(Bug::ClaimOnlyNewest) => tie_breakers = vec![state.tie_breaker.clone()],
            _ => {}
        }
        let last = (raft.log.last().map_or(0, |entry| entry.term), 0, raft.last_index());
        LogTail { last, tie_breakers, voters, state }
    }

    /// Takes the next step of a member that misses the other voter.
    pub(crate) fn break_tie(&mut self, m: usize) {
        let claims = &mut self.members[m].agent.claims;
        if !self.scenario.tie_breaker || claims.busy_until.is_some_and(|until| self.now < until) {
            return;
        }
        if claims.busy_until.take().is_some() {
            claims.token += 1;
            self.members[m].agent.state.changed = true;
        }
        let voters = self.voters(m);
        let view = self.view(m, &voters);
        let Some(why) = tie_breaker::missed_voter(&view) else { return };
        let (tail, machine) = (self.log_tail(m), &self.members[m]);
        let (node, life, outcomes) =
            (machine.node, machine.agent.life, &machine.agent.claims.outcomes);
        // Safety must not depend on the rules that an operator can override.
        let request =
            if self.scenario.seed.is_multiple_of(8) { Request::AcceptLoss } else { Request::None };
        let (rule, step) =
            tie_breaker::next(&Claimant { view: &view, node, tail: &tail, outcomes, request });
        *self.stats.member_rules.entry(rule).or_insert(0) += 1;
        match step {
            Step::Wait(_) | Step::WouldLose(..) => return,
            Step::Claim(name) => {
                self.log(|| format!("m{m}: claims {name}: {why}"));
                self.carry(m, life, TieEvent::Put(name, node));
            }
            Step::ContinueAlone => {
                let delay = self.rng.range(0, 10 * machine.disk.flush_us);
                self.at(delay, m, What::Tie(life, TieEvent::Write(tail.last)));
            }
        }
        let claims = &mut self.members[m].agent.claims;
        claims.token += 1;
        claims.busy_until = Some(self.now + TIMEOUT_MS * MS);
        self.members[m].agent.state.changed = true;
        self.restart_in_step(m);
    }

    /// Carries a request to the store, or an answer back.
    fn carry(&mut self, m: usize, life: u64, event: TieEvent) {
        let is_unreliable = self.storm && self.now < self.bucket.unreliable_until;
        let copies = match self.storm && self.now < self.bucket.unreachable_until[m] {
            true => 0,
            false if is_unreliable => self.rng.index(3),
            false => 1,
        };
        self.stats.count(
            ["claim: message lost", "claim: message sent", "claim: message repeated"][copies],
        );
        for _ in 0..copies {
            let longest_ms = if is_unreliable && self.rng.chance(500) { 8_000 } else { 80 };
            let delay = self.rng.range(MS, longest_ms * MS);
            self.at(delay, m, What::Tie(life, event.clone()));
        }
    }

    pub(crate) fn on_tie_event(&mut self, m: usize, life: u64, event: TieEvent) {
        match event {
            TieEvent::Put(name, node) => {
                if self.scenario.bug == Some(Bug::ClaimVanishes) {
                    self.bucket.claims.clear();
                }
                let winner = *self.bucket.claims.entry(name.clone()).or_insert(node);
                return self.carry(m, life, TieEvent::Answer(name, winner == node));
            }
            _ if !self.alive(m, life) => return,
            TieEvent::Answer(name, has_won) => {
                self.log(|| format!("m{m}: has won {name}: {has_won}"));
                self.members[m].agent.claims.outcomes.insert(name, has_won);
            }
            TieEvent::Write(_) if self.members[m].disk.state != DiskState::Healthy => return,
            TieEvent::Write(last) if last == self.log_tail(m).last => self.continue_alone(m),
            TieEvent::Write(_) => self.stats.count("claim: the log changed"),
        }
        self.members[m].agent.claims.busy_until = Some(self.now);
        self.act(m);
    }

    fn continue_alone(&mut self, m: usize) {
        self.log(|| format!("m{m}: continues alone"));
        let is_primary = self.newest().primary.as_ref() == Some(&self.names[m]);
        self.stats.count(if is_primary {
            "claim: the primary won"
        } else {
            "claim: a standby won"
        });
        let change =
            Change::TieBreaker(TieChange::Won { node: self.members[m].node, why: String::new() });
        let command = Command { at_unix_ms: self.unix_ms(), change };
        let (raft, mut out) = (&mut self.members[m].raft, Out::new());
        if self.scenario.bug == Some(Bug::WinnerDropsLogTail) {
            raft.log.truncate(raft.commit as usize);
        }
        raft.continue_alone(command, self.now, &mut out);
        self.pump(m, out);
        self.restart_in_step(m);
    }

    /// Checks that two voters are paired again, and that no old claim would block one of them.
    pub(crate) fn paired_again(&self) -> Result<(), String> {
        let known = &self.newest().tie_breaker;
        let is_free =
            known.claim_name().is_some_and(|name| !self.bucket.claims.contains_key(&name));
        match known.place.is_none() || self.members.len() > 2 || is_free {
            true => Ok(()),
            false => Err(format!("the voters have no unclaimed pairing: {known:?}")),
        }
    }
}
