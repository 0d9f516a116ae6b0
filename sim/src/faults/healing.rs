//! Ends faults, and checks that the cluster has recovered.

use crate::{
    clock::MS,
    event::{Mend, Process, What},
    net::PATHS,
    world::World,
};
use sempre_model::{Phase, SyncSet, command::Change, observation::DiskState};

impl World {
    /// A fault ends.
    pub fn on_mend(&mut self, m: usize, mend: Mend) {
        match mend {
            Mend::Power => {
                if !self.members[m].powered {
                    self.log(|| format!("m{m}: power is back"));
                    self.members[m].powered = true;
                    self.members[m].guard.up = true;
                    self.at(0, m, What::AgentStarts);
                }
            }
            Mend::Cuts(cuts) => {
                for (a, b, path) in cuts {
                    self.net.mend(a, b, path);
                }
            }
            Mend::Silence => {
                let others = (0..self.members.len()).filter(|o| *o != m);
                let cuts: Vec<_> =
                    others.flat_map(|o| (0..PATHS).map(move |path| (m, o, path))).collect();
                if !self.storm {
                    return;
                }
                for (a, b, path) in &cuts {
                    self.net.cut(*a, *b, *path);
                }
                let delay = self.rng.range(1_000, 5_000) * MS;
                self.at(delay, 0, What::Mend(Mend::Cuts(cuts)));
            }
            Mend::Strand { old, generation, tries } => self.strand_on(old, generation, tries),
            Mend::Unheard { tries } => self.unheard_again(tries),
            Mend::Dark if self.storm => self.power_cut_all(),
            Mend::CrashAgent if self.storm => self.agent_crash(m, 2_000),
            Mend::CutOff if self.storm => self.cut_off(m),
            Mend::Dark | Mend::CrashAgent | Mend::CutOff => {}
            Mend::SetLease(ttl_ms) => self.set_lease(ttl_ms),
            Mend::Rejoin => self.announce(m),
            Mend::Weather => {
                (self.net.loss, self.net.twice, self.net.slow) = (0, 0, 0);
                (self.net.slow_at, self.net.late_at) = (None, None);
            }
            Mend::Disk => {
                let now = self.now;
                let disk = &mut self.members[m].disk;
                disk.state = DiskState::Healthy;
                disk.since = now;
                disk.flush_us = 3 * MS;
            }
            Mend::Interrupt => self.break_something(m),
            Mend::SiteFailover { tries } => self.site_failover(m, tries),
            Mend::AgentExits => self.agent_exits(m),
            Mend::EndMaintenance => self.ask_any(Change::SetMaintenance(false)),
            Mend::Unpause => self.ask_any(Change::SetPaused(false)),
        }
    }

    /// Ends all faults. The cluster must now recover by itself.
    pub fn heal(&mut self) {
        if self.storm {
            self.log(|| "all faults end".into());
            self.set_healing();
            self.net.heal();
            self.repository.hangs_until = 0;
        }
        for m in 0..self.members.len() {
            self.on_mend(m, Mend::Disk);
            self.on_mend(m, Mend::Power);
            for process in [Process::Database, Process::Guard, Process::Agent] {
                self.resume(m, process);
            }
            if !self.members[m].agent.up {
                self.at(0, m, What::AgentStarts);
            }
            // A replaced member repeats its request until it is admitted.
            let node = self.members[m].node;
            let record = self.newest_of(self.scenario.site_of(m));
            if record.members.get(&self.names[m]).is_none_or(|x| x.node != node) {
                self.announce(m);
            }
        }
        if self.newest().maintenance.is_some() {
            self.ask_any(Change::SetMaintenance(false));
        } else if self.newest().paused {
            self.ask_any(Change::SetPaused(false));
        }
        if !self.has_sites() {
            self.accept_loss();
            self.accept_rollback();
        }
        self.at(1_000 * MS, 0, What::Heal);
    }

    /// Checks that the primary serves, all standbys stream, and a new write was acknowledged.
    pub fn recovered(&self) -> Result<(), String> {
        self.operations_ended()?;
        self.paired_again()?;
        if self.has_sites() {
            return self.sites_recovered();
        }
        let record = self.newest();
        let Some(primary) = record.primary.as_ref().filter(|_| record.phase == Phase::Serving)
        else {
            return Err(format!("the cluster is {}", record.phase.name()));
        };
        if let Some(why) = record.promotion_barrier() {
            return Err(why.into());
        }
        let m = self.index_of(primary);
        if self.makes_groups() {
            self.group_recovered(record)?;
        }
        if !self.takes_clients(m) || !self.routed(m) {
            return Err(format!("{primary} lets no clients in"));
        }
        if self.oracle.acked_at < self.healing_since() + 500 * MS {
            return Err("no write was acknowledged".into());
        }
        for (m, machine) in self.members.iter().enumerate() {
            let name = &self.names[m];
            if record.members.get(name).is_none_or(|x| x.node != machine.node) {
                return Err(format!("{name} is not let in again"));
            }
            if !machine.raft.voters().1.contains(&machine.node) {
                return Err(format!("{name} does not vote"));
            }
            if machine.data.astray {
                return Err(format!("{name} still has errant transactions"));
            }
            let streams = machine.db.receiver.as_ref().is_some_and(|r| r.streaming);
            let spare = self.scenario.spare == Some(m) && !machine.data.present;
            if !self.makes_groups() && machine.has_database && name != primary && !streams && !spare
            {
                return Err(format!("{name} does not stream"));
            }
        }
        if !self.makes_groups()
            && record.sync.k == 0
            && record.policy.sync_count > 0
            && self.scenario.keeps_commits()
        {
            let able = record
                .data_members()
                .filter(|x| x.can_sync() && x.name != *primary)
                .filter(|x| !x.tags.spare || self.members[self.index_of(&x.name)].data.present)
                .count();
            if able > 0 && record.sync == SyncSet::default() {
                return Err("nothing is in the sync set".into());
            }
        }
        Ok(())
    }
}
