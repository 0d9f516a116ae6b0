//! Random faults and operator actions, and their repair.

mod healing;
mod machines;
mod network;
mod operator;
mod replaced;
pub(crate) mod rollback;
mod stranded;

use crate::{
    clock::MS,
    database::Running,
    event::{Process, What},
    scenario::Kind,
    world::World,
};

impl World {
    /// Injects the next fault.
    pub fn on_fault(&mut self) {
        if !self.storm {
            return;
        }
        let every = self.scenario.fault_every_ms;
        let pause = self.rng.range(every / 4, every * 2) * MS;
        self.at(pause, 0, What::Fault);
        let m = self.rng.index(self.members.len());
        if self.scenario.operations && self.rng.chance(650) {
            self.request_operation(m);
            return;
        }
        if self.scenario.tie_breaker && self.rng.chance(450) {
            self.tie_fault(m);
            return;
        }
        if self.has_sites() {
            self.site_fault(m);
            return;
        }
        if self.scenario.outsiders && self.rng.chance(250) {
            self.add_outsider(m);
            return;
        }
        if self.scenario.rollbacks && self.rng.chance(500) {
            self.rollback_fault(m);
            return;
        }
        if self.scenario.restores && self.rng.chance(100) {
            self.order_restore();
            return;
        }
        if self.scenario.archive && self.rng.chance(80) {
            self.archive_fault();
            return;
        }
        if self.scenario.kind == Kind::Calm {
            self.calm_fault(m);
            return;
        }
        if self.makes_groups() && self.rng.chance(150) {
            self.group_fault(m);
            return;
        }
        if self.scenario.planned_stops && self.rng.chance(300) {
            self.planned_stop(m);
            return;
        }
        if self.scenario.written_on && self.rng.chance(200) {
            self.write_on_standby(m);
            return;
        }
        match self.rng.range(0, 100) {
            0..8 => self.agent_crash(m, 4_000),
            8..13 => self.guard_crash(m),
            13..23 => self.database_crash(m),
            23..32 => self.power_cut(m, 6_000),
            32..37 => self.pause(m, &[Process::Agent], 5_000),
            37..41 if self.scenario.pause_guard_alone => self.pause(m, &[Process::Guard], 5_000),
            41..46 => {
                self.pause(m, &[Process::Agent, Process::Guard, Process::Database], 5_000);
            }
            46..51 => self.pause(m, &[Process::Database], 6_000),
            51..65 => self.partition(m),
            65..69 => self.weather(m),
            69..73 => self.fade(m),
            73..79 => self.disk_fault(m),
            79..81 => self.replace(m),
            81..82 => self.take_out(m),
            82..83 => self.power_cut_all(),
            83..85 => self.strand(),
            85..86 => self.clocks_jump(),
            86..88 => self.unheard(),
            _ => self.operator(),
        }
    }

    /// Injects only faults that must have no effect, according to rule 4.
    fn calm_fault(&mut self, m: usize) {
        let leader = (0..self.members.len())
            .find(|x| self.members[*x].raft.role == crate::raft::Role::Leader);
        let all_up = self.members.iter().all(|x| {
            x.powered
                && x.agent.up
                && !x.is_paused(Process::Agent)
                && (!x.has_database || x.db.running == Running::Up)
        });
        if !all_up || self.now_ms() < 6_000 {
            return;
        }
        match self.rng.range(0, 4) {
            0 => self.agent_crash(m, 500),
            1 => self.agent_crash(leader.unwrap_or(m), 500),
            2 if m != 0 => self.pause(m, &[Process::Agent], 1_500),
            3 if m != 0 && self.scenario.members > 3 => self.power_cut(m, 2_000),
            _ => {
                if let Some(leader) = leader.filter(|l| *l != 0) {
                    self.pause(leader, &[Process::Agent], 3_000);
                }
            }
        }
    }
}
