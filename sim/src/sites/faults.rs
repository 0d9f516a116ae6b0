//! The faults of a pair of sites, and the operators of both sites.

use crate::{
    clock::MS,
    event::{Mend, Process, What},
    net::PATHS,
    world::World,
};
use sempre_decide::site::takeover;
use sempre_model::{
    Phase,
    cluster_state::{Cause, Switchover},
    command::Change,
};
use std::collections::BTreeMap;

/// The interval at which an operator repeats a refused site failover, ms.
const FAILOVER_AGAIN_MS: u64 = 400;
/// How often the operator does that.
const FAILOVER_TRIES: u32 = 25;

impl World {
    /// Injects the next fault or operator action.
    pub(crate) fn site_fault(&mut self, m: usize) {
        match self.rng.range(0, 100) {
            0..35 => self.site_switchover(m),
            35..40 => self.site_failover(m, 0),
            40..48 => self.local_operator(m),
            _ => self.break_something(m),
        }
    }

    /// Makes a fault likely right after a step of a site switchover or a site failover.
    pub(crate) fn interrupt_soon(&mut self) {
        if self.storm && self.rng.chance(200) {
            let longest = [5, 100, 500][self.rng.index(3)];
            let (delay, m) = (self.rng.range(0, longest * MS), self.rng.index(self.members.len()));
            self.at(delay, m, What::Mend(Mend::Interrupt));
        }
    }

    pub(crate) fn break_something(&mut self, m: usize) {
        if !self.storm {
            return;
        }
        // The primary and the standby leader matter most.
        let record = self.newest_of(self.scenario.site_of(m));
        let leader = record.primary.as_ref().or(record.standby_leader()).map(|x| self.index_of(x));
        let m = leader.filter(|_| self.rng.chance(500)).unwrap_or(m);
        match self.rng.range(if self.has_sites() { 0 } else { 34 }, 100) {
            0..22 => self.cut_sites(),
            22..34 => self.lose_site(self.scenario.site_of(m)),
            34..46 => self.power_cut(m, 6_000),
            46..56 => self.agent_crash(m, 4_000),
            56..66 => self.database_crash(m),
            66..69 => self.guard_crash(m),
            69..74 => self.pause(m, &[Process::Agent], 5_000),
            74..78 => self.pause(m, &[Process::Database], 6_000),
            78..88 => self.partition(m),
            88..96 => self.weather(m),
            _ => self.disk_fault(m),
        }
    }

    /// Cuts the sites apart, sometimes in one direction only or with one remaining link.
    fn cut_sites(&mut self) {
        let (east, west) = (self.scenario.members_of(0), self.scenario.members_of(1));
        let kept = (self.rng.index(east.end), west.start + self.rng.index(west.len()));
        let kind = self.rng.index(8);
        let mut cuts = Vec::new();
        for (a, b) in east.flat_map(|a| west.clone().map(move |b| (a, b))) {
            let directions = match kind {
                0 => vec![(a, b)],
                1 => vec![(b, a)],
                2 if (a, b) == kept => vec![],
                _ => vec![(a, b), (b, a)],
            };
            cuts.extend(directions.iter().flat_map(|(a, b)| (0..PATHS).map(|p| (*a, *b, p))));
        }
        let lasts_ms = self.rng.range(200, 15_000);
        self.stats.count("fault: cut between the sites");
        self.log(|| format!("FAULT cut kind {kind} between the sites for {lasts_ms} ms"));
        for (a, b, path) in &cuts {
            self.net.cut(*a, *b, *path);
        }
        self.at(lasts_ms * MS, 0, What::Mend(Mend::Cuts(cuts)));
        self.alarm();
    }

    fn lose_site(&mut self, site: usize) {
        self.stats.count("fault: site lost");
        let earliest_ms = self.rng.range(300, 12_000);
        for m in self.scenario.members_of(site) {
            self.power_cut_for(m, earliest_ms, earliest_ms + 3_000);
        }
        self.alarm();
    }

    /// Operators at either site may react with a site failover, also two at the same time.
    fn alarm(&mut self) {
        for _ in 0..self.rng.index(4) {
            let (delay, m) = (self.rng.range(0, 4_000) * MS, self.rng.index(self.members.len()));
            self.at(delay, m, What::Mend(Mend::SiteFailover { tries: FAILOVER_TRIES }));
        }
    }

    fn takes_requests(&self, m: usize) -> bool {
        let machine = &self.members[m];
        self.storm && machine.agent.up && !machine.is_paused(Process::Agent)
    }

    /// `sempre site switchover`, which a standby site passes on to the other site.
    fn site_switchover(&mut self, m: usize) {
        let record = &self.members[m].agent.state.record;
        let m = record.followed_primary().map_or(m, |primary| self.index_of(primary));
        let record = &self.members[m].agent.state.record;
        if !self.takes_requests(m) || record.phase != Phase::Serving || record.switchover.is_some()
        {
            return;
        }
        match takeover::switchover_target(&self.view(m, &self.voters(m))) {
            Ok(to) => {
                self.stats.count("operator: site switchover");
                let wish = Switchover::now(Some(to));
                self.ask_leader(m, Change::RequestSwitchover(wish));
            }
            Err(_) => self.stats.count("operator: site switchover refused"),
        }
    }

    /// `sempre site failover` on member `m`.
    pub(crate) fn site_failover(&mut self, m: usize, tries: u32) {
        if !self.takes_requests(m) || !self.members[m].agent.state.record.is_standby_site() {
            return;
        }
        let voters = self.voters(m);
        let view = self.view(m, &voters);
        let position =
            takeover::position_in_upgrade(&view).or(takeover::failover_position(&view).ok());
        let Some(position) = position.filter(|_| takeover::sign_of_life(&view).is_none()) else {
            match tries.checked_sub(1) {
                Some(tries) => {
                    self.at(FAILOVER_AGAIN_MS * MS, m, What::Mend(Mend::SiteFailover { tries }));
                }
                None => self.stats.count("operator: site failover refused"),
            }
            return;
        };
        let change = takeover::failover(&view, view.record.sites.epoch, position.clone());
        self.stats.count("operator: site failover");
        self.log(|| format!("m{m}: site failover announces {position:?}"));
        let change = self.mutated_failover(change);
        self.ask_leader(m, change.into());
    }

    /// An action within the site of `m`, which a standby site may refuse.
    fn local_operator(&mut self, m: usize) {
        if !self.takes_requests(m) {
            return;
        }
        self.stats.count("operator: action within a site");
        let name = self.names[m].clone();
        let change = match self.rng.index(6) {
            0 | 1 => Change::RequestSwitchover(Switchover::now(None)),
            2 => Change::BeginFailover {
                expect: self.members[m].agent.state.record.generation,
                cause: Cause::Manual,
                target: None,
                allow_data_loss: false,
                served_until_unix_ms: self.unix_ms(),
                evidence: vec!["by hand".into()],
            },
            3 => Change::RequestRestart(name),
            4 => Change::CancelSwitchover,
            _ => {
                let value = Some(format!("{}MB", self.rng.range(1, 64)));
                Change::SetParameters { parameters: BTreeMap::from([("work_mem".into(), value)]) }
            }
        };
        self.ask_leader(m, change);
    }
}
