//! The state of an agent's control loop, and its transitions.
//!
//! The agent and the simulator both run this code. They pass in the events and the time, and carry
//! out the jobs, heartbeats and proposals that the state chooses.

mod backoff;
mod cluster;
mod crash_loop;
mod database;
mod group;
mod health;
pub mod heartbeat;
pub mod history;
mod integrity;
mod job;
mod lease;
mod maintenance;
mod ndb;
mod networks;
mod observation;
mod outcome;
mod process;
mod replay_delay;
mod replica_set;
mod reports;
pub mod site;
mod steps;
mod tie_breaker;
mod views;
mod voters;

pub use backoff::Backoff;
pub use integrity::DataChanges;
pub use job::{DataState, Job, Outcome};
pub use outcome::STEP_DONE;
pub use process::Crash;
pub use reports::{BackupView, Findings, Report, WarmUpStatus};
pub use tie_breaker::TieState;
pub use voters::{RETIREMENT_MS, VoterChange};

use crate::{
    LastHeartbeat, Millis, Reasons,
    lease::{Holder, Voter},
    member::DataDir,
    replica_set::member::Timers,
};
use cluster::{PhaseKey, key};
use replay_delay::ReplayDelay;
use sempre_model::{
    ClusterState, FeatureLevel, Generation, Lsn, MemberId, NodeId, PathTimeout, Timeline,
    applied::Applied,
    cluster_state::Fenced,
    codes::Failure,
    guard::GuardStatus,
    observation::{Database, DiskState, Stopping},
    raft::RaftStatus,
};
use std::{collections::BTreeMap, sync::Arc};

/// The engine's `Driver::standby_position`.
pub type StandbyPosition = Box<dyn Fn(&Database, Timeline) -> Option<Lsn> + Send + Sync>;

/// The member, and this run of its agent.
pub struct Identity {
    /// The member's name.
    pub name: MemberId,
    /// The member's Raft node ID.
    pub node: NodeId,
    /// A random number that changes at each start of the agent.
    pub incarnation: u64,
    /// The feature level with which the member directory is marked.
    pub prepared: FeatureLevel,
    /// The member created the cluster, so it creates or adopts the first data directory.
    pub is_first: bool,
}

impl Identity {
    /// A member that has joined a cluster, and whose directory has the oldest feature level.
    pub fn new(name: MemberId, node: NodeId, incarnation: u64) -> Self {
        Self { name, node, incarnation, prepared: FeatureLevel::OLDEST, is_first: false }
    }
}

/// The state of the control loop.
pub struct State {
    standby_position: StandbyPosition,
    node: NodeId,
    is_first: bool,
    /// See [`Identity::prepared`].
    pub prepared: FeatureLevel,
    /// The wall clock. The caller sets it before each heartbeat and each round of decisions.
    pub now_unix_ms: u64,
    /// The other members must learn of a change before the next routine heartbeat.
    pub changed: bool,
    /// The member's name.
    pub me: MemberId,
    /// The applied cluster state.
    pub record: Arc<ClusterState>,
    /// The status of this member's Raft node.
    pub standing: RaftStatus,
    /// The voter's side of the lease.
    pub voter: Voter,
    /// The primary's side of the lease.
    pub holder: Holder,
    /// The newest observation of each member, including this one.
    pub heard: BTreeMap<MemberId, LastHeartbeat>,
    path_timers: BTreeMap<MemberId, Vec<PathTimeout>>,
    /// When the oldest unanswered heartbeat was sent, by member and path.
    pub unanswered_since: BTreeMap<(MemberId, usize), Millis>,
    rtt_us: BTreeMap<MemberId, Vec<Option<u64>>>,
    /// When the agent started.
    pub started: Millis,
    /// See [`crate::LeaderView::since`].
    pub since: Millis,
    /// See [`crate::LeaderView::since_before_start`].
    pub since_before_start: bool,
    /// The guard's last status.
    pub guard: GuardStatus,
    /// The database watcher's last report.
    pub report: Report,
    /// The worst state of the member's file systems.
    pub disk: DiskState,
    /// The last measurement of each file system.
    pub file_systems: Vec<sempre_model::storage::FileSystem>,
    /// The last report on damage and on the scrub.
    pub integrity: Option<sempre_model::integrity::Integrity>,
    /// The jobs that may have changed the data files.
    pub data_changes: DataChanges,
    /// The last measurements of what a takeover needs.
    pub readiness: Option<sempre_model::readiness::Readiness>,
    /// The settings that the last job left in effect.
    pub applied: Applied,
    /// The contents of the data directory.
    pub data: DataDir,
    /// The identifier of the database in the data directory.
    pub system_identifier: Option<u64>,
    /// The end position of a stopped primary that was shut down cleanly.
    pub clean_end: Option<Lsn>,
    /// The evidence against data that went backwards.
    pub history: history::History,
    /// See [`Identity::incarnation`].
    pub incarnation: u64,
    seq: u64,
    /// The activity that the status shows during a long job.
    pub busy: Option<String>,
    /// The job that was started last.
    last_job: Option<Job>,
    /// The earliest time of the next start or rejoin.
    pub retry_at: Millis,
    failures: u32,
    last_failure: Option<Failure>,
    /// The job of `last_failure`. It is absent if the database has exited by itself.
    failed_job: Option<Job>,
    crashed_at: Option<Millis>,
    /// The guard killed the database at `crashed_at` because the lease expired.
    ended_by_lease: bool,
    not_streaming_since: Option<Millis>,
    /// When the database last began to answer.
    answers_since: Millis,
    /// The time since which the disk or the database has been unresponsive.
    pub hangs_since: Option<Millis>,
    /// When the database was last reported as running.
    ran_at: Option<Millis>,
    fenced: Option<Fenced>,
    /// The standby had errant transactions when it was fenced.
    has_errant_transactions: bool,
    /// See [`Outcome::other_domains`].
    other_domains: Option<u64>,
    hand_over_ready: bool,
    /// The early checkpoint for the requested switchover was started.
    pub checkpoint_ahead: bool,
    /// The warm-up before a switchover.
    pub warming: WarmUpStatus,
    /// The reloadable settings differ from those in effect.
    pub settings_differ: bool,
    /// The state version of the last restart request that was carried out.
    restarted_for: Option<u64>,
    /// The last restart began without a request.
    restarts_unasked: bool,
    /// The node that gives up its vote before its removal, and until when.
    pub retiring: Option<(NodeId, Millis)>,
    /// The last findings about the installed programs.
    pub programs: Option<sempre_model::software::Programs>,
    pending_restart: Vec<String>,
    hba_error: Option<String>,
    /// The findings of the last audit of the running database.
    pub findings: Findings,
    /// The objects whose contents only this server had when it last ran.
    pub unreplicated: Vec<sempre_model::unreplicated::Unreplicated>,
    /// This member's place in the queue for automatic repairs.
    pub repair: Option<sempre_model::observation::RepairClaim>,
    /// Why the server did not start with the cluster's current configuration.
    pub configuration_error: Option<String>,
    /// The report on this member's NDB nodes.
    pub ndb: Option<sempre_model::ndb::NdbReport>,
    /// The names in `[parameters]` of the config file.
    pub member_parameters: Vec<String>,
    /// The configuration changed, and `pending_restart` was not read since.
    pub configuring: bool,
    /// How the database last crashed, with the last lines of its log.
    pub crash_log: Option<String>,
    crash_loop: crash_loop::CrashLoop,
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
    observed_at: Millis,
    /// This member's reports on the virtual IPs.
    pub virtual_ips: sempre_model::virtual_ip::AddressReports,
    /// The messages of the other site.
    pub site: site::SiteMessages,
    /// The tie-breaker's part of the heartbeats.
    pub tie_breaker: tie_breaker::TieState,
    phase_key: PhaseKey,
    /// The fence that is in progress.
    pub fencing: Option<Generation>,
    /// When the running job began.
    job_began: Millis,
    /// Reports requested before this time are ignored: a job or the guard has newer information.
    reports_from: Millis,
    sync_written_at: Millis,
    housekeeping_at: Millis,
    /// The data directory must be inspected before the next step.
    pub inspect_due: bool,
    /// Counts the configuration changes in the cluster state.
    pub settings_change: u64,
}

impl State {
    /// The state before the first heartbeat. `promised` and `longest_grant_ms` are this voter's
    /// stored values.
    pub fn new(
        identity: Identity,
        record: Arc<ClusterState>,
        (promised, longest_grant_ms): (Generation, u64),
        applied: Applied,
        standby_position: StandbyPosition,
        now: Millis,
    ) -> Self {
        Self {
            standby_position,
            me: identity.name,
            node: identity.node,
            is_first: identity.is_first,
            prepared: identity.prepared,
            now_unix_ms: 0,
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
            file_systems: Vec::new(),
            integrity: None,
            data_changes: DataChanges::default(),
            readiness: None,
            applied,
            data: DataDir::Missing,
            system_identifier: None,
            clean_end: None,
            history: Default::default(),
            incarnation: identity.incarnation,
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
            restarts_unasked: false,
            retiring: None,
            programs: None,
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
            crash_loop: Default::default(),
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
            fencing: None,
            job_began: 0,
            changed: false,
            reports_from: 0,
            sync_written_at: 0,
            housekeeping_at: 0,
            inspect_due: false,
            settings_change: 0,
            record,
        }
    }

    /// This member's Raft node.
    pub fn node(&self) -> NodeId {
        self.node
    }
}
