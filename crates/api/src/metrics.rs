//! Prometheus metrics, computed from a snapshot.
//!
//! The `patroni_*` metrics have Patroni's names and labels (`scope`, `name`), so that existing
//! dashboards and alerts work. The `pgbouncer_*` metrics follow pgbouncer_exporter ([`POOLS`]). The
//! `sempre_*` metrics are sempre's own. A standalone router serves a subset ([`render_routing`]).
//!
//! The text format is written directly, because `prometheus-client` appends `_total` to every
//! counter. That would rename counters such as `patroni_xlog_location` and `sempre_generation`.

mod compare;
mod copies;
mod disks;
mod group;
mod machines;
mod ndb;
mod pools;
mod replay;
mod repositories;
mod routing;
mod scrub;
mod site;
mod sources;

pub use pools::POOLS;
pub use routing::render_routing;

use crate::{
    patroni_terms,
    snapshot::{PoolView, Snapshot},
    status::{self, PathState, Status},
};
use sempre_model::{
    Warning,
    condition::CLUSTER,
    observation::{Database, ProcessState, Role},
};
use std::{
    collections::BTreeMap,
    fmt::{Display, Write},
};

/// The version of Patroni whose REST API sempre provides. Tools use it to decide which states to
/// expect.
pub(crate) const PATRONI_VERSION: &str = "4.1.0";

/// Renders a member's `/metrics` page.
pub fn render(snapshot: &Snapshot, pools: &[PoolView]) -> String {
    let status = status::status(snapshot);
    let own =
        vec![("scope", snapshot.cluster_name().to_owned()), ("name", snapshot.me.to_string())];
    let mut page = Page { text: String::with_capacity(16 << 10), own, metric: String::new() };
    if status.engine.has_database() {
        patroni(snapshot, &mut page);
        cluster(snapshot, &status, &mut page);
        members(snapshot, &status, &mut page);
        replay::write(snapshot, &mut page);
        disks::write(snapshot, &mut page);
        compare::write(snapshot, &mut page);
        scrub::write(snapshot, &mut page);
        group::write(snapshot, &mut page);
        ndb::write(&status, &mut page);
        site::write(&status, &mut page);
    }
    warnings(snapshot, &status, &mut page);
    agent(snapshot, &mut page);
    if status.engine.has_database() {
        repositories::write(&status, &mut page);
    }
    copies::write(&status, &mut page);
    machines::write(&status, &mut page);
    sources::write(&status, &sources::FILES, &mut page);
    sources::write(&status, &sources::IMAGES, &mut page);
    pools::write(pools, &mut page);
    page.text
}

/// The subject of a warning as a label. The page needs no token, so with `restrict_anonymous_reads`
/// it has only the names that other metrics have.
fn public_subject<'a>(snapshot: &Snapshot, status: &Status, warning: &'a Warning) -> &'a str {
    let (state, owner) = (&snapshot.record, warning.owner());
    if !state.policy.restrict_anonymous_reads {
        return &warning.subject;
    }
    let is_public = owner == CLUSTER
        || state.members.keys().any(|name| name.as_str() == owner)
        || state.backups.repository_or_copy(owner).is_some()
        || status.protected.iter().any(|it| it.name == owner);
    if is_public { owner } else { "hidden" }
}

fn warnings(snapshot: &Snapshot, status: &Status, page: &mut Page) {
    let all = &status.oddities;
    page.gauge("sempre_oddities", "Number of warnings in the cluster status.", all.len());
    // Prometheus refuses a page that has a series twice.
    let mut counts = BTreeMap::<_, usize>::new();
    for it in all {
        let subject = public_subject(snapshot, status, it);
        *counts.entry((&*it.id, subject, it.severity.as_str())).or_default() += 1;
    }
    page.head("sempre_condition", "gauge", "Number of warnings with this ID and subject.");
    for ((id, subject, severity), count) in counts {
        let labels = [("id", id), ("subject", subject), ("severity", severity)];
        page.sample(&labels, count);
    }
}

struct Page {
    text: String,
    /// The labels that identify this member in every sample.
    own: Vec<(&'static str, String)>,
    /// The metric of the last header, to which the next samples belong.
    metric: String,
}

impl Page {
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string does not fail.
        let _written = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        name.clone_into(&mut self.metric);
    }

    fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(&self.metric);
        let own = self.own.iter().map(|(key, value)| (*key, value.as_str()));
        for (index, (key, value)) in own.chain(labels.iter().copied()).enumerate() {
            self.text.push(if index == 0 { '{' } else { ',' });
            self.text.push_str(key);
            self.text.push_str("=\"");
            for c in value.chars() {
                match c {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    c => self.text.push(c),
                }
            }
            self.text.push('"');
        }
        let end = if self.own.is_empty() && labels.is_empty() { "" } else { "}" };
        let _written = writeln!(self.text, "{end} {value}");
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "gauge", help);
        self.sample(&[], value);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "counter", help);
        self.sample(&[], value);
    }

    /// A counter that was released without the suffix `_total`. It has both names.
    fn counter_with_released_name(&mut self, name: &str, help: &str, value: impl Display) {
        self.counter(&format!("{name}_total"), help, &value);
        self.counter(name, &format!("The same as {name}_total."), value);
    }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

fn patroni(snapshot: &Snapshot, page: &mut Page) {
    use sempre_model::policy::Durability;
    let database = snapshot.database(&snapshot.me);
    let running = database.filter(|d| d.process == ProcessState::Running);
    let is = |role| running.is_some_and(|d: &Database| d.role == role);
    let flag = u8::from;
    let primary = running.filter(|d| d.role == Role::Primary);
    let standby = running.filter(|d| d.role == Role::Standby);
    let busy = snapshot.observation(&snapshot.me).is_some_and(|o| o.busy.is_some());

    page.gauge(
        "patroni_version",
        "Version of Patroni whose REST API is provided, with two digits for each part.",
        PATRONI_VERSION.split('.').map(|part| format!("{part:0>2}")).collect::<String>(),
    );
    page.gauge(
        "patroni_postgres_running",
        "1 if the database is running.",
        flag(running.is_some()),
    );
    let started = snapshot.database_started_unix_ms.filter(|_| running.is_some()).unwrap_or(0);
    page.gauge(
        "patroni_postmaster_start_time",
        "Start time of the database server, in seconds since the Unix epoch.",
        seconds(started),
    );
    page.gauge(
        "patroni_primary",
        "1 if this member is the primary and holds the lease, which a replica set does not need.",
        flag(is(Role::Primary) && snapshot.is_leader()),
    );
    page.counter(
        "patroni_xlog_location",
        "Current log position of the primary, in bytes; 0 on a standby.",
        primary.map_or(0, |d| d.lsn.0),
    );
    page.gauge(
        "patroni_standby_leader",
        "1 if this member is the standby leader of a standby site.",
        flag(snapshot.is_standby_leader()),
    );
    page.gauge("patroni_replica", "1 if this member is a standby.", flag(is(Role::Standby)));
    page.gauge(
        "patroni_sync_standby",
        "1 if this member is a synchronous standby.",
        flag(patroni_terms::in_sync_set(snapshot, Durability::Sync)),
    );
    page.gauge(
        "patroni_quorum_standby",
        "1 if this member is a quorum standby.",
        flag(patroni_terms::in_sync_set(snapshot, Durability::Quorum)),
    );
    page.counter(
        "patroni_xlog_received_location",
        "Received log position, in bytes; 0 on a primary.",
        standby.map_or(0, |d| d.lsn.0),
    );
    page.counter(
        "patroni_xlog_replayed_location",
        "Replayed log position, in bytes; 0 on a primary.",
        standby.map_or(0, |d| d.replay_lsn.0),
    );
    page.gauge(
        "patroni_xlog_replayed_timestamp",
        "Commit time of the last replayed transaction, in seconds since the Unix epoch; 0 if unknown.",
        seconds(standby.and_then(|d| d.replay.last_commit_unix_ms).unwrap_or(0)),
    );
    page.gauge(
        "patroni_xlog_paused",
        "1 if replay is paused.",
        flag(standby.is_some_and(|d| d.replay.paused)),
    );
    page.gauge(
        "patroni_postgres_streaming",
        "1 if the database is streaming from an upstream server.",
        flag(standby.and_then(patroni_terms::replication_state).is_some()),
    );
    let has_archive = snapshot.record.parameters.contains_key("restore_command");
    page.gauge(
        "patroni_postgres_in_archive_recovery",
        "1 if the standby is not streaming and has a restore_command.",
        flag(has_archive && standby.is_some_and(|d| d.streaming_from.is_none())),
    );
    page.gauge(
        "patroni_postgres_server_version",
        "Version number of the database server; 0 if it is not running.",
        running.and_then(|d| d.version_num).unwrap_or(0),
    );
    page.gauge(
        "patroni_cluster_unlocked",
        "1 if no member is known to hold the lease, or to be the elected primary of a replica set.",
        flag(!snapshot.has_leader()),
    );
    page.gauge("patroni_failsafe_mode_is_active", "Always 0: sempre has no failsafe mode.", 0);
    page.gauge("patroni_failsafe_mode_enabled", "Always 0: sempre has no failsafe mode.", 0);
    page.gauge("patroni_failsafe_member", "Always 0: sempre has no failsafe mode.", 0);
    page.gauge(
        "patroni_postgres_timeline",
        "Timeline of the database; 0 if it is not running.",
        running.map_or(0, |d| d.timeline.0),
    );
    page.gauge(
        "patroni_dcs_last_seen",
        "Time of the last contact with a Raft quorum, in seconds since the Unix epoch.",
        patroni_terms::dcs_last_seen(snapshot),
    );
    page.gauge(
        "patroni_pending_restart",
        "1 if a changed parameter requires a database restart.",
        flag(database.is_some_and(|d| !d.pending_restart.is_empty())),
    );
    page.gauge("patroni_is_paused", "1 if the cluster is paused.", flag(snapshot.record.paused));
    page.gauge(
        "patroni_postgres_state",
        "State of the database: 4 creating replica, 5 running, 6 starting, 8 start failed, 11 \
         stopping, 12 stopped, 14 crashed, -1 unknown.",
        patroni_terms::state_name(database, busy).1,
    );
    let priority = snapshot.own_member().map_or(0, |member| {
        // In Patroni, 0 means never and the default is 1.
        if member.can_lead() { member.tags.priority.saturating_add(1).max(1) } else { 0 }
    });
    page.gauge(
        "patroni_failover_priority",
        "Failover priority of this member; 0 if it is never promoted.",
        priority,
    );
}

fn cluster(snapshot: &Snapshot, status: &Status, page: &mut Page) {
    let record = &snapshot.record;
    let flag = u8::from;
    page.counter_with_released_name(
        "sempre_generation",
        "Generation of the cluster, incremented at every change of primary.",
        record.generation,
    );
    page.counter_with_released_name(
        "sempre_record_version",
        "Version of the cluster state that this member has applied.",
        record.version,
    );
    page.gauge(
        "sempre_writable",
        "1 if the cluster accepts writes, according to this member.",
        flag(status.writable),
    );
    page.gauge(
        "sempre_lease_remaining_seconds",
        "Remaining time of the primary's lease; 0 if no lease is known.",
        status.lease.as_ref().map_or(0.0, |lease| seconds(lease.remaining_ms)),
    );
    page.gauge(
        "sempre_lease_held",
        "1 if this member holds the lease.",
        flag(snapshot.lease_remaining_ms(&snapshot.me).is_some()),
    );
    page.gauge(
        "sempre_sync_set_size",
        "Number of members in the sync set.",
        status.sync.record.members.len(),
    );
    page.gauge(
        "sempre_sync_set_wished",
        "Desired number of members in the sync set.",
        status.sync.wished,
    );
    page.gauge(
        "sempre_sync_k",
        "Number of standbys that must acknowledge a commit.",
        status.sync.record.k,
    );
    page.gauge("sempre_members", "Number of members in the cluster.", record.members.len());
    page.gauge("sempre_raft_term", "Current Raft term.", snapshot.raft.term);
    page.counter_with_released_name(
        "sempre_raft_applied_index",
        "Last Raft log index that this member has applied.",
        snapshot.raft.applied,
    );
    page.gauge(
        "sempre_raft_leader",
        "1 if this member is the Raft leader.",
        flag(snapshot.raft_leader.as_ref() == Some(&snapshot.me)),
    );
    page.gauge(
        "sempre_raft_quorum",
        "1 if Raft has a quorum, according to this member.",
        flag(status.raft.quorum),
    );
    page.gauge("sempre_raft_voters", "Number of Raft voters.", status.raft.voters);
    if let Some(tie_breaker) = &status.tie_breaker {
        use crate::tie_breaker::TieBreakerState::{Ready, Unused};
        let help = "Whether either of two voters can claim the tie-breaker. It is also 1 while the tie-breaker is not in use.";
        page.gauge(
            "sempre_tie_breaker_ready",
            help,
            u8::from(matches!(tie_breaker.state, Ready | Unused)),
        );
    }

    page.head(
        "sempre_failovers_total",
        "counter",
        "Changes of primary in the retained history, by cause.",
    );
    let mut causes: BTreeMap<String, u64> = BTreeMap::new();
    for entry in &record.history {
        // The serde name of the cause, which is stable.
        let cause = serde_json::to_value(&entry.cause).ok();
        let cause = cause.as_ref().and_then(|value| value.as_str()).unwrap_or("unknown");
        *causes.entry(cause.to_owned()).or_default() += 1;
    }
    for (cause, count) in &causes {
        page.sample(&[("cause", cause)], count);
    }
    let stall = record.history.last().map_or(0, |entry| entry.stall_ms);
    page.gauge(
        "sempre_last_stall_seconds",
        "Time without a serving primary during the last change of primary.",
        seconds(stall),
    );
    let changed = record.history.last().map_or(0, |entry| entry.at_unix_ms);
    page.gauge(
        "sempre_last_change_timestamp_seconds",
        "Time of the last change of primary, in seconds since the Unix epoch.",
        seconds(changed),
    );
}

fn members(snapshot: &Snapshot, status: &Status, page: &mut Page) {
    page.head(
        "sempre_member_seen_age_seconds",
        "gauge",
        "Time since the last heartbeat from the member.",
    );
    for member in &status.members {
        if let Some(age) = member.age_ms {
            page.sample(&[("member", member.name.as_str())], seconds(age));
        }
    }
    page.head(
        "sempre_member_silent",
        "gauge",
        "1 if no heartbeat has arrived from the member within detect_ms.",
    );
    for member in &status.members {
        let silent = u8::from(snapshot.is_silent(&member.name));
        page.sample(&[("member", member.name.as_str())], silent);
    }
    page.head("sempre_member_in_sync_set", "gauge", "1 if the member is in the sync set.");
    for member in &status.members {
        let counts = u8::from(member.in_sync_set);
        page.sample(&[("member", member.name.as_str())], counts);
    }
    page.head(
        "sempre_lag_bytes",
        "gauge",
        "Receive or replay lag of a standby, in bytes. For MariaDB and MySQL, each transaction counts as 4096 bytes.",
    );
    for member in status.members.iter().filter(|member| !snapshot.is_silent(&member.name)) {
        let Some(database) = &member.database else { continue };
        for (kind, lag) in
            [("receive", database.receive_lag_bytes), ("replay", database.replay_lag_bytes)]
        {
            if let Some(lag) = lag {
                let labels = [("member", member.name.as_str()), ("kind", kind)];
                page.sample(&labels, lag);
            }
        }
    }
    let paths = || {
        status.members.iter().flat_map(|member| {
            member.paths.iter().enumerate().map(move |(index, path)| (member, index, path))
        })
    };
    page.head("sempre_path_up", "gauge", "1 if heartbeats arrive on the network path.");
    for (member, index, path) in paths().filter(|(.., path)| path.state != PathState::Own) {
        let index = index.to_string();
        let labels = [("member", member.name.as_str()), ("path", &index), ("host", &path.host)];
        page.sample(&labels, u8::from(path.state == PathState::Up));
    }
    page.head("sempre_path_rtt_seconds", "gauge", "Round-trip time of the network path.");
    for (member, index, path) in paths() {
        if let Some(trip) = path.rtt_us {
            let index = index.to_string();
            let labels = [("member", member.name.as_str()), ("path", &index), ("host", &path.host)];
            page.sample(&labels, trip as f64 / 1e6);
        }
    }
}

fn agent(snapshot: &Snapshot, page: &mut Page) {
    page.head("sempre_build_info", "gauge", "Always 1; the label holds the version of sempre.");
    page.sample(&[("version", &snapshot.agent.version)], 1);
    page.gauge(
        "sempre_uptime_seconds",
        "Time since the agent started.",
        seconds(snapshot.agent.uptime_ms),
    );
    page.gauge(
        "sempre_guard_running",
        "1 if the guard process is running.",
        u8::from(snapshot.agent.guard_pid.is_some()),
    );
    if let Some(expires) = snapshot.certificate_expires_unix_ms {
        let left = expires as f64 - snapshot.now_unix_ms as f64;
        page.gauge(
            "sempre_certificate_expiry_seconds",
            "Time until this member's certificate expires.",
            left / 1_000.0,
        );
    }
    routing::write(&snapshot.route, page);
}
