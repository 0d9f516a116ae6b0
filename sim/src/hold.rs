//! Planned stops of agents, maintenance mode, and the hold of the lease that they need.

use crate::{
    clock::MS,
    event::{Mend, What},
    scenario::Bug,
    world::World,
};
use sempre_decide::hold::{self, Guard, Step};
use sempre_model::command::Change;

/// A proposal without an outcome is made again after this time, ms.
const RETRY_MS: u64 = 300;

impl World {
    /// An operator stops an agent for a while, or begins maintenance mode.
    pub(crate) fn planned_stop(&mut self, m: usize) {
        if self.rng.chance(250) {
            self.stats.count("operator: maintenance mode");
            let delay = self.rng.range(500, 8_000) * MS;
            self.at(delay, 0, What::Mend(Mend::EndMaintenance));
            self.ask_any(Change::SetMaintenance(true));
            return;
        }
        let primary = self.newest().primary.as_ref().map(|primary| self.index_of(primary));
        let m = primary.filter(|_| self.rng.chance(600)).unwrap_or(m);
        self.stats.count("operator: agent stopped");
        self.log(|| format!("m{m}: FAULT the agent is told to stop"));
        self.members[m].agent.stopping = true;
        let delay = self.rng.range(100, 900) * MS;
        self.at(delay, m, What::Mend(Mend::AgentExits));
    }

    /// The agent of a planned stop exits. It may stay away for longer than the hold lasts.
    pub(crate) fn agent_exits(&mut self, m: usize) {
        if self.members[m].agent.up && self.members[m].agent.stopping {
            self.agent_crash(m, 12_000);
        }
    }

    /// Takes the next step of a hold, as the real agent does.
    pub(crate) fn keep_hold(&mut self, m: usize) {
        if !self.scenario.planned_stops || !self.guard_answers(m) {
            return;
        }
        let (now, record) = (self.clock(m), self.members[m].agent.record.clone());
        let (margin_ms, ttl_ms) = (record.policy.lease_margin_ms, record.policy.lease_ttl_ms);
        let machine = &mut self.members[m];
        let armed = machine.guard.armed.filter(|(generation, _)| *generation == record.generation);
        if let (Some((began, version)), Some(hold)) = (machine.agent.hold_proposed, record.hold)
            && hold.version > version
        {
            machine.agent.hold_proposed = None;
            let until = hold.limit_ms.map_or(u64::MAX, |limit_ms| began + limit_ms - margin_ms);
            machine.guard.held_until = armed.map(|_| until);
            self.schedule_deadline(m);
        }
        let guard = match (self.members[m].guard.held_until, armed) {
            (Some(_), _) => Guard::Holding,
            (None, Some(_)) => Guard::Ready,
            (None, None) => Guard::Unable,
        };
        let lease = self.lease_until(m).filter(|until| *until >= now + ttl_ms / 2);
        let step = hold::next(&self.view(m, &self.voters(m)), guard, lease.is_some());
        let Some(step) = step.filter(|_| now >= self.members[m].agent.hold_retry_at) else {
            return;
        };
        self.members[m].agent.hold_retry_at = now + RETRY_MS;
        self.log(|| format!("m{m}: hold: {step:?}"));
        match step {
            Step::Begin { limit_ms } => {
                // The real agent learns from the answer whether its own proposal was applied.
                let newest = self.newest().clone();
                self.members[m].agent.hold_proposed =
                    newest.hold.is_none().then_some((now, newest.version));
                self.ask_leader(m, Change::BeginHold { generation: record.generation, limit_ms });
            }
            Step::End(hold) => {
                if self.scenario.bug != Some(Bug::EndHoldWithoutRelease) {
                    if let Some(until) = lease {
                        self.on_extend(m, record.generation, until - margin_ms);
                    }
                    self.members[m].guard.held_until = None;
                    self.schedule_deadline(m);
                }
                if let Some(hold) = hold {
                    self.stats.count("hold: released");
                    self.ask_leader(
                        m,
                        Change::EndHold { version: hold.version, why: String::new() },
                    );
                }
            }
        }
    }

    fn schedule_deadline(&mut self, m: usize) {
        let machine = &self.members[m];
        if let Some(deadline) = machine.guard.deadline().filter(|deadline| *deadline != u64::MAX) {
            let at = machine.clock.real(deadline).max(self.now);
            self.at_real(at, m, What::Deadline);
        }
    }
}
