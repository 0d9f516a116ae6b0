//! `/patroni`, `/cluster`, `/history` and `/metrics` in Patroni's format, for existing tools.

use super::{Context, response, restart};
use crate::{
    Snapshot,
    metrics::{self as prometheus, PATRONI_VERSION},
    patroni_terms::{dcs_last_seen, in_sync_set, replication_state, role_name, state_name},
    status::{self, MemberRole, MemberStatus},
    units::show_time,
};
use response::Response;
use sempre_model::{
    Lsn, MemberId, Tags,
    observation::{Database, ProcessState, Role},
    policy::Durability,
};
use serde_json::{Map, Value, json};

pub(crate) async fn patroni(shared: Context) -> Response {
    response::json(200, &document(&shared.backend.snapshot()))
}

pub(crate) async fn cluster(shared: Context) -> Response {
    response::json(200, &cluster_document(&shared.backend.snapshot()))
}

pub(crate) async fn history(shared: Context) -> Response {
    response::json(200, &history_document(&shared.backend.snapshot()))
}

pub(crate) async fn metrics(shared: Context) -> Response {
    response::metrics(prometheus::render(&shared.backend.snapshot(), &shared.backend.pools()))
}

/// The tags under Patroni's names. Default values are omitted.
fn tags_document(tags: &Tags) -> Map<String, Value> {
    let mut map = Map::new();
    for (name, set) in [
        ("clonefrom", tags.clone_from),
        ("nofailover", tags.never_primary || tags.is_delayed()),
        ("noloadbalance", !tags.serves_reads()),
        ("nosync", tags.no_sync),
    ] {
        if set {
            map.insert(name.into(), true.into());
        }
    }
    if tags.priority != 0 {
        map.insert("failover_priority".into(), tags.priority.into());
    }
    if let Some(from) = &tags.replicate_from {
        map.insert("replicatefrom".into(), from.as_str().into());
    }
    map
}

/// The document of `/patroni` and of all health checks.
pub(crate) fn document(snapshot: &Snapshot) -> Value {
    let database = snapshot.database(&snapshot.me);
    let busy = snapshot.observation(&snapshot.me).is_some_and(|o| o.busy.is_some());
    let mut map = Map::new();
    map.insert("state".into(), state_name(database, busy).0.into());
    let role = if snapshot.is_standby_leader() { "standby_leader" } else { role_name(database) };
    map.insert("role".into(), role.into());
    if let Some(database) = database.filter(|d| d.process == ProcessState::Running) {
        database_fields(snapshot, database, &mut map);
    }
    if snapshot.record.paused {
        map.insert("pause".into(), true.into());
    }
    if !snapshot.has_leader() && snapshot.record.standby_leader().is_none() {
        map.insert("cluster_unlocked".into(), true.into());
    }
    map.insert("dcs_last_seen".into(), dcs_last_seen(snapshot).into());
    member_fields(snapshot, &snapshot.me, &mut map);
    let identifier = snapshot.record.cluster.as_ref().and_then(|c| c.system_identifier);
    if let Some(identifier) = identifier {
        map.insert("database_system_identifier".into(), identifier.to_string().into());
    }
    map.insert(
        "patroni".into(),
        json!({
            "version": PATRONI_VERSION,
            "scope": snapshot.cluster_name(),
            "name": snapshot.me,
        }),
    );
    let engine = snapshot.record.engine();
    map.insert("sempre".into(), json!({"version": snapshot.agent.version, "engine": engine}));
    map.into()
}

/// A time in the format of Patroni's database fields.
fn database_time(unix_ms: u64) -> String {
    show_time(unix_ms).replace('T', " ").replace('Z', "+00:00")
}

fn database_fields(snapshot: &Snapshot, database: &Database, map: &mut Map<String, Value>) {
    if let Some(started) = snapshot.database_started_unix_ms {
        map.insert("postmaster_start_time".into(), database_time(started).into());
    }
    if let Some(why) = &database.not_writable {
        map.insert("not_writable".into(), why.as_str().into());
    }
    if let Some(version) = database.version_num {
        map.insert("server_version".into(), version.into());
    }
    let xlog = if database.role == Role::Primary {
        json!({"location": database.lsn.0})
    } else {
        json!({
            "received_location": database.lsn.0,
            "replayed_location": database.replay_lsn.0,
            "replayed_timestamp": database.replay.last_commit_unix_ms.map(database_time),
            "paused": database.replay.paused,
        })
    };
    map.insert("xlog".into(), xlog);
    map.insert("timeline".into(), database.timeline.0.into());
    if in_sync_set(snapshot, Durability::Sync) {
        map.insert("sync_standby".into(), true.into());
    }
    if in_sync_set(snapshot, Durability::Quorum) {
        map.insert("quorum_standby".into(), true.into());
    }
    if let Some(state) = replication_state(database) {
        map.insert("replication_state".into(), state.into());
    }
    let replication_user = snapshot.record.capabilities().replication_user;
    let replication: Vec<_> = database
        .downstreams
        .iter()
        .map(|(name, downstream)| {
            json!({
                "usename": replication_user,
                "application_name": name,
                "client_addr": downstream.client_addr,
                "state": downstream.state,
                "sync_state": downstream.sync_state,
                "sync_priority": match downstream.sync_state.as_str() {
                    "async" => Some(0),
                    "quorum" => Some(1),
                    // The position in a priority list is not observed.
                    _ => None,
                },
            })
        })
        .collect();
    if !replication.is_empty() {
        map.insert("replication".into(), replication.into());
    }
}

/// The tags and the restarts of a member, which `/patroni` and `/cluster` both have.
fn member_fields(snapshot: &Snapshot, member: &MemberId, map: &mut Map<String, Value>) {
    let tags = snapshot.record.member(member).map(|known| tags_document(&known.tags));
    if let Some(tags) = tags.filter(|tags| !tags.is_empty()) {
        map.insert("tags".into(), tags.into());
    }
    if let Some(database) = snapshot.database(member).filter(|d| !d.pending_restart.is_empty()) {
        map.insert("pending_restart".into(), true.into());
        map.insert("pending_restart_reason".into(), pending_reason(snapshot, database));
    }
    if let Some(request) = snapshot.record.scheduled_restarts.get(member) {
        map.insert("scheduled_restart".into(), restart::document(request).into());
    }
}

/// The parameters that require a restart, with their old and new values where known.
fn pending_reason(snapshot: &Snapshot, database: &Database) -> Value {
    let reasons = database.pending_restart.iter().map(|name| {
        let is_own = database.member_parameters.contains(name);
        let new = snapshot.record.parameters.get(name).filter(|_| !is_own);
        let old = database.standby_limits.get(name).map(u64::to_string);
        (name.clone(), json!({"old_value": old, "new_value": new}))
    });
    Value::Object(reasons.collect())
}

/// The document of `/cluster`.
pub(crate) fn cluster_document(snapshot: &Snapshot) -> Value {
    let status = status::status(snapshot);
    let members: Vec<_> = status
        .members
        .iter()
        .filter(|member| member.role != MemberRole::Witness)
        .map(|member| member_document(snapshot, member))
        .collect();
    let mut map = Map::new();
    map.insert("members".into(), members.into());
    map.insert("scope".into(), snapshot.cluster_name().into());
    if snapshot.record.paused {
        map.insert("pause".into(), true.into());
    }
    if let Some((request, at)) =
        snapshot.record.switchover.as_ref().and_then(|request| Some((request, request.at_unix_ms?)))
    {
        let mut scheduled = Map::new();
        scheduled.insert("at".into(), show_time(at).replace('Z', "+00:00").into());
        if let Some(primary) = &snapshot.record.primary {
            scheduled.insert("from".into(), primary.as_str().into());
        }
        if let Some(to) = &request.to {
            scheduled.insert("to".into(), to.as_str().into());
        }
        map.insert("scheduled_switchover".into(), scheduled.into());
    }
    map.into()
}

fn member_document(snapshot: &Snapshot, member: &MemberStatus) -> Value {
    let record = &snapshot.record;
    let database = snapshot.database(&member.name);
    let is_silent = snapshot.is_silent(&member.name);
    // Patroni's leader is the holder of the lease. A silent primary is listed with state `unknown`.
    let is_leader =
        record.primary.as_ref() == Some(&member.name) && (is_silent || snapshot.has_leader());
    let role = match record.policy.durability {
        _ if is_leader => "leader",
        _ if record.standby_leader() == Some(&member.name) => "standby_leader",
        Durability::Quorum if member.in_sync_set => "quorum_standby",
        Durability::Sync if member.in_sync_set => "sync_standby",
        _ => "replica",
    };
    // The last report of a silent member is stale.
    let state = if is_silent {
        "unknown"
    } else {
        let state = state_name(database, member.busy.is_some()).0;
        let replicates = state == "running" && !snapshot.is_left_out(&member.name);
        database.and_then(replication_state).filter(|_| replicates).unwrap_or(state)
    };
    let mut map = Map::new();
    map.insert("name".into(), member.name.as_str().into());
    map.insert("role".into(), role.into());
    map.insert("state".into(), state.into());
    map.insert("api_url".into(), format!("{}/patroni", member.rest).into());
    if let Some(known) = record.member(&member.name)
        && let Some(path) = known.paths.first()
    {
        map.insert("host".into(), path.host.as_str().into());
        map.insert("port".into(), known.ports.database.into());
    }
    member_fields(snapshot, &member.name, &mut map);
    // check_patroni requires this key of every member, and a number for the leader.
    let last_served = record.history.last().filter(|_| is_leader).map(|entry| entry.timeline.0);
    let timeline = database.map(|d| d.timeline.0).filter(|timeline| *timeline > 0);
    map.insert("timeline".into(), timeline.or(last_served).into());
    if !is_leader {
        lag_fields(snapshot, database.filter(|_| !is_silent), &mut map);
    }
    map.into()
}

fn lag_fields(snapshot: &Snapshot, database: Option<&Database>, map: &mut Map<String, Value>) {
    let leader = snapshot.primary_lsn();
    let standby =
        database.filter(|d| d.role == Role::Standby && d.process == ProcessState::Running);
    let mut put = |prefix: &str, lsn: Option<Lsn>| {
        let lsn = lsn.filter(|lsn| lsn.0 > 0);
        let unknown = || Value::from("unknown");
        let shown = lsn.map_or_else(unknown, |lsn| lsn.to_string().into());
        let lag = leader
            .zip(lsn)
            .and_then(|(leader, lsn)| snapshot.lag_bytes(leader, lsn))
            .map_or_else(unknown, Value::from);
        map.insert(format!("{prefix}lsn"), shown);
        map.insert(format!("{prefix}lag"), lag);
    };
    put("receive_", standby.map(|d| d.lsn));
    put("replay_", standby.map(|d| d.replay_lsn));
    // Patroni counts received WAL here, which would hide a standby that has stopped replaying.
    put(
        "",
        standby.map(|d| if d.replay.is_stale() { d.replay_lsn } else { d.lsn.max(d.replay_lsn) }),
    );
}

/// The document of `/history`: the position and cause of the end of each timeline.
pub(crate) fn history_document(snapshot: &Snapshot) -> Value {
    let entries = snapshot.record.history.iter().filter(|entry| entry.timeline.0 > 1);
    Value::from_iter(entries.map(|entry| {
        let time = show_time(entry.at_unix_ms).replace('Z', "+00:00");
        // Patroni lists the timeline that ended, which precedes the entry's timeline.
        json!([entry.timeline.0 - 1, entry.lsn.0, entry.cause, time, entry.primary])
    }))
}
