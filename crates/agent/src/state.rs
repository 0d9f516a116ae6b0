//! The state of the control loop and its transitions. This module does no I/O and never waits.

mod backoff;
#[cfg(test)]
pub mod example;
mod group;
mod health;
pub mod heartbeat;
pub mod history;
mod ndb;
mod networks;
mod replay_delay;
mod replica_set;
mod reports;
pub mod site;
mod tie_breaker;
mod views;

pub use reports::{BackupView, Report, WarmUpStatus};

use backoff::Backoff;
pub use health::SessionFindings;
use heartbeat::{Answer, Heartbeat, Renewal};
use replay_delay::ReplayDelay;
use sempre_consensus::RaftStatus;
use sempre_decide::{
    LastHeartbeat, Millis, Reasons,
    lease::{Holder, Voter},
    member::DataDir,
    replica_set::member::Timers,
};
use sempre_engine::{Findings, Job};
use sempre_guard::GuardStatus;
use sempre_member::{Applied, MemberIdentity, clock};
use sempre_model::{
    ClusterState, FeatureLevel, Generation, Lsn, MemberId, NodeId, Observation, PathTimeout,
    Timeline, Topology, Warning,
    cluster_state::{Fenced, Phase},
    codes::Failure,
    feature::Features,
    observation::{Database, DiskState, LeaseView, ProcessState, Role, Stopping},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// After more consecutive failed starts, the member reports the database as failing, so that
/// another member can take over.
const START_FAILURES_MAX: u32 = 2;
/// The delay after the first failed start or rejoin, ms. It doubles with each failure.
const RETRY_FIRST_MS: u64 = 500;
/// The longest delay, ms.
const RETRY_MAX_MS: u64 = 30_000;

/// The engine's [`sempre_engine::Driver::standby_position`].
pub type StandbyPosition = Box<dyn Fn(&Database, Timeline) -> Option<Lsn> + Send + Sync>;

/// The state of the control loop.
pub struct State {
    standby_position: StandbyPosition,
    pub member_identity: MemberIdentity,
    pub me: MemberId,
    pub record: Arc<ClusterState>,
    pub standing: RaftStatus,
    pub voter: Voter,
    pub holder: Holder,
    pub heard: BTreeMap<MemberId, LastHeartbeat>,
    pub path_timers: BTreeMap<MemberId, Vec<PathTimeout>>,
    pub unanswered_since: BTreeMap<(MemberId, usize), Millis>,
    pub rtt_us: BTreeMap<MemberId, Vec<Option<u64>>>,
    pub started: Millis,
    pub since: Millis,
    pub since_before_start: bool,
    pub guard: GuardStatus,
    pub report: Report,
    pub disk: DiskState,
    pub applied: Applied,
    pub data: DataDir,
    pub system_identifier: Option<u64>,
    /// The end position of a stopped primary that was shut down cleanly.
    pub clean_end: Option<Lsn>,
    /// The evidence against data that went backwards.
    pub history: history::History,
    pub incarnation: u64,
    pub seq: u64,
    pub busy: Option<String>,
    /// The job that was started last.
    pub last_job: Option<Job>,
    pub retry_at: Millis,
    pub failures: u32,
    pub last_failure: Option<Failure>,
    /// The job of `last_failure`. It is absent if the database has exited by itself.
    failed_job: Option<Job>,
    pub crashed_at: Option<Millis>,
    /// The guard killed the database at `crashed_at` because the lease expired.
    pub ended_by_lease: bool,
    pub not_streaming_since: Option<Millis>,
    /// When the database last began to answer.
    pub answers_since: Millis,
    /// The time since which the disk or the database has been unresponsive.
    pub hangs_since: Option<Millis>,
    /// When the database was last reported as running.
    ran_at: Option<Millis>,
    pub fenced: Option<Fenced>,
    /// The standby had errant transactions when it was fenced.
    pub has_errant_transactions: bool,
    /// See [`sempre_engine::Outcome::other_domains`].
    pub other_domains: Option<u64>,
    pub hand_over_ready: bool,
    /// The early checkpoint for the requested switchover was started.
    pub checkpoint_ahead: bool,
    /// The warm-up before a switchover.
    pub warming: WarmUpStatus,
    pub settings_differ: bool,
    /// The state version of the last restart request that was carried out.
    pub restarted_for: Option<u64>,
    pub pending_restart: Vec<String>,
    pub hba_error: Option<String>,
    /// The findings of the last audit of the running database.
    pub findings: Findings,
    /// The objects whose contents only this server had when it last ran.
    pub unreplicated: Vec<sempre_model::unreplicated::Unreplicated>,
    /// This member's place in the queue for automatic repairs.
    pub repair: Option<sempre_model::observation::RepairClaim>,
    /// Why the server did not start with the cluster's current configuration.
    pub configuration_error: Option<String>,
    pub ndb: Option<sempre_model::ndb::NdbReport>,
    /// The names in `[parameters]` of the config file.
    pub member_parameters: Vec<String>,
    /// The configuration changed, and `pending_restart` was not read since.
    pub configuring: bool,
    /// How the database last crashed, with the last lines of its log.
    pub crash_log: Option<String>,
    /// Warnings about the config file.
    pub config_warnings: Vec<Warning>,
    /// Warnings about failed hooks.
    pub hook_warnings: Vec<Warning>,
    pub served_warnings: Vec<Warning>,
    /// Warnings about machines that used a member's identity.
    pub identity_warnings: Vec<Warning>,
    pub sessions: SessionFindings,
    /// The planned stop that is in progress.
    pub stopping: Option<Stopping>,
    /// Jobs that failed.
    pub backoff: Backoff,
    /// Proposals that failed.
    pub rejected: Backoff,
    replay_delay: ReplayDelay,
    /// Raft leader: why its rules did not fire.
    pub why_not: Reasons,
    /// This member's backup status.
    pub backups: BackupView,
    /// The times that the rules of a replica set need.
    pub timers: Timers,
    /// The newest generation of a replica set, according to the observations.
    newest_elected: Generation,
    /// When the database last returned an observation.
    pub observed_at: Millis,
    /// This member's reports on the virtual IPs.
    pub virtual_ips: sempre_model::virtual_ip::AddressReports,
    /// The messages of the other site.
    pub site: site::SiteMessages,
    pub tie_breaker: tie_breaker::TieState,
    phase_key: PhaseKey,
}

impl State {
    /// The state before the first heartbeat. `promised` and `longest_grant_ms` are this voter's
    /// stored values.
    pub fn new(
        member_identity: MemberIdentity,
        record: Arc<ClusterState>,
        (promised, longest_grant_ms): (Generation, u64),
        applied: Applied,
        standby_position: StandbyPosition,
    ) -> Self {
        let now = clock::now_ms();
        Self {
            standby_position,
            me: member_identity.name.clone(),
            member_identity,
            standing: RaftStatus::default(),
            voter: Voter::restored(promised, longest_grant_ms, &record.policy, now),
            holder: Holder::default(),
            heard: BTreeMap::new(),
            path_timers: BTreeMap::new(),
            unanswered_since: BTreeMap::new(),
            rtt_us: BTreeMap::new(),
            started: now,
            since: now,
            since_before_start: true,
            guard: GuardStatus::default(),
            report: Report::default(),
            disk: DiskState::Healthy,
            applied,
            data: DataDir::Missing,
            system_identifier: None,
            clean_end: None,
            history: Default::default(),
            incarnation: rand::random(),
            seq: 0,
            busy: None,
            last_job: None,
            retry_at: 0,
            failures: 0,
            last_failure: None,
            failed_job: None,
            crashed_at: None,
            ended_by_lease: false,
            not_streaming_since: None,
            answers_since: 0,
            hangs_since: None,
            ran_at: None,
            fenced: None,
            has_errant_transactions: false,
            other_domains: None,
            hand_over_ready: false,
            checkpoint_ahead: false,
            warming: WarmUpStatus::default(),
            settings_differ: false,
            restarted_for: None,
            pending_restart: Vec::new(),
            hba_error: None,
            findings: Default::default(),
            unreplicated: Vec::new(),
            repair: None,
            configuration_error: None,
            ndb: None,
            member_parameters: Vec::new(),
            configuring: false,
            crash_log: None,
            config_warnings: Vec::new(),
            hook_warnings: Vec::new(),
            served_warnings: Vec::new(),
            identity_warnings: Vec::new(),
            sessions: Default::default(),
            stopping: None,
            backoff: Backoff::default(),
            rejected: Backoff::default(),
            replay_delay: ReplayDelay::default(),
            why_not: Reasons::default(),
            backups: BackupView::default(),
            timers: Timers::default(),
            newest_elected: Generation(0),
            observed_at: 0,
            virtual_ips: BTreeMap::new(),
            site: Default::default(),
            tie_breaker: Default::default(),
            phase_key: key(&record),
            record,
        }
    }

    /// This member's Raft node.
    pub fn node(&self) -> NodeId {
        self.member_identity.node
    }

    /// Applies a newer cluster state. Returns whether generation, phase, primary or hold changed.
    pub fn set_record(&mut self, record: Arc<ClusterState>) -> bool {
        if self.record.cluster.is_none() && record.cluster.is_some() {
            self.voter.learn(&record.policy, self.started);
        }
        let next = key(&record);
        let changed = next != self.phase_key;
        if changed {
            // The first cluster state that this member receives is not a change of phase.
            self.since_before_start &= self.record.cluster.is_none();
            self.since = clock::now_ms();
            self.hand_over_ready = false;
            if self.phase_key.0 != next.0 {
                self.retry_at = 0;
                self.failures = 0;
                self.holder.release();
                self.backoff = Backoff::default();
                self.rejected = Backoff::default();
            }
            self.phase_key = next;
        }
        let asked = |record: &ClusterState| record.reinits.get(&self.me).copied();
        if asked(&record).is_some() && asked(&record) != asked(&self.record) {
            // A new reinit request resets the earlier failures.
            self.retry_at = 0;
            self.failures = 0;
        }
        if asked(&record).is_none() && asked(&self.record).is_some() {
            // The reinit is complete.
            self.retry_at = 0;
        }
        // The reports of a replaced machine say nothing about its successor.
        self.heard.retain(|name, h| h.observation.node >= record.incarnation(name).first_node);
        self.record = record;
        changed
    }

    /// The names of the voters.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.record
            .members
            .values()
            .filter(|m| self.standing.voters.contains(&m.node))
            .map(|m| m.name.clone())
            .collect()
    }

    /// Whether this member is the Raft leader.
    pub fn leads(&self) -> bool {
        self.standing.leader == Some(self.node())
    }

    /// The expiry of the current generation's lease, if this member holds it.
    pub fn lease_until(&self, now: Millis) -> Option<Millis> {
        self.record
            .may_hold_lease(&self.me)
            .then(|| self.holder.until(self.record.generation, now))
            .flatten()
    }

    /// Until when this member may serve as the primary: by its lease, or by a hold of it. A hold
    /// is reported one lease term at a time.
    pub fn serves_until(&self, now: Millis) -> Option<Millis> {
        let server = self.guard.postmaster.as_ref().filter(|server| {
            self.guard.connected && server.generation == Some(self.record.generation)
        });
        let term = now + self.record.policy.lease_ttl_ms;
        let held = server.and_then(|server| server.hold).filter(|_| self.record.hold.is_some());
        let held = held.map(|hold| hold.deadline().map_or(term, |at| term.min(at.0 / 1_000_000)));
        self.lease_until(now).max(held.filter(|until| *until > now))
    }

    /// Begins a lease renewal, if this member may hold the lease. Its own vote is counted
    /// immediately.
    pub fn begin_renewal(&mut self, now: Millis) -> Option<(Renewal, Option<Millis>)> {
        if !self.record.may_hold_lease(&self.me) || !self.voters().contains(&self.me) {
            return None;
        }
        let generation = self.record.generation;
        let ttl_ms = self.record.policy.lease_ttl_ms;
        let id = self.holder.begin(generation, ttl_ms, now);
        let own = self.voter.renew(generation, ttl_ms, &self.record.policy, now);
        let until = own.then(|| self.count_grant(id, &self.me.clone())).flatten();
        Some((Renewal { id, generation, ttl_ms }, until))
    }

    /// Counts a voter's grant. Returns the lease's new expiry if it changed.
    pub fn count_grant(&mut self, id: u64, voter: &MemberId) -> Option<Millis> {
        let voters = self.voters();
        self.holder.granted(id, voter, &voters).map(|(_, until)| until)
    }

    /// Applies another member's heartbeat, and returns the answer.
    pub fn receive_heartbeat(
        &mut self,
        from: &MemberId,
        heartbeat: Heartbeat,
        now: Millis,
    ) -> Answer {
        self.mark_path_alive(from, heartbeat.path, now);
        let renewal = heartbeat.renewal;
        if let Some(observation) = heartbeat.observation {
            let newer = self.heard.get(from).is_none_or(|known| {
                let old = &known.observation;
                // A new incarnation replaces any other. Within one, older observations are ignored.
                old.incarnation != observation.incarnation || old.seq <= observation.seq
            });
            if newer && observation.member == *from {
                let mut observation = *observation;
                self.remember_position(from, &mut observation);
                self.heard.insert(from.clone(), LastHeartbeat { at: now, observation });
            }
        }
        let granted =
            renewal.filter(|r| self.voter.renew(r.generation, r.ttl_ms, &self.record.policy, now));
        let node = Some(self.node());
        Answer { granted: granted.map(|r| r.id), promised: self.voter.promised(), node }
    }

    /// Keeps a member's last known position. A restarted agent does not know the position of a
    /// stopped database, but the earlier report still shows how much data could be lost.
    fn remember_position(&self, member: &MemberId, observation: &mut Observation) {
        let known = self.heard.get(member).and_then(|h| h.observation.database.as_ref());
        if let (Some(known), Some(database)) = (known, observation.database.as_mut())
            && database.lsn == Lsn(0)
        {
            database.lsn = known.lsn;
        }
    }

    /// The database as this member reports it.
    pub fn database(&self, now: Millis) -> Database {
        let mut database = self.report.database.clone();
        let running = self.guard.postmaster.as_ref();
        database.process = self.process();
        let stopped_at = self.ran_at.filter(|_| database.process != ProcessState::Running);
        // A hang is declared only after it has lasted.
        let unnoticed_ms = if self.report.hung { self.record.policy.hang_ms } else { 0 };
        database.down_ms = stopped_at.map(|at| now.saturating_sub(at) + unnoticed_ms);
        database.pid = running.and_then(|p| u32::try_from(p.pid).ok());
        database.has_data = matches!(self.data, DataDir::Present { .. });
        database.system_identifier = self.system_identifier;
        database.generation = running.and_then(|p| p.generation).unwrap_or_default();
        // After a manual stop, a manually started server may have written more.
        let was_stopped_here = self.guard.last_exit.as_ref().is_none_or(|exit| exit.asked_for);
        database.clean_end_lsn = self.clean_end.filter(|_| was_stopped_here);
        database.control_error = self.report.control_error.clone();
        database.fits = self.applied.checked_for;
        database.pending_restart = self.pending_restart.clone();
        database.unreplicated.extend(self.unreplicated.iter().cloned());
        database.repair = self.repair;
        database.not_writable = self.findings.not_writable.clone();
        database.configuration_error = self.configuration_error.clone();
        database.failover_slots = self.findings.failover_slots.clone();
        database.software = self.findings.software.clone();
        database.member_parameters = self.member_parameters.clone();
        if !self.report.answers {
            database.role = Role::Unknown;
            database.streaming_from = None;
            database.downstreams.clear();
        }
        match self.record.topology() {
            Topology::Standbys => self.complete(&mut database, now),
            Topology::Ndb => ndb::complete(self, &mut database),
            Topology::Group => group::complete(self, &mut database, now),
            Topology::ReplicaSet => replica_set::complete(self, &mut database, now),
        }
        database
    }

    /// Adds what only the agent knows about a primary or a standby.
    fn complete(&self, database: &mut Database, now: Millis) {
        let running = self.guard.postmaster.as_ref();
        if database.role == Role::Primary {
            self.add_standby_positions(database);
            database.sync = Some(self.applied.sync.clone());
            database.sync_since_lsn = self.applied.sync_since.unwrap_or(Lsn(u64::MAX));
            database.promoted = self.applied.promoted;
            database.awaits_standbys =
                now < self.answers_since + sempre_decide::leader::FIRST_STREAM_MS;
            database.recovered_lsn = self.applied.recovered.unwrap_or(Lsn(u64::MAX));
            // The primary accepts clients only while it has a lease.
            let ends = running.is_some_and(|postmaster| postmaster.stopping.is_some());
            database.admitted = self.applied.admitted && self.serves_until(now).is_some() && !ends;
        } else {
            database.sync = None;
            database.admitted = false;
            if database.streaming_from.is_some() {
                database.streaming_from = self.applied.upstream.clone();
            }
        }
    }

    /// Adds the positions that standbys report, which a MariaDB or MySQL primary does not know.
    fn add_standby_positions(&self, database: &mut Database) {
        let timeline = database.timeline;
        for (member, downstream) in &mut database.downstreams {
            let known = self.heard.get(member).and_then(|h| h.observation.database.as_ref());
            let Some(standby) = known.filter(|standby| standby.role == Role::Standby) else {
                continue;
            };
            let Some(flushed) = (self.standby_position)(standby, timeline) else { return };
            downstream.flush_lsn = flushed;
            downstream.replay_lsn = standby.replay_lsn.min(downstream.flush_lsn);
        }
    }

    /// The state of the database process.
    pub fn process(&self) -> ProcessState {
        if let (None, DataDir::Unusable(why)) = (&self.guard.postmaster, &self.data) {
            // A start would fail until an operator repairs the data directory.
            return ProcessState::Failing(why.text.clone());
        }
        match &self.guard.postmaster {
            Some(p) if p.dying || !self.guard.connected => ProcessState::Crashed,
            Some(p) if p.stopping.is_some() => ProcessState::Stopping,
            Some(_) if self.report.hung => ProcessState::Hung,
            Some(_) if self.report.answers => ProcessState::Running,
            Some(_) => ProcessState::Starting,
            None if self.failures > START_FAILURES_MAX => {
                ProcessState::Failing(self.last_failure.clone().unwrap_or_default().text)
            }
            None if self.crashed_at().is_some() => ProcessState::Crashed,
            None => ProcessState::Stopped,
        }
    }

    /// The observation for this member's next heartbeat.
    pub fn observe(&mut self, now: Millis, promised_on_disk: Generation) -> Observation {
        self.seq += 1;
        let hangs = self.disk == DiskState::Stalled || self.process() == ProcessState::Hung;
        self.hangs_since = self.hangs_since.or(Some(now)).filter(|_| hangs);
        if self.process() == ProcessState::Running {
            self.ran_at = Some(now);
        }
        let generation = self.record.generation;
        let witness = self.record.member(&self.me).is_some_and(|m| m.database_less());
        let attests = self.guard.connected && self.guard.fence_saved;
        let fenced = self
            .fenced
            .clone()
            .filter(|f| f.generation == generation && promised_on_disk >= generation)
            .filter(|_| matches!(self.record.phase, Phase::Fencing { .. }));
        let heard = self
            .record
            .members
            .keys()
            .filter(|m| **m != self.me)
            .map(|m| (m.clone(), self.path_views(m, now)))
            .collect();
        Observation {
            member: self.me.clone(),
            node: self.node(),
            incarnation: self.incarnation,
            seq: self.seq,
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            features: Features {
                supported: FeatureLevel::SUPPORTED,
                prepared: self.member_identity.format,
            },
            stopping: self.stopping,
            record_version: self.record.version,
            configuring: self.is_configuring(),
            lease_held: self.guard.postmaster.as_ref().is_some_and(|server| server.hold.is_some()),
            guard_outdated: self.guard.connected && !self.guard.can_hold,
            generation,
            raft_leader: self.standing.leader,
            database: (!witness || self.record.topology().has_arbiter())
                .then(|| self.database(now)),
            disk: self.disk.clone(),
            fenced: fenced.clone().filter(|_| !self.has_errant_transactions),
            fenced_other_domains: fenced.as_ref().and(self.other_domains),
            fenced_astray: fenced.filter(|_| self.has_errant_transactions),
            history: Some(Box::new(self.history.report.clone())),
            attests_below: if attests { self.guard.fenced_below } else { Generation(0) },
            voters: self.standing.voters.clone(),
            promised: self.voter.promised(),
            old_grant_ms: self.voter.old_grant_ms(now),
            grant_ms: self.voter.grant_ms(generation, now),
            // Only a primary with standbys needs a preparation for a demotion.
            hand_over_ready: self.hand_over_ready || !self.record.topology().has_standbys(),
            warming: self.warming.in_progress,
            lease: self
                .serves_until(now)
                .map(|until| LeaseView { generation, remaining_ms: until.saturating_sub(now) }),
            heard,
            archives: self.backups.archives.clone(),
            fenced_archives: match self.record.phase {
                Phase::Fencing { .. } => self.backups.fenced.clone(),
                _ => BTreeMap::new(),
            },
            backing_up: self.backups.backing_up.clone(),
            restored: self.applied.restored,
            conversion: self.applied.conversion.clone(),
            busy: self.busy.clone(),
            notes: self.all_notes(),
            diagnostics: Some(Box::new(self.diagnostics())),
            warnings: self.warnings(now),
            tie_breaker: None,
            ndb: self.ndb.clone().map(Box::new),
            sessions: self.sessions.report.clone(),
            virtual_ips: self.virtual_ips.clone(),
            site: self.record.pair().and_then(|_| self.site.contact(now)).map(Box::new),
            at_unix_ms: clock::now_unix_ms(),
        }
    }

    /// Records a failed start or rejoin, and delays the next attempt.
    pub fn failed(&mut self, job: Option<Job>, failure: Failure) {
        let now = clock::now_ms();
        let pause = RETRY_FIRST_MS << self.failures.min(6);
        self.failures += 1;
        self.retry_at = now + pause.min(RETRY_MAX_MS);
        (self.failed_job, self.last_failure) = (job, Some(failure));
    }

    /// Clears the failures after the database has responded.
    pub fn succeeded(&mut self) {
        self.failures = 0;
        self.last_failure = None;
        self.crash_log = None;
        self.crashed_at = None;
    }

    /// Whether a standby's start waits for free space. A MariaDB server that starts on a full disk
    /// retries only once a minute. A reinit frees space itself.
    fn waits_for_space(&self) -> bool {
        self.disk == DiskState::Full
            && self.guard.postmaster.is_none()
            && self.record.capabilities().start_needs_free_space
            && self.record.primary.as_ref() != Some(&self.me)
            && !self.record.reinits.contains_key(&self.me)
    }

    /// When the database crashed. In a paused cluster, a crashed database is not restarted. A kill
    /// after lease expiry does not count there, because no other member would take over.
    fn crashed_at(&self) -> Option<Millis> {
        self.crashed_at.filter(|_| !(self.record.paused && self.ended_by_lease))
    }
}

/// Generation, phase, primary and hold. `State::since` counts from their last change.
type PhaseKey = (Generation, &'static str, Option<MemberId>, Option<u64>);

fn key(record: &ClusterState) -> PhaseKey {
    // The end of a major upgrade starts the waits of a change of primary again.
    let upgrade = record.upgrades.running().map(|upgrade| upgrade.version);
    let hold = record.hold.map(|hold| hold.version).or(upgrade);
    (record.generation, record.phase.name(), record.primary.clone(), hold)
}
