//! Faults of machines, disks and processes.

use crate::{
    clock::MS,
    event::{Mend, Process, What},
    world::World,
};
use sempre_model::observation::DiskState;

impl World {
    pub(crate) fn agent_crash(&mut self, m: usize, longest_ms: u64) {
        self.stats.count("fault: agent crash");
        self.log(|| format!("m{m}: FAULT agent crashes"));
        self.agent_ends(m);
        let delay = self.rng.range(20, longest_ms) * MS;
        self.at(delay, m, What::AgentStarts);
    }

    pub(crate) fn agent_ends(&mut self, m: usize) {
        let machine = &mut self.members[m];
        machine.agent.up = false;
        machine.paused[Process::Agent as usize] = false;
        machine.deferred.retain(|e| e.process() != Some(Process::Agent));
    }

    pub(crate) fn guard_crash(&mut self, m: usize) {
        self.stats.count("fault: guard crash");
        self.log(|| format!("m{m}: FAULT guard crashes"));
        self.guard_ends(m);
    }

    /// The kernel ends the database with its guard.
    pub(crate) fn guard_ends(&mut self, m: usize) {
        self.database_ends(m, false, "its guard is gone");
        let machine = &mut self.members[m];
        machine.guard.up = false;
        machine.guard.armed = None;
        machine.guard.last_exit = None;
        machine.paused[Process::Guard as usize] = false;
        machine.paused[Process::Database as usize] = false;
        machine.db.hung_since = None;
        machine.deferred.retain(|e| e.process() == Some(Process::Agent));
    }

    pub(crate) fn database_crash(&mut self, m: usize) {
        self.stats.count("fault: database crash");
        self.log(|| format!("m{m}: FAULT database crashes"));
        self.members[m].paused[Process::Database as usize] = false;
        self.members[m].db.hung_since = None;
        self.database_ends(m, true, "crashed");
        self.act(m);
    }

    pub(crate) fn power_cut(&mut self, m: usize, longest_ms: u64) {
        self.power_cut_for(m, 300, longest_ms);
    }

    pub(crate) fn power_cut_for(&mut self, m: usize, shortest_ms: u64, longest_ms: u64) {
        if !self.members[m].powered {
            return;
        }
        self.stats.count("fault: power cut");
        self.log(|| format!("m{m}: FAULT power cut"));
        self.agent_ends(m);
        self.guard_ends(m);
        let now = self.now;
        let machine = &mut self.members[m];
        machine.powered = false;
        machine.archiver = None;
        machine.deferred.clear();
        machine.data.lose_unflushed();
        machine.clock = machine.clock.rebooted(now);
        let delay = self.rng.range(shortest_ms, longest_ms) * MS;
        self.at(delay, m, What::Mend(Mend::Power));
    }

    pub(crate) fn power_cut_all(&mut self) {
        self.stats.count("fault: power cut of all");
        for m in 0..self.members.len() {
            self.power_cut(m, 3_000);
        }
    }

    pub(crate) fn pause(&mut self, m: usize, processes: &[Process], longest_ms: u64) {
        let delay = self.rng.range(100, longest_ms) * MS;
        let now = self.now;
        self.stats.count(match processes {
            [Process::Agent] => "fault: agent paused",
            [Process::Guard] => "fault: guard paused",
            [Process::Database] => "fault: database hung",
            _ => "fault: machine paused",
        });
        for (order, process) in processes.iter().rev().enumerate() {
            if self.members[m].is_paused(*process) {
                continue;
            }
            self.log(|| format!("m{m}: FAULT {process:?} paused"));
            self.members[m].paused[*process as usize] = true;
            if *process == Process::Database {
                self.members[m].db.hung_since = Some(now);
            }
            // After a pause of the whole machine, the processes resume one by one.
            self.at(delay + order as u64 * 500, m, What::Resume(*process));
        }
    }

    pub(crate) fn disk_fault(&mut self, m: usize) {
        self.stats.count("fault: disk");
        let now = self.now;
        let disk = &mut self.members[m].disk;
        match self.rng.index(4) {
            0 => disk.flush_us = 300 * MS,
            1 => disk.state = DiskState::Stalled,
            2 => disk.state = DiskState::Full,
            _ => disk.state = DiskState::Failing("input/output error".into()),
        }
        disk.since = now;
        let state = self.members[m].disk.state.clone();
        self.log(|| format!("m{m}: FAULT disk {state:?} or slow"));
        if matches!(state, DiskState::Failing(_)) {
            self.database_crash(m);
        }
        let delay = self.rng.range(500, 6_000) * MS;
        self.at(delay, m, What::Mend(Mend::Disk));
    }

    /// All wall clocks jump forward or backward.
    pub(crate) fn clocks_jump(&mut self) {
        self.stats.count("fault: wall clocks jump");
        let hours = self.rng.range(0, 100) as i64 - 50;
        self.wall_jump_ms = hours * 3_600_000;
        self.log(|| format!("FAULT the wall clocks are {hours} hours wrong"));
    }
}
