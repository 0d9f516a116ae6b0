//! The contents of a heartbeat: a member's own state and its view of its peers.

use crate::{
    GroupView, Warning,
    backup::{ArchiveView, BackupProgress, Restored},
    cluster_state::{Fenced, SyncSet},
    feature::Features,
    ids::{Generation, Lsn, MemberId, NodeId, Timeline},
    replica_set::{ReplicaSetView, SetData},
    virtual_ip::AddressReports,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of the database process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessState {
    /// Not running, and not being started.
    #[default]
    Stopped,
    /// Exited unexpectedly.
    Crashed,
    /// Started, but not responding yet.
    Starting,
    /// Running and responding.
    Running,
    /// Running, but not responding in time.
    Hung,
    /// Being stopped.
    Stopping,
    /// Cannot be started. The text gives the reason, with lines of the database's log.
    Failing(String),
}

/// The replication role of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Unknown, because the database does not respond.
    #[default]
    Unknown,
    /// A primary.
    Primary,
    /// A standby.
    Standby,
}

/// The health of a file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    /// A small write and fsync completed in time.
    #[default]
    Healthy,
    /// The write did not complete in time.
    Stalled,
    /// No space is left.
    Full,
    /// The write failed, with this error.
    Failing(String),
}

/// A standby, as its upstream server reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downstream {
    /// The replication state: `streaming`, `catchup`, `startup` or `backup`.
    pub state: String,
    /// The position that the standby has flushed.
    pub flush_lsn: Lsn,
    /// The position that the standby has replayed.
    pub replay_lsn: Lsn,
    /// The synchronous state: `sync`, `quorum`, `potential` or `async`.
    pub sync_state: String,
    /// The time since the standby's last reply, ms.
    pub reply_age_ms: u64,
    /// The address from which the standby connects.
    pub client_addr: Option<String>,
}

/// The observed state of a member's database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    /// The state of the process.
    pub process: ProcessState,
    /// The replication role.
    pub role: Role,
    /// The data directory contains a usable database.
    pub has_data: bool,
    /// The system identifier of the data directory.
    pub system_identifier: Option<u64>,
    /// The server version as a number, such as 150018.
    pub version_num: Option<u32>,
    /// The collation libraries and extensions of the running server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub software: Option<crate::software::Software>,
    /// The current timeline.
    pub timeline: Timeline,
    /// On a primary, the flushed position. On a standby, the received and flushed position, or the
    /// replayed position if that is later.
    pub lsn: Lsn,
    /// Standby: the replayed position.
    pub replay_lsn: Lsn,
    /// The position in the log that is archived, if `lsn` counts something else. Galera's sequence
    /// number also counts changes of membership, which the binary log does not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_lsn: Option<Lsn>,
    /// A position that no crash takes back, if `lsn` may be ahead of that. Only the local agent
    /// reads it.
    #[serde(skip)]
    pub durable_lsn: Option<Lsn>,
    /// Primary: a recent sample of its log. Only the local agent reads it.
    #[serde(skip)]
    pub log_sample: Option<crate::rollback::LogSample>,
    /// The amount of log that crash recovery would have to replay, bytes.
    pub redo_bytes: u64,
    /// Standby: the member that it replicates from.
    pub streaming_from: Option<MemberId>,
    /// Standby: the generation from whose primary it is known not to have diverged.
    pub fits: Generation,
    /// Standby: the upstream's address in use.
    pub sender_host: Option<String>,
    /// Standby: the time since the last message from the upstream, ms.
    pub receiver_age_ms: Option<u64>,
    /// The standbys that replicate from this database.
    pub downstreams: BTreeMap<MemberId, Downstream>,
    /// Primary: the sync set that it enforces.
    pub sync: Option<SyncSet>,
    /// Primary: the flush position, sampled after `sync` took effect. `None` until then.
    #[serde(with = "crate::ids::optional_lsn")]
    pub sync_since_lsn: Option<Lsn>,
    /// Primary: the generation for which it was started or promoted.
    pub generation: Generation,
    /// Primary: it accepts client connections.
    pub admitted: bool,
    /// Primary: the position that k of the sync set must flush before clients are accepted.
    /// `None` until the end of its recovery is known.
    #[serde(with = "crate::ids::optional_lsn")]
    pub recovered_lsn: Option<Lsn>,
    /// Primary: it was promoted for its generation and has not restarted since.
    pub promoted: bool,
    /// After a clean shutdown of a primary, the position of its last checkpoint. Every commit that
    /// it acknowledged precedes this position.
    pub clean_end_lsn: Option<Lsn>,
    /// Changed parameters that require a restart.
    pub pending_restart: Vec<String>,
    /// The process ID of the server.
    pub pid: Option<u32>,
    /// Group: how long the database has been starting or joining, as far as its agent knows, ms.
    pub starting_ms: u64,
    /// The time since a database that is down last answered its agent, ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_ms: Option<u64>,
    /// Group: the database's view of its group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupView>,
    /// Replica set: the server's view of its set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_set: Option<ReplicaSetView>,
    /// Replica set: the member's part in the in-place restores.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub set_data: SetData,
    /// MariaDB or MySQL primary: a sample of the tables that cannot be replicated safely. They do
    /// not use InnoDB or, in a group, have no primary key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfit_tables: Vec<String>,
    /// The objects whose contents only this server has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreplicated: Vec<crate::unreplicated::Unreplicated>,
    /// The member waits for its turn to be repaired, or has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairClaim>,
    /// Standby: the state of replay.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub replay: Replay,
    /// Standby: the server's replication error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_error: Option<String>,
    /// Why the agent cannot log in or query, although the server accepts connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_error: Option<String>,
    /// Primary: why a new client cannot log in and write, although clients are admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_writable: Option<String>,
    /// The logical slots that must outlast a change of primary, or on a standby those that would.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_slots: Option<Vec<String>>,
    /// The values in effect of the parameters that must not be lower on a standby than on its
    /// primary.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standby_limits: BTreeMap<String, u64>,
    /// Why the server did not start with the cluster's current configuration. It then runs with
    /// the last configuration that worked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration_error: Option<String>,
    /// The names in `[parameters]` of the member's config file. The values may be secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_parameters: Vec<String>,
    /// Standby: it does not stream, because it first replays the log that it has, with a delay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replays_backlog: bool,
    /// The server is starting, and has read or written recently, as it does in crash recovery.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_advances: bool,
    /// Standby: it can begin to acknowledge commits only when it has applied all that it has
    /// received.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub syncs_after_replay: bool,
    /// Such a standby has not applied the log that existed when its replay was first observed. The
    /// age of that log is unknown, so its replay delay may be much too small.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_initial_backlog: bool,
    /// Primary: it has only just started, so its standbys may not have reconnected yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_standbys: bool,
}

/// A member's place in the queue for automatic clones and rewinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairClaim {
    /// When the member asked, by its own clock, Unix ms. It only orders the queue.
    pub asked_unix_ms: u64,
    /// The repair has begun.
    pub active: bool,
}

/// The state of replay on a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replay {
    /// Replay is paused, or a pause was requested.
    pub paused: bool,
    /// The commit time of the last replayed transaction, ms since 1970.
    pub last_commit_unix_ms: Option<u64>,
    /// The age of the oldest log record of the primary that is not replayed yet, ms. The agent
    /// measures it.
    pub delay_ms: u64,
}

impl Replay {
    /// A longer delay makes a standby stale, ms.
    pub const STALE_MS: u64 = 10_000;

    /// Queries on this standby see old data.
    pub fn is_stale(&self) -> bool {
        self.paused || self.delay_ms > Self::STALE_MS
    }
}

/// The heartbeat statistics of one peer on one network path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathView {
    /// The time since the last message, ms. Absent if none was received.
    pub age_ms: Option<u64>,
    /// The round-trip time, µs.
    pub rtt_us: Option<u64>,
}

/// A lease, as its holder sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    /// The generation of the lease.
    pub generation: Generation,
    /// The remaining time, ms.
    pub remaining_ms: u64,
}

/// A planned stop that an agent announces in its last heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stopping {
    /// The agent stops, and the database keeps running.
    Agent,
    /// The agent and the database stop.
    Member,
}

/// The state that a member sends with each heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The sender.
    pub member: MemberId,
    /// The sender's Raft node ID.
    pub node: NodeId,
    /// A random number that changes at each start of the agent.
    pub incarnation: u64,
    /// The sequence number within an incarnation. A receiver drops older observations.
    pub seq: u64,
    /// The version of the agent.
    pub agent_version: String,
    /// The feature levels of its binary and its member directory.
    #[serde(default)]
    pub features: Features,
    /// The agent is stopping.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopping: Option<Stopping>,
    /// The version of the cluster state that the member acts on.
    pub record_version: u64,
    /// The configuration is being loaded: `pending_restart` may be out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configuring: bool,
    /// The generation that the member acts on.
    pub generation: Generation,
    /// The Raft leader that the member follows.
    pub raft_leader: Option<NodeId>,
    /// The state of the database. Absent on a witness, unless it runs an arbiter.
    pub database: Option<Database>,
    /// The worst state of the member's file systems.
    pub disk: DiskState,
    /// The file systems to which the member writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub file_systems: Vec<crate::storage::FileSystem>,
    /// The known damage, and the state of the scrub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub integrity: Option<Box<crate::integrity::Integrity>>,
    /// The member's measurements of what a takeover needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Box<crate::readiness::Readiness>>,
    /// Standby: its position, if it is fenced.
    pub fenced: Option<Fenced>,
    /// The received position of a fenced standby that has errant transactions. Such a standby is
    /// never promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced_astray: Option<Fenced>,
    /// What the member knows of how far the log had come.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<Box<crate::rollback::HistoryReport>>,
    /// The number of transactions that a fenced standby has in replication domains which its
    /// position does not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced_other_domains: Option<u64>,
    /// The member's database does not and will not serve as primary of any lower generation.
    pub attests_below: Generation,
    /// The Raft voters, as far as the member knows.
    pub voters: std::collections::BTreeSet<NodeId>,
    /// Voter: it grants no lease of a generation older than this.
    pub promised: Generation,
    /// Voter: the longest remaining time of a lease of a generation before `promised`, ms.
    pub old_grant_ms: u64,
    /// Voter: the remaining time of its grant to the current generation, ms.
    pub grant_ms: u64,
    /// Primary: it has completed a checkpoint, so that its shutdown in a switchover is fast.
    pub hand_over_ready: bool,
    /// The member's router, or a standalone router that it knows, is still opening connections to
    /// the switchover target.
    pub warming: bool,
    /// The lease that the member holds.
    pub lease: Option<LeaseView>,
    /// Primary: its guard holds the lease open.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_held: bool,
    /// Its guard was started by a release that cannot hold a lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guard_outdated: bool,
    /// The heartbeat statistics of each peer, by network path.
    pub heard: BTreeMap<MemberId, Vec<PathView>>,
    /// The state of the WAL archivers that the member runs, by repository.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<String, ArchiveView>,
    /// The repositories of the sync set whose writers the member has fenced, with their positions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fenced_archives: BTreeMap<String, Fenced>,
    /// The progress of the member's running backups, by repository.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backing_up: BTreeMap<String, BackupProgress>,
    /// The member has completed an in-place restore and is waiting at this position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
    /// The member's part in a major upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<crate::major_upgrade::Conversion>,
    /// The long operation in progress, such as a clone or a rewind.
    pub busy: Option<String>,
    /// Problems of the database or the agent, for `sempre status`.
    pub notes: Vec<String>,
    /// Read it with [`Observation::diagnostics()`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diagnostics: Option<Box<crate::diagnostics::Diagnostics>>,
    /// Problems that need an operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// The sender's wall clock, Unix ms. For display only.
    pub at_unix_ms: u64,
    /// The member's report on each virtual IP.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub virtual_ips: AddressReports,
    /// What the member knows of the other site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<crate::site::SiteContact>>,
    /// The sessions that cannot migrate, and the database's certificates.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub sessions: crate::sessions::SessionReport,
    /// The state of the member's NDB nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ndb: Option<Box<crate::ndb::NdbReport>>,
    /// The member's part in the tie-breaker, if the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tie_breaker: Option<Box<crate::tie_breaker::TieReport>>,
}

impl Observation {
    /// An observation without any data.
    pub fn empty(member: MemberId, node: NodeId) -> Self {
        Self {
            member,
            node,
            incarnation: 0,
            seq: 0,
            agent_version: String::new(),
            features: Features::default(),
            stopping: None,
            record_version: 0,
            configuring: false,
            generation: Generation(0),
            raft_leader: None,
            database: None,
            disk: DiskState::Healthy,
            file_systems: Vec::new(),
            integrity: None,
            readiness: None,
            fenced: None,
            fenced_astray: None,
            history: None,
            fenced_other_domains: None,
            attests_below: Generation(0),
            voters: Default::default(),
            tie_breaker: None,
            ndb: None,
            promised: Generation(0),
            old_grant_ms: 0,
            grant_ms: 0,
            hand_over_ready: false,
            warming: false,
            lease: None,
            lease_held: false,
            guard_outdated: false,
            heard: BTreeMap::new(),
            archives: BTreeMap::new(),
            fenced_archives: BTreeMap::new(),
            backing_up: BTreeMap::new(),
            restored: None,
            conversion: None,
            busy: None,
            notes: Vec::new(),
            diagnostics: None,
            warnings: Vec::new(),
            at_unix_ms: 0,
            virtual_ips: BTreeMap::new(),
            site: None,
            sessions: Default::default(),
        }
    }
}
