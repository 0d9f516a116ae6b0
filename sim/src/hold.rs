//! Planned stops of agents, maintenance mode, and the hold of the lease that they need.

use crate::{
    clock::MS,
    event::{Mend, What},
    scenario::Bug,
    world::World,
};
use sempre_decide::hold::Step;
use sempre_model::{command::Change, observation::Stopping};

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
        let state = &mut self.members[m].agent.state;
        (state.stopping, state.changed) = (Some(Stopping::Agent), true);
        self.wake_if_changed(m);
        let delay = self.rng.range(100, 900) * MS;
        self.at(delay, m, What::Mend(Mend::AgentExits));
    }

    /// The agent of a planned stop exits. It may stay away for longer than the hold lasts.
    pub(crate) fn agent_exits(&mut self, m: usize) {
        if self.members[m].agent.up && self.members[m].agent.state.stopping.is_some() {
            self.agent_crash(m, 12_000);
        }
    }

    /// Takes the next step of a hold.
    pub(crate) fn keep_hold(&mut self, m: usize) {
        if !self.scenario.planned_stops || !self.guard_answers(m) {
            return;
        }
        let (now, record) = (self.clock(m), self.members[m].agent.state.record.clone());
        let margin_ms = record.policy.lease_margin_ms;
        let machine = &mut self.members[m];
        let armed = machine.guard.armed.filter(|(generation, _)| *generation == record.generation);
        if let (Some((began, version)), Some(hold)) = (machine.agent.hold_proposed, record.hold)
            && hold.version > version
        {
            machine.agent.hold_proposed = None;
            let until = hold.limit_ms.map_or(u64::MAX, |limit_ms| began + limit_ms - margin_ms);
            self.set_hold(m, armed.map(|_| until));
        }
        let agent = &self.members[m].agent;
        let Some((step, lease)) = agent.state.hold_step(now).filter(|_| now >= agent.hold_retry_at)
        else {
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
                    self.set_hold(m, None);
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

    /// Begins or ends the guard's hold.
    fn set_hold(&mut self, m: usize, until: Option<u64>) {
        self.members[m].guard.held_until = until;
        self.members[m].agent.state.changed = true;
        self.watch_guard(m);
        let machine = &self.members[m];
        if let Some(deadline) = machine.guard.deadline().filter(|deadline| *deadline != u64::MAX) {
            let at = machine.clock.real(deadline).max(self.now);
            self.at_real(at, m, What::Deadline);
        }
    }
}
