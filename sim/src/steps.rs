//! The simulated executor. A step runs in stages that take time, and a crash, pause or partition
//! can interrupt any of them.

use crate::{
    clock::MS,
    database::Running,
    event::{Process, What},
    world::World,
};
use sempre_decide::member::Step;
use sempre_model::{
    Generation, Lsn, SyncSet, Timeline,
    command::Change,
    observation::{DiskState, Role},
};

/// How long a clone or a WAL comparison waits for its source, µs.
const COPY_TRIES_US: u64 = 500 * MS;
/// A clean shutdown waits this long for its standbys, ms.
const SHUTDOWN_MS: u64 = 3_000;

/// The result of a stage.
pub(crate) enum Then {
    /// Another stage, after so long.
    Again(u8, u64),
    /// It is done.
    Done,
    /// The step failed, and is retried after a delay.
    Failed,
}

impl World {
    /// Whether the guard responds to its agent.
    pub fn guard_answers(&self, m: usize) -> bool {
        self.members[m].guard.up && !self.members[m].is_paused(Process::Guard)
    }

    pub(crate) fn stage(
        &mut self,
        m: usize,
        step: &Step,
        stage: u8,
        db_life: u64,
        began: u64,
    ) -> Then {
        let wait = Then::Again(stage, 20 * MS);
        match step {
            Step::StartPrimary { generation, sync } if stage == 0 => {
                self.start_primary(m, *generation, sync)
            }
            Step::StartStandby { upstream } if stage == 0 => {
                if !self.guard_answers(m) {
                    return wait;
                }
                let upstream = upstream.as_ref().map(|u| self.index_of(u));
                self.members[m].data.upstream = upstream;
                self.may_follow(m, upstream);
                self.members[m].data.resting = false;
                self.start_database(m, Role::Standby)
            }
            Step::StartPrimary { .. } | Step::StartStandby { .. } => self.started(m),
            Step::Promote { generation, sync } => {
                self.promote(m, stage, *generation, sync, db_life)
            }
            Step::Follow { upstream } => {
                let upstream = upstream.as_ref().map(|u| self.index_of(u));
                self.follow(m, stage, upstream)
            }
            Step::SetSync { sync } => {
                self.set_sync(m, sync);
                Then::Done
            }
            Step::Admit(admit) => {
                if stage == 0 {
                    return Then::Again(1, self.rng.range(1, 30) * MS);
                }
                if self.members[m].db.hung_since.is_some() {
                    return wait;
                }
                if self.members[m].db.life == db_life && self.members[m].db.is_primary() {
                    self.members[m].data.admitted = *admit;
                    self.log(|| format!("m{m}: clients let in: {admit}"));
                    self.check_version(m);
                    self.check_serving(m);
                }
                Then::Done
            }
            Step::Reload => {
                if self.members[m].db.hung_since.is_some() {
                    return wait;
                }
                let machine = &self.members[m];
                if machine.db.seat.is_some() {
                    self.reload_in_group(m);
                    return Then::Done;
                }
                if machine.db.role == Role::Standby && machine.db.upstream != machine.data.upstream
                {
                    self.read_upstream(m);
                }
                Then::Done
            }
            Step::Checkpoint => {
                if stage == 0 {
                    return Then::Again(1, self.rng.range(50, 400) * MS);
                }
                self.members[m].agent.outcome.hand_over_ready = self.members[m].db.life == db_life;
                Then::Done
            }
            Step::HandOver => {
                let below = self.members[m].agent.state.record.generation.next();
                self.shut_down(m, stage, db_life, began, Some(below))
            }
            Step::Restart => self.restart(m, stage, db_life, began),
            Step::Rest if stage == 0 => {
                if !self.guard_answers(m) {
                    return wait;
                }
                self.stats.count("rest");
                self.members[m].data.resting = true;
                self.members[m].data.upstream = None;
                self.start_database(m, Role::Standby)
            }
            Step::Rest => self.started(m),
            Step::Group(step) => self.group_stage(m, step, stage, began),
            Step::ReplicaSet(_) => unreachable!("replica sets have a simulation of their own"),
            Step::Ndb(_) => unreachable!("NDB Cluster is not simulated"),
            Step::EndRest => self.shut_down(m, stage, db_life, began, None),
            // A running server must report its position.
            Step::Rejoin { .. } if stage < 2 && self.members[m].db.hung_since.is_some() => wait,
            Step::Rejoin { upstream } => match self.rejoin_source(m, upstream) {
                Some(source) => self.rejoin(m, stage, source),
                None => Then::Failed,
            },
            Step::TakeArchived { .. } if self.members[m].db.hung_since.is_some() => wait,
            Step::TakeArchived { timeline, lsn, .. } => {
                if stage == 0 {
                    return Then::Again(1, self.rng.range(10, 400) * MS);
                }
                self.take_archived(m, db_life, *timeline, *lsn)
            }
            Step::Recover { timeline, lsn, .. } => {
                if stage == 0 {
                    return Then::Again(1, self.rng.range(500, 4_000) * MS);
                }
                self.recover(m, *timeline, *lsn)
            }
            Step::Upgrade(step) => self.upgrade_stage(m, stage, step),
            Step::RestoreInPlace(order) => self.restore_in_place(m, stage, order),
            Step::Clone { from, .. } | Step::Fill { from, .. } => {
                let from = self.index_of(from);
                self.copy(m, stage, from)
            }
            Step::Fence { .. } => Then::Done,
            Step::ReadLogEnd => {
                self.read_log_end(m);
                Then::Done
            }
        }
    }

    fn start_primary(&mut self, m: usize, generation: Generation, sync: &SyncSet) -> Then {
        if !self.guard_answers(m) {
            return Then::Again(0, 20 * MS);
        }
        let Some(until) = self.guard_allows(m, generation) else { return Then::Failed };
        let machine = &mut self.members[m];
        if machine.db.running != Running::Down || !machine.data.present {
            return Then::Failed;
        }
        machine.data.sync = sync.clone();
        machine.data.admitted = false;
        self.arm(m, generation, until);
        let then = self.start_database(m, Role::Primary);
        if matches!(then, Then::Failed) {
            self.members[m].guard.armed = None;
        }
        then
    }

    /// The guard's deadline, if it lets `generation` serve.
    fn guard_allows(&self, m: usize, generation: Generation) -> Option<u64> {
        let margin = self.members[m].agent.state.record.policy.lease_margin_ms;
        let deadline = self.lease_until(m)?.saturating_sub(margin);
        let guard = &self.members[m].guard;
        let right = self.members[m].agent.state.record.generation == generation;
        (right && generation >= guard.fenced_below && deadline > self.clock(m)).then_some(deadline)
    }

    fn arm(&mut self, m: usize, generation: Generation, deadline: u64) {
        self.members[m].guard.armed = Some((generation, deadline));
        self.members[m].guard.epoch = self.members[m].agent.state.record.sites.epoch;
        let at = self.members[m].clock.real(deadline);
        self.at_real(at, m, What::Deadline);
    }

    fn start_database(&mut self, m: usize, role: Role) -> Then {
        let disk_works = self.members[m].disk.state == DiskState::Healthy;
        let takes = self.rng.range(50, if self.rng.clone().chance(50) { 3_000 } else { 600 }) * MS;
        let (now, clock) = (self.now, self.clock(m));
        let machine = &mut self.members[m];
        if machine.db.running != Running::Down || !machine.data.present || !disk_works {
            return Then::Failed;
        }
        machine.data.clean_end = None;
        machine.guard.started_at = clock;
        let life = machine.db.life + 1;
        machine.db = crate::database::Database {
            life,
            running: Running::Starting,
            role,
            ready_at: now + takes,
            sync: machine.data.sync.clone(),
            upstream: machine.data.upstream,
            ..Default::default()
        };
        self.at(takes, m, What::DatabaseTick { life });
        Then::Again(1, 10 * MS)
    }

    fn started(&mut self, m: usize) -> Then {
        match self.members[m].db.running {
            Running::Starting => Then::Again(1, 10 * MS),
            Running::Down => Then::Failed,
            Running::Up => Then::Done,
        }
    }

    fn promote(
        &mut self,
        m: usize,
        stage: u8,
        generation: Generation,
        sync: &SyncSet,
        db_life: u64,
    ) -> Then {
        if self.members[m].db.life != db_life || self.members[m].db.running != Running::Up {
            return Then::Failed;
        }
        if !self.guard_answers(m) || self.members[m].db.hung_since.is_some() {
            return Then::Again(stage, 20 * MS);
        }
        if stage == 0 {
            let Some(until) = self.guard_allows(m, generation) else { return Then::Failed };
            self.arm(m, generation, until);
            self.members[m].data.sync = sync.clone();
            self.members[m].data.admitted = false;
            return Then::Again(1, self.rng.range(10, 300) * MS);
        }
        if self.members[m].guard.armed.map(|(g, _)| g) != Some(generation) {
            return Then::Failed;
        }
        if self.members[m].db.role == Role::Standby {
            self.promote_database(m);
        }
        Then::Done
    }

    fn follow(&mut self, m: usize, stage: u8, upstream: Option<usize>) -> Then {
        if stage == 0 {
            let slow = if self.rng.chance(50) { 800 } else { 80 };
            return Then::Again(1, self.rng.range(3, slow) * MS);
        }
        if upstream.is_none() {
            // The passwords are removed immediately, before the server reloads.
            self.members[m].data.upstream = None;
        }
        if self.members[m].db.hung_since.is_some() {
            return Then::Again(1, 20 * MS);
        }
        // Only a completed change counts as configured. An agent that dies earlier must repeat it.
        self.members[m].data.upstream = upstream;
        self.may_follow(m, upstream);
        if self.members[m].db.running != Running::Down {
            self.read_upstream(m);
        }
        Then::Done
    }

    /// The database reads its configured upstream.
    fn read_upstream(&mut self, m: usize) {
        self.stop_receiver(m);
        self.members[m].db.upstream = self.members[m].data.upstream;
        self.connect(m);
    }

    /// A decision to follow an upstream implies that the standby has not diverged.
    fn may_follow(&mut self, m: usize, upstream: Option<usize>) {
        if upstream.is_some() {
            self.members[m].data.checked_for = self.decided_for(m);
        }
    }

    /// The generation for which the step in progress was decided.
    pub(crate) fn decided_for(&self, m: usize) -> Generation {
        let agent = &self.members[m].agent;
        agent.doing.as_ref().map_or(agent.state.record.generation, |doing| doing.generation)
    }

    /// Writes the sync set and has it reloaded; each process of the database sees it later.
    fn set_sync(&mut self, m: usize, sync: &SyncSet) {
        let machine = &mut self.members[m];
        machine.data.sync = sync.clone();
        machine.db.sync_since = None;
        let life = machine.db.life;
        let senders: Vec<usize> = machine.db.senders.keys().copied().collect();
        for sender in senders.into_iter().map(Some).chain([None]) {
            let slow = if self.rng.chance(50) { 800 } else { 60 };
            let delay = self.rng.range(0, slow) * MS;
            self.at(delay, m, What::Reloaded { life, sender });
        }
    }

    /// A clean shutdown. With `fence`, it completes a demotion.
    fn shut_down(
        &mut self,
        m: usize,
        stage: u8,
        db_life: u64,
        began: u64,
        fence: Option<Generation>,
    ) -> Then {
        let drain = self.members[m].agent.state.record.policy.drain_timeout_ms;
        if stage == 0 {
            return Then::Again(1, self.rng.range(0, drain + 1) * MS);
        }
        if self.members[m].db.hung_since.is_some() || !self.guard_answers(m) {
            return Then::Again(stage, 20 * MS);
        }
        let clean = self.members[m].db.life == db_life;
        if clean && self.members[m].db.running == Running::Up {
            if !self.shut_down_database(m) && self.clock(m) < began + SHUTDOWN_MS {
                return Then::Again(2, 5 * MS);
            }
            self.stopped_cleanly(m);
        }
        if let Some(below) = fence {
            let machine = &mut self.members[m];
            if machine.db.running != Running::Down {
                return Then::Done;
            }
            machine.guard.fenced_below = machine.guard.fenced_below.max(below);
        }
        Then::Done
    }

    fn restart(&mut self, m: usize, stage: u8, db_life: u64, began: u64) -> Then {
        let then = match self.makes_groups() {
            true => self.leave_group(m, stage, false, self.clock(m).saturating_sub(began)),
            false => self.shut_down(m, stage, db_life, began, None),
        };
        if matches!(then, Then::Done) {
            let name = self.names[m].clone();
            self.members[m].agent.outcome.propose.push(Change::RestartDone(name));
        }
        then
    }

    fn source_answers(&self, m: usize, from: usize) -> bool {
        let source = &self.members[from];
        self.net.talk(m, from)
            && source.powered
            && source.db.running == Running::Up
            && source.db.hung_since.is_none()
    }

    fn rejoin(&mut self, m: usize, stage: u8, upstream: usize) -> Then {
        let generation = self.decided_for(m);
        match stage {
            0 => Then::Again(1, self.rng.range(20, 200) * MS),
            1 => {
                if !self.source_answers(m, upstream) {
                    return Then::Failed;
                }
                let mine = &self.members[m].data;
                let end = mine.end_lsn();
                let timeline = mine.log.last().map_or(1, |r| r.timeline);
                let hash = mine.log.last().map_or(0, |r| r.hash);
                if !mine.astray && self.members[upstream].data.history_has(timeline, end) {
                    if !self.members[upstream].data.contains(end, hash) {
                        self.violated(
                            "one-history",
                            format!(
                                "m{m}'s WAL (timeline {timeline}, {end}) fits m{upstream}'s by PostgreSQL's rules, but is another one"
                            ),
                        );
                    }
                    self.members[m].data.checked_for = generation;
                    self.members[m].data.resting = false;
                    self.members[m].agent.outcome.checked = true;
                    self.stats.count("rejoin-straight");
                    return Then::Done;
                }
                let agent = &mut self.members[m].agent;
                agent.repair_turn.ask();
                if !agent.repair_turn.is_granted() {
                    return Then::Again(1, 50 * MS);
                }
                self.database_ends(m, false, "stopped to be rewound");
                self.members[m].data.present = false;
                Then::Again(2, self.rng.range(100, 1_500) * MS)
            }
            _ => {
                self.stats.count("rejoin-rewind");
                self.take_copy(m, upstream)
            }
        }
    }

    fn copy(&mut self, m: usize, stage: u8, source: usize) -> Then {
        let record = self.members[m].agent.state.record.clone();
        match stage {
            0 => Then::Again(1, self.rng.range(10, 100) * MS),
            1 => {
                self.database_ends(m, false, "stopped for a clone");
                self.members[m].data = Default::default();
                Then::Again(2, self.rng.range(200, 2_000) * MS)
            }
            _ => {
                let Some(primary) = record.followed_primary() else { return Then::Failed };
                self.stats.count(match *primary == self.names[source] {
                    true => "fresh-copy",
                    false => "fresh-copy of a standby",
                });
                let then = self.take_copy(m, source);
                if matches!(then, Then::Done) && record.reinits.contains_key(&self.names[m]) {
                    let name = self.names[m].clone();
                    self.members[m].agent.outcome.propose.push(Change::ReinitDone(name));
                }
                then
            }
        }
    }

    /// A fenced standby fetches WAL from the repository.
    fn take_archived(&mut self, m: usize, db_life: u64, timeline: Timeline, lsn: Lsn) -> Then {
        let Some(log) = self.repository.up_to(timeline, lsn) else { return Then::Failed };
        let machine = &mut self.members[m];
        let data = &mut machine.data;
        let still = machine.db.life == db_life && data.upstream.is_none();
        let fits = data.log.len() <= log.len() && data.log[..] == log[..data.log.len()];
        if !still || !fits || machine.disk.state != DiskState::Healthy {
            return Then::Failed;
        }
        data.log = log.to_vec();
        data.flushed = log.len();
        data.timeline_known = data.timeline_known.max(timeline.0);
        self.stats.count("archived WAL taken");
        self.log(|| format!("m{m}: has the archived WAL up to {lsn}"));
        self.read_fence(m)
    }

    /// Restores the data from the repository.
    fn recover(&mut self, m: usize, timeline: Timeline, lsn: Lsn) -> Then {
        let Some(log) = self.repository.up_to(timeline, lsn).map(<[_]>::to_vec) else {
            return Then::Failed;
        };
        let machine = &mut self.members[m];
        if machine.data.present || machine.disk.state != DiskState::Healthy {
            return Then::Failed;
        }
        let flushed = log.len();
        machine.data = crate::database::Data {
            present: true,
            log,
            flushed,
            timeline_known: timeline.0,
            ..Default::default()
        };
        self.stats.count("recovered from the repository");
        self.log(|| format!("m{m}: recovered from the repository up to {lsn}"));
        Then::Done
    }

    fn take_copy(&mut self, m: usize, from: usize) -> Then {
        if !self.source_answers(m, from) {
            self.at(COPY_TRIES_US, m, What::Deadline);
            return Then::Failed;
        }
        let generation = self.decided_for(m);
        let source = &self.members[from].data;
        let mut log = source.log.clone();
        log.truncate(source.flushed);
        let (flushed, timeline_known) = (log.len(), source.timeline_known);
        let astray = source.astray;
        self.members[m].data = crate::database::Data {
            present: true,
            log,
            flushed,
            timeline_known,
            astray,
            checked_for: generation,
            ..Default::default()
        };
        self.log(|| format!("m{m}: has m{from}'s data"));
        Then::Done
    }
}
