//! The faults and the operator's actions that concern a tie-breaker.

use crate::{
    archive::REPOSITORY,
    clock::MS,
    event::{Mend, What},
    world::{Machine, World},
};
use sempre_decide::tie_breaker::pairing;
use sempre_model::{
    Policy,
    command::Change,
    tie_breaker::{Place, TieChange},
};

impl World {
    pub(crate) fn tie_fault(&mut self, m: usize) {
        let lasts_ms = self.rng.range(300, 8_000);
        let until = self.now + lasts_ms * MS;
        match self.rng.range(0, 100) {
            0..30 if self.members.len() == 3 && self.newest().members.len() == 2 => {
                self.announce(m)
            }
            0..30 if self.members.len() == 3 => self.take_out(m),
            0..35 => self.isolate(m, lasts_ms),
            35..50 => {
                self.stats.count("fault: tie-breaker unreachable");
                self.bucket.unreachable_until[m] = until + 2_000 * MS;
                self.isolate(m, lasts_ms);
            }
            50..70 => {
                self.stats.count("fault: tie-breaker unreliable");
                self.bucket.unreliable_until = until;
                self.isolate(m, lasts_ms / 4);
            }
            70..76 => self.long_lease_alone(),
            76..96 => {
                self.bucket.ambush_until = until;
                self.agent_crash(m, 400);
            }
            // The command needs both members.
            _ if self.members.iter().any(|it| it.raft.log.is_empty()) => {}
            _ => {
                self.stats.count("operator: tie-breaker changed");
                let place = Place { repository: REPOSITORY.into(), directory: self.now };
                let place = self.rng.chance(700).then_some(place);
                self.ask_any(Change::TieBreaker(TieChange::Set(place)));
            }
        }
    }

    /// The primary grants itself a long lease while it is alone, and is cut off again during that lease.
    fn long_lease_alone(&mut self) {
        let Some(primary) = self.newest().primary.as_ref().map(|name| self.index_of(name)) else {
            return;
        };
        self.isolate(primary, 1_600);
        for (after_ms, next) in
            [(900, Mend::SetLease(8_000)), (1_400, Mend::SetLease(1_200)), (3_000, Mend::CutOff)]
        {
            self.at(after_ms * MS, primary, What::Mend(next));
        }
    }

    pub(crate) fn set_lease(&mut self, lease_ttl_ms: u64) {
        let policy = Box::new(Policy { lease_ttl_ms, ..self.newest().policy.clone() });
        self.ask_any(Change::SetPolicy { policy, expect_version: None });
    }

    /// Whether the primary can continue without an operator if the standby `m` is destroyed now.
    pub(crate) fn can_spare(&self, m: usize) -> bool {
        let is_calm = |x: &Machine| {
            x.raft.log.len() == self.committed[0].len() && x.raft.applied == x.raft.last_index()
        };
        let is_ready = |m: usize| {
            self.members[m].agent.claims.busy_until.is_none()
                && pairing::is_ready(&self.view(m, &self.voters(m)))
        };
        !self.scenario.tie_breaker
            || self.members.len() > 2
            || self.members.iter().all(is_calm)
                && is_ready(m)
                && !self.scenario.restores
                && !self.disk_lost
    }

    /// Sometimes ends the agent in the step that it has just begun.
    pub(super) fn restart_in_step(&mut self, m: usize) {
        if self.storm && self.rng.chance(60) {
            let delay = self.rng.range(0, 60 * MS);
            self.at(delay, m, What::Mend(Mend::CrashAgent));
        }
    }

    /// Sometimes cuts the link while a new Raft entry is on its way.
    pub(crate) fn ambush(&mut self, m: usize) {
        if self.storm && self.now < self.bucket.ambush_until && self.rng.chance(400) {
            let delay = self.rng.range(0, 6 * MS);
            self.at(delay, m, What::Mend(Mend::CutOff));
        }
    }

    /// Sometimes cuts another member off before it learns of the voters that `m` proposes.
    pub(crate) fn ambush_voters(&mut self, m: usize) {
        if self.scenario.tie_breaker && self.members.len() > 2 && self.storm && self.rng.chance(300)
        {
            self.cut_off(usize::from(m == 0));
        }
    }

    /// Cuts a member off from the others, and sometimes from the tie-breaker.
    pub(crate) fn cut_off(&mut self, m: usize) {
        self.stats.count("fault: cut during a change");
        self.log(|| format!("m{m}: FAULT cut off"));
        if self.rng.chance(400) {
            self.bucket.unreachable_until[m] = self.now + 6_000 * MS;
        }
        self.isolate(m, 6_000);
    }
}
