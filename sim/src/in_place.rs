//! In-place restores during faults, and their invariants: the new primary has exactly the requested
//! data, and a cancelled restore loses nothing.

use crate::{
    archive::REPOSITORY, clock::MS, database::Data, scenario::Bug, steps::Then, world::World,
};
use sempre_decide::member::{Next, Step};
use sempre_model::{
    ClusterState, Lsn, Timeline,
    backup::{BackupChange, InPlace, InPlaceChange, RecoveryTarget, Restored, TargetPoint},
    command::Change,
    observation::DiskState,
};

impl World {
    /// Requests a restore to a random point on a random timeline, or cancels the one in progress.
    pub(crate) fn order_restore(&mut self) {
        let record = self.newest().clone();
        if record.backups.in_place.is_some() && self.rng.chance(300) {
            self.stats.count("operator: restore in place given up");
            let change = InPlaceChange::GiveUp { version: None, why: "by hand".into() };
            self.ask_any(Change::Backup(Box::new(BackupChange::InPlace(change))));
            return;
        }
        let member = self.rng.index(self.members.len());
        let ends = self.repository.ends();
        if ends.is_empty() || !self.members[member].has_database {
            return;
        }
        // Prefer the newest points of the newest timelines.
        let back = self.rng.index(ends.len().min(60));
        let (timeline, lsn) = ends[ends.len() - 1 - back];
        if Timeline(timeline) < record.upgrades.first_timeline() {
            return;
        }
        self.stats.count("operator: restore in place");
        self.log(|| format!("FAULT m{member} is to be restored in place to {lsn} of {timeline}"));
        let change = InPlaceChange::Order {
            member: self.names[member].clone(),
            repository: REPOSITORY.into(),
            needs_trial: false,
            moment: RecoveryTarget {
                stop_at_gap: false,
                archived_unix_ms: None,
                goal: TargetPoint::Lsn(Lsn(lsn)),
                backup: None,
                timeline: Some(Timeline(timeline)),
            },
        };
        self.ask_any(Change::Backup(Box::new(BackupChange::InPlace(change))));
    }

    /// Executes the restore on its member.
    pub(crate) fn restore_in_place(&mut self, m: usize, stage: u8, order: &InPlace) -> Then {
        if stage == 0 {
            self.database_ends(m, false, "stopped to be restored in place");
            self.members[m].data = Data::default();
            return Then::Again(1, self.rng.range(300, 4_000) * MS);
        }
        let Some((timeline, lsn)) = goal(order) else { return Then::Failed };
        let Some(log) = self.repository.up_to(timeline, lsn).map(<[_]>::to_vec) else {
            return Then::Failed;
        };
        // The target may precede the start of the requested timeline.
        let timeline = log.last().map_or(timeline, |r| Timeline(r.timeline));
        let machine = &mut self.members[m];
        if machine.disk.state != DiskState::Healthy {
            return Then::Failed;
        }
        machine.data = Data {
            present: true,
            flushed: log.len(),
            log,
            timeline_known: timeline.0,
            restored: Some(Restored { version: order.version, timeline, lsn }),
            ..Default::default()
        };
        self.stats.count("restored in place");
        self.log(|| format!("m{m}: restored in place up to {lsn} of {timeline}"));
        Then::Done
    }

    /// [`Bug::RestoreWhileReliedOn`]: its member does not wait until no commit relies on it.
    pub(crate) fn hasty_restore(&self, m: usize) -> Option<Next> {
        let order = self.members[m].agent.state.record.backups.in_place.as_ref()?;
        let mine = order.member == self.names[m] && !order.has_begun();
        let already = self.members[m].data.restored.is_some_and(|r| r.version == order.version);
        let hasty = self.scenario.bug == Some(Bug::RestoreWhileReliedOn) && mine && !already;
        let standby = self.members[m].guard.armed.is_none();
        let step = Step::RestoreInPlace(order.clone());
        (hasty && standby).then_some(Next { rule: "restore-in-place", step })
    }

    /// Checks a member that is promoted after a restore. It has the log up to the target. Beyond
    /// that it has only its own records from an earlier, unconfirmed promotion for the same
    /// restore.
    pub(crate) fn check_restored(&mut self, before: &ClusterState, after: &ClusterState) {
        let (Some(order), Some(primary)) = (before.decisive_restore(), &after.primary) else {
            return self.violated("restored-exactly", "nothing was ordered".into());
        };
        let Some((timeline, lsn)) = goal(order) else { return };
        let m = self.index_of(primary);
        let kept = self.repository.up_to(timeline, lsn).and_then(|log| log.last());
        let served = before.history.last().map_or(0, |h| h.timeline.0);
        let data = &self.members[m].data;
        let behind = data.log.iter().filter(|r| r.lsn > lsn.0);
        let exact = kept.is_some_and(|end| data.contains(end.lsn, end.hash))
            && behind.clone().all(|r| r.timeline > served);
        if order.member != *primary || !exact {
            let end = data.end_lsn();
            self.violated(
                "restored-exactly",
                format!("m{m} has {end}, and was to be restored to {lsn} of {timeline}"),
            );
        }
    }
}

fn goal(order: &InPlace) -> Option<(Timeline, Lsn)> {
    match (&order.moment.goal, order.moment.timeline) {
        (TargetPoint::Lsn(lsn), Some(timeline)) => Some((timeline, *lsn)),
        _ => None,
    }
}
