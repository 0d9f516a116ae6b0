//! A member's steps in a major upgrade. The new version begins with a record on the new timeline.

use crate::{clock::MS, database::Running, steps::Then, world::World};
use sempre_decide::major_upgrade::{UpgradeStep, all_ready_for};
use sempre_model::{
    command::Change,
    major_upgrade::{Conversion, MajorUpgrade, UpgradeChange},
};

impl World {
    pub(crate) fn upgrade_stage(&mut self, m: usize, stage: u8, step: &UpgradeStep) -> Then {
        let machine = &mut self.members[m];
        if let UpgradeStep::Convert(upgrade) = step {
            return self.convert(m, stage, upgrade);
        }
        let is_ready = machine.data.conversion.take().is_some_and(|it| it.ready_unix_ms.is_some());
        if *step == UpgradeStep::Install && is_ready {
            let data = &mut machine.data;
            let end = data.append(machine.agent.state.record.upgrades.first_timeline().0, 100, 0);
            (data.flushed, data.clean_end) = (data.log.len(), data.clean_end.map(|_| end.lsn));
            self.stats.count(if self.has_sites() { "upgraded in a pair" } else { "upgraded" });
        }
        Then::Done
    }

    fn convert(&mut self, m: usize, stage: u8, upgrade: &MajorUpgrade) -> Then {
        if self.members[m].agent.state.record.upgrades.running() != Some(upgrade) {
            return Then::Done;
        }
        let mut own = Conversion { version: upgrade.version, ready_unix_ms: None, failure: None };
        if stage == 0 && self.members[m].data.conversion.replace(own.clone()).is_none() {
            return Then::Again(1, self.rng.range(50, 1_000) * MS);
        }
        let primary = self.index_of(&upgrade.primary);
        let (machine, source) = (&self.members[m], &self.members[primary].data);
        let runs = machine.db.running == Running::Up && self.net.talk(m, primary);
        let has_whole_log =
            source.clean_end == Some(machine.data.flushed_lsn()) && source.conversion.is_some();
        if stage == 1 && has_whole_log && (m == primary || runs) {
            self.database_ends(m, false, "stopped for an upgrade");
            own.ready_unix_ms = Some(0);
        } else {
            own.failure = Some("the conversion failed".into());
        }
        self.members[m].data.conversion = Some(own);
        Then::Done
    }

    /// The command's request, once all members are ready.
    pub(super) fn upgrade_commit(&self, m: usize) -> Option<Change> {
        let upgrade = self.members[m].agent.state.record.upgrades.running()?;
        all_ready_for(&self.view(m, &self.voters(m)), upgrade)?;
        Some(Change::Upgrade(UpgradeChange::Commit { version: upgrade.version }))
    }

    /// A database that accepts clients has the data of its site's version, and not the timeline of
    /// a later generation.
    pub(crate) fn check_version(&mut self, m: usize) {
        let machine = &self.members[m];
        let first = machine.agent.state.record.upgrades.first_timeline().0;
        let is_old = first > 0 && !machine.data.log.iter().any(|record| record.timeline == first);
        let is_ahead = first > 0
            && u64::from(machine.data.timeline()) > machine.agent.state.record.generation.0;
        if machine.data.admitted && (is_old || is_ahead || machine.data.conversion.is_some()) {
            self.violated("upgraded-data", format!("m{m} serves the wrong version or timeline"));
        }
    }

    /// Whether a site failover has interrupted an upgrade that the other site has committed.
    pub(crate) fn sites_differ_in_version(&self) -> bool {
        let major = |site| self.newest_of(site).cluster.as_ref()?.major_version;
        let upgrade = |site| self.newest_of(site).upgrades.last.as_ref();
        let was_interrupted = |site| {
            upgrade(site)
                .and_then(|it| it.failure.as_deref())
                .is_some_and(|failure| failure.contains("failover"))
        };
        major(0) != major(1) && (was_interrupted(0) || was_interrupted(1))
    }
}
