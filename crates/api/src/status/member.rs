//! Status of one member, its database and its network paths.

use crate::{snapshot::Snapshot, status::MemberState};
use sempre_decide::leader::TARGET_DELAY_MAX_MS;
use sempre_model::{
    FeatureLevel, GroupView, Member, MemberId, MemberKind, Phase, Tags, host_port,
    observation::{Database, DiskState, ProcessState, Role},
    restart::ScheduledRestart,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};
use utoipa::ToSchema;

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// The primary in the cluster state, whose database runs as a primary.
    Primary,
    /// The primary in the cluster state, whose database does not currently run as a primary.
    PrimaryToBe,
    /// A database that runs as a primary without that role. It is fenced or about to rejoin.
    FormerPrimary,
    /// A standby.
    Standby,
    /// A member that votes and has no database.
    Witness,
    /// The database does not respond.
    Unknown,
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            MemberRole::Primary => "primary",
            MemberRole::PrimaryToBe => "designated primary",
            MemberRole::FormerPrimary => "former primary",
            MemberRole::Standby => "standby",
            MemberRole::Witness => "witness",
            MemberRole::Unknown => "unknown",
        })
    }
}

/// The state of a network path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PathState {
    /// Messages arrive.
    Up,
    /// No message has arrived within `path_detect_ms`.
    Lost,
    /// No message has arrived yet.
    Unheard,
    /// The path belongs to the responding member.
    Own,
}

/// A network path to a member, as the responding member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Path)]
pub struct PathStatus {
    /// The member's address on this network.
    pub host: String,
    /// The state of the path.
    pub state: PathState,
    /// The time since the last message.
    pub age_ms: Option<u64>,
    /// The round-trip time in microseconds.
    pub rtt_us: Option<u64>,
}

/// The status of a member's database. For MariaDB and MySQL, positions and lags count each
/// transaction as 4096 bytes. For MongoDB, the timeline is the term, and positions are oplog
/// timestamps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseStatus {
    /// The server version, in the format of `server_version_num`.
    pub version_num: Option<u32>,
    /// The current timeline.
    pub timeline: u32,
    /// The flushed position of a primary, or the received and flushed position of a standby.
    pub lsn: String,
    /// The replayed position of a standby.
    pub replay_lsn: Option<String>,
    /// The amount of the primary's log that the standby has not received, if known.
    pub receive_lag_bytes: Option<u64>,
    /// The amount of the primary's log that the standby has not replayed, if known.
    pub replay_lag_bytes: Option<u64>,
    /// For MongoDB, which has no lag in bytes: the age of the oldest change that the standby has not
    /// applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// The upstream member.
    pub streaming_from: Option<MemberId>,
    /// The address in use for the upstream member.
    pub sender_host: Option<String>,
    /// The standbys that stream from this database.
    pub downstreams: Vec<MemberId>,
    /// Whether this is a primary that accepts client connections.
    pub admitted: bool,
    /// The amount of WAL that crash recovery would have to replay now.
    pub redo_bytes: u64,
    /// The parameters that require a restart.
    pub pending_restart: Vec<String>,
    /// The parameters that the member's config file overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_parameters: Vec<String>,
    /// The process ID of the server.
    pub pid: Option<u32>,
    /// The database's view of its replication group, if it is in one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupView>,
    /// The values in effect of the parameters that may not be lower on a standby than on the
    /// primary.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standby_limits: BTreeMap<String, u64>,
    /// Whether a changed configuration is still being loaded, so `pending_restart` may be
    /// incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configuring: bool,
    /// Whether the server is starting and has read or written within the last 10 minutes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_advances: bool,
    /// Whether the replay of this standby is more than 3 s behind, which is too much for a switchover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replay_is_late: bool,
    /// Whether a switchover waits for the checkpoint of this primary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checkpointing: bool,
}

/// The status of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Member)]
pub struct MemberStatus {
    /// The member's name.
    pub name: MemberId,
    /// The member's role.
    pub role: MemberRole,
    /// The member's state, such as `running`, `streaming`, `delayed`, `silent` or `crashed`.
    #[schema(value_type = String)]
    pub state: MemberState,
    /// The time since the last heartbeat, if one has arrived.
    pub age_ms: Option<u64>,
    /// Whether the member is in the sync set.
    pub in_sync_set: bool,
    /// The database's `host:port` on the first network path.
    pub address: Option<String>,
    /// The REST address on the first network path, as `http://host:port`.
    pub rest: String,
    /// The network paths to the member.
    pub paths: Vec<PathStatus>,
    /// The member's database, if it has one and has reported it.
    pub database: Option<DatabaseStatus>,
    /// The server that the witness of a replica set runs.
    pub arbiter: Option<DatabaseStatus>,
    /// The member's failure domain.
    pub zone: Option<String>,
    /// The tags that an operator has set.
    pub tags: Tags,
    /// The job that the agent is running.
    pub busy: Option<String>,
    /// The disk problem, if there is one.
    pub disk: Option<String>,
    /// The member's damaged pages, and the state of its scrub. It is absent for a witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub integrity: Option<sempre_model::integrity::Integrity>,
    /// Diagnostic messages from the agent.
    pub notes: Vec<String>,
    /// The version of the agent.
    pub agent_version: Option<String>,
    /// The highest feature level that the agent supports, if a heartbeat has arrived.
    pub feature_level: Option<FeatureLevel>,
    /// Whether a requested restart is pending.
    pub restart_requested: bool,
    /// The scheduled restart.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// Whether a requested reinitialization is pending.
    pub reinit_requested: bool,
}

impl MemberStatus {
    /// The member's database or arbiter.
    pub fn server(&self) -> Option<&DatabaseStatus> {
        self.database.as_ref().or(self.arbiter.as_ref())
    }
}

/// Whether the database is a running primary on which clients can write.
pub(super) fn accepts_writes(database: &Database) -> bool {
    database.process == ProcessState::Running
        && database.role == Role::Primary
        && database.admitted
        && database.not_writable.is_none()
}

pub(crate) fn member_status(snapshot: &Snapshot, member: &Member) -> MemberStatus {
    let name = &member.name;
    let record = &*snapshot.record;
    let seen = snapshot.seen.get(name);
    let observation = seen.map(|seen| &seen.observation);
    let database = observation.and_then(|o| o.database.as_ref());
    let host = member.paths.first().map_or("", |path| path.host.as_str());
    let is_data = member.kind == MemberKind::Data;
    MemberStatus {
        name: name.clone(),
        role: role(snapshot, member, database),
        state: state(snapshot, member, database),
        age_ms: seen.map(|seen| seen.age_ms),
        in_sync_set: record.sync.members.contains(name),
        address: is_data.then(|| host_port::join(host, member.ports.database)),
        rest: format!("http://{}", host_port::join(host, member.ports.rest)),
        paths: paths(snapshot, member),
        database: database.filter(|_| is_data).map(|d| database_status(snapshot, name, d)),
        arbiter: database.filter(|_| !is_data).map(|d| database_status(snapshot, name, d)),
        zone: member.zone.clone(),
        tags: member.tags.clone(),
        busy: observation
            .and_then(|o| o.busy.clone())
            .or_else(|| awaited_sessions(snapshot, name))
            .or_else(|| data_node_activity(snapshot, name)),
        disk: observation.and_then(|o| disk(&o.disk)),
        integrity: observation.and_then(|o| o.integrity.as_deref().cloned()),
        notes: observation.map(|o| o.notes.clone()).unwrap_or_default(),
        agent_version: observation
            .map(|o| o.agent_version.clone())
            .filter(|version| !version.is_empty()),
        feature_level: observation.map(|o| o.features.supported),
        restart_requested: record.restarts.contains_key(name),
        scheduled_restart: record.scheduled_restarts.get(name).cloned(),
        reinit_requested: record.reinits.contains_key(name),
    }
}

/// The recovery of a data node, which commands wait for like a job.
fn data_node_activity(snapshot: &Snapshot, member: &MemberId) -> Option<String> {
    use sempre_decide::ndb::{is_connected, is_started};
    let id = snapshot.record.ndb.id_of(member)?;
    snapshot
        .with_view(|view| is_connected(view, id) && !is_started(view, id))
        .then(|| "restarting the data node".into())
}

fn role(snapshot: &Snapshot, member: &Member, database: Option<&Database>) -> MemberRole {
    if member.kind == MemberKind::Witness {
        return MemberRole::Witness;
    }
    let is_primary = snapshot.record.primary.as_ref() == Some(&member.name);
    match (is_primary, database.map(|d| d.role).unwrap_or_default()) {
        (true, Role::Primary) => MemberRole::Primary,
        (true, _) => MemberRole::PrimaryToBe,
        (false, Role::Primary) => MemberRole::FormerPrimary,
        (false, Role::Standby) => MemberRole::Standby,
        (false, Role::Unknown) => MemberRole::Unknown,
    }
}

fn state(snapshot: &Snapshot, member: &Member, database: Option<&Database>) -> MemberState {
    if !snapshot.seen.contains_key(&member.name) {
        return MemberState::NeverSeen;
    }
    if snapshot.is_silent(&member.name) {
        return MemberState::Silent;
    }
    // The witness of a replica set reports its arbiter.
    if member.kind == MemberKind::Witness
        && database.is_none_or(|d| d.process == ProcessState::Running)
    {
        return MemberState::Voting;
    }
    let Some(database) = database else { return MemberState::NoDatabase };
    match &database.process {
        ProcessState::Stopped if !database.has_data && member.kind == MemberKind::Data => {
            MemberState::NoData
        }
        ProcessState::Stopped => MemberState::Stopped,
        ProcessState::Crashed => MemberState::Crashed,
        ProcessState::Starting => MemberState::Starting,
        ProcessState::Hung => MemberState::Hung,
        ProcessState::Stopping => MemberState::Stopping,
        ProcessState::Failing(_) => MemberState::DoesNotStart,
        ProcessState::Running if snapshot.is_left_out(&member.name) => MemberState::OutOfTheGroup,
        ProcessState::Running => match (database.role, &snapshot.record.phase) {
            (Role::Standby, _) if database.streaming_from.is_some() => MemberState::Streaming,
            (Role::Standby, Phase::Fencing { .. })
                if !snapshot.record.topology().elects_primary() =>
            {
                MemberState::Fenced
            }
            (Role::Standby, _) if database.replays_backlog && member.tags.is_delayed() => {
                MemberState::Delayed
            }
            (Role::Standby, _) => MemberState::NotStreaming,
            (Role::Primary, _) if !database.admitted => MemberState::ClosedToClients,
            _ => super::replica_set::state(database).unwrap_or(MemberState::Running),
        },
    }
}

pub(super) fn disk(disk: &DiskState) -> Option<String> {
    match disk {
        DiskState::Healthy => None,
        DiskState::Stalled => Some("does not answer in time".into()),
        DiskState::Full => Some("full".into()),
        DiskState::Failing(why) => Some(why.clone()),
    }
}

fn database_status(snapshot: &Snapshot, name: &MemberId, database: &Database) -> DatabaseStatus {
    let is_primary = snapshot.record.primary.as_ref() == Some(name);
    let standby = database.role == Role::Standby;
    let ahead = snapshot.primary_lsn().filter(|_| !is_primary && standby);
    let switchover = snapshot.record.switchover.as_ref();
    let is_due = switchover.is_some_and(|s| s.at_unix_ms <= Some(snapshot.now_unix_ms));
    let is_reported = !snapshot.is_silent(name);
    DatabaseStatus {
        start_advances: is_reported
            && database.process == ProcessState::Starting
            && database.start_advances,
        replay_is_late: standby && database.replay.delay_ms > TARGET_DELAY_MAX_MS,
        checkpointing: is_primary
            && is_due
            && is_reported
            && snapshot.record.phase == Phase::Serving
            && snapshot.observation(name).is_some_and(|o| !o.hand_over_ready),
        version_num: database.version_num,
        timeline: database.timeline.0,
        lsn: database.lsn.to_string(),
        replay_lsn: standby.then(|| database.replay_lsn.to_string()),
        receive_lag_bytes: ahead.and_then(|lsn| snapshot.lag_bytes(lsn, database.lsn)),
        replay_lag_bytes: ahead.and_then(|lsn| snapshot.lag_bytes(lsn, database.replay_lsn)),
        lag_ms: ahead
            .filter(|_| snapshot.record.topology().measures_lag_in_time())
            .map(|_| database.replay.delay_ms),
        streaming_from: database.streaming_from.clone(),
        sender_host: database.sender_host.clone(),
        downstreams: database.downstreams.keys().cloned().collect(),
        admitted: database.role == Role::Primary && database.admitted,
        redo_bytes: database.redo_bytes,
        pending_restart: database.pending_restart.clone(),
        member_parameters: database.member_parameters.clone(),
        pid: database.pid,
        group: database.group.clone(),
        standby_limits: database.standby_limits.clone(),
        configuring: snapshot.seen.get(name).is_some_and(|seen| seen.observation.configuring),
    }
}

fn paths(snapshot: &Snapshot, member: &Member) -> Vec<PathStatus> {
    let own = member.name == snapshot.me;
    let views = snapshot.paths.get(&member.name);
    let lost_after = snapshot.record.policy.path_detect_ms;
    member
        .paths
        .iter()
        .enumerate()
        .map(|(index, path)| {
            let view = views.and_then(|views| views.get(index)).cloned().unwrap_or_default();
            let state = match view.age_ms {
                _ if own => PathState::Own,
                None => PathState::Unheard,
                Some(age) if age > lost_after => PathState::Lost,
                Some(_) => PathState::Up,
            };
            PathStatus { host: path.host.clone(), state, age_ms: view.age_ms, rtt_us: view.rtt_us }
        })
        .collect()
}

/// The sessions for which a switchover from this member, or its restart, waits.
fn awaited_sessions(snapshot: &Snapshot, name: &MemberId) -> Option<String> {
    let pending = snapshot.record.pending_drain(snapshot.now_unix_ms)?;
    let observations = snapshot.record.members.keys().filter_map(|it| snapshot.observation(it));
    let reports = observations.filter_map(|it| it.sessions.drain.as_ref());
    let first =
        reports.filter(|it| it.attempt == pending.attempt).find_map(|it| it.blockers.first())?;
    (pending.server == *name).then(|| format!("waiting, because {first}"))
}
