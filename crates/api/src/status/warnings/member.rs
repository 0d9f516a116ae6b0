//! The warnings about a single member.

use super::{
    WITHOUT_DATA,
    advice::{self, another_replicates, unless_no_quorum},
    has_no_copy, pending, programs,
};
use crate::{
    codes,
    snapshot::Snapshot,
    status::{MemberRole, MemberState, MemberStatus, PathState, Status, health},
    units::{show_bytes, show_distance, show_ms, show_time_short},
};
use sempre_decide::rollback::shortfalls;
use sempre_model::{
    Condition, MemberKind, Phase, Warning,
    engine::Positions,
    observation::{ProcessState, Role, Stopping},
    operation::Kind,
};

/// The warning threshold for one member's retained log when `slot_max_wal_bytes` sets no limit.
const RETAINED_LOG_WARNING_BYTES: u64 = 4 << 30;

pub(super) fn members(
    snapshot: &Snapshot,
    status: &Status,
    member: &MemberStatus,
    found: &mut Vec<Warning>,
) {
    let name = &member.name;
    let Some(seen) = snapshot.seen.get(name) else {
        found.push(Condition::MemberSilent.of(name).warning(
            format!("this member has received no heartbeat from {name}"),
            "its agent is not running, or is unreachable on every network path",
            format!(
                "run `systemctl status sempre` on {name}, and check its addresses and peer port"
            ),
        ));
        return;
    };
    if snapshot.is_silent(name) {
        found.push(Condition::MemberSilent.of(name).warning(
            format!("{name} is silent: its last heartbeat arrived {} ago", show_ms(seen.age_ms)),
            match seen.observation.stopping {
                Some(Stopping::Agent) => "its agent was stopped and left the database running",
                Some(Stopping::Member) => "the member was stopped",
                None => "its host, its agent or every network path to it is down",
            },
            format!("check the host and agent of {name}; it rejoins automatically when it is back"),
        ));
        retained_log(snapshot, member, found);
        return;
    }
    let lost: Vec<_> = member
        .paths
        .iter()
        .filter(|path| matches!(path.state, PathState::Lost | PathState::Unheard))
        .map(|path| path.host.as_str())
        .collect();
    if !lost.is_empty() {
        found.push(Condition::NetworkPathDown.of(name).warning(
            format!("network path {} to {name} is down", lost.join(", ")),
            match lost.len() < member.paths.len() {
                true => "no heartbeats arrive on this path, but another path works",
                false => "its last heartbeat is overdue on every path",
            },
            "check that network; the cluster keeps running, with less network redundancy",
        ));
    }
    super::disks::warnings(snapshot, member, &seen.observation, found);
    if let Some(database) = snapshot.database(name) {
        let kind = snapshot.record.member(name).map(|m| m.kind);
        if kind == Some(MemberKind::Data) || snapshot.record.topology().has_arbiter() {
            database_warnings(snapshot, status, member, database, found);
        }
    }
    found.extend(seen.observation.warnings.iter().cloned());
    let diagnostics = seen.observation.diagnostics();
    if let Some(error) = &diagnostics.hba_error {
        found.push(Condition::HbaNotApplied.of(name).warning(
            format!("pg_hba.conf of {name} has not taken effect"),
            error.clone(),
            codes::BAD_HBA.entry().next,
        ));
    }
    if member.restart_requested {
        let (why, next) = pending::restart(snapshot, name);
        found.push(Condition::RestartPending.of(name).warning(
            format!("a restart of {name} is pending"),
            why,
            next,
        ));
    }
    if member.reinit_requested {
        // A primary that refuses writes can still be cloned.
        let runs =
            |it: &MemberStatus| it.role == MemberRole::Primary && it.state == MemberState::Running;
        let has_source = status.has_writable_source() || status.members.iter().any(runs);
        found.push(Condition::ReinitPending.of(name).warning(
            format!("a reinitialization of {name} is pending"),
            "an operator requested it",
            match status.operations.iter().find(|it| {
                it.kind == Kind::Reinit && !it.mandatory && it.member.as_ref() == Some(name)
            }) {
                Some(operation) if !has_source => format!(
                    "there is no primary to clone; if the data of {name} are good, run `sempre \
                     operations --cancel {id}`, so that it can be promoted",
                    id = operation.id
                ),
                _ => pending::reinit(snapshot, name).unwrap_or_else(|| "wait".into()),
            },
        ));
    }
}

/// Also reported for a silent member, which may miss its scheduled time.
pub(super) fn scheduled_restart(
    snapshot: &Snapshot,
    member: &MemberStatus,
    found: &mut Vec<Warning>,
) {
    let Some(request) = &member.scheduled_restart else { return };
    let name = &member.name;
    let what = if request.at_unix_ms > snapshot.now_unix_ms {
        format!("a restart of {name} is scheduled for {} UTC", show_time_short(request.at_unix_ms))
    } else {
        format!("a scheduled restart of {name} is pending")
    };
    found.push(Condition::RestartScheduled.of(name).warning(
        what,
        "an operator requested it",
        format!("to cancel it, run `sempre restart {name} --cancel`"),
    ));
}

fn database_warnings(
    snapshot: &Snapshot,
    status: &Status,
    member: &MemberStatus,
    database: &sempre_model::observation::Database,
    found: &mut Vec<Warning>,
) {
    let name = &member.name;
    // The agent starts a former primary only after it has compared its history with the primary's.
    let awaits_primary = advice::cannot_rejoin(snapshot, name)
        && status.has_writable_source()
        && !another_replicates(snapshot, name);
    match &database.process {
        ProcessState::Failing(why) if awaits_primary => {
            found.push(Condition::DatabaseDown.of(name).warning(
                format!("the database of {name} does not start"),
                why.clone(),
                format!("remove the cause, or check that {name} reaches the database port of the primary"),
            ));
        }
        ProcessState::Failing(why) => found.push(Condition::DatabaseDoesNotStart.of(name).warning(
            format!("the database of {name} does not start"),
            why.clone(),
            match snapshot.observation(name).and_then(|seen| seen.diagnostics().failure_code)
                .filter(|code| *code != codes::DATABASE_DOES_NOT_START) {
                Some(code) => code.entry().next.to_owned(),
                None if !status.has_writable_source() => format!(
                    "fix the error and {}; keep its data, which may be the best copy",
                    advice::restart(snapshot, name)
                ),
                None => format!(
                    "fix the error that {} reports and {}; if its data are damaged, run `sempre reinit {name}`",
                    snapshot.record.engine().name(),
                    advice::restart(snapshot, name)
                ),
            },
        )),
        ProcessState::Crashed | ProcessState::Stopped if member.busy.is_none() && has_no_copy(snapshot) => {
            found.push(Condition::DataMissing.of(name).warning(
                format!("the data directory of {name} is missing or empty"),
                "no member has the data, so neither a restart nor a failover is possible",
                WITHOUT_DATA,
            ));
        }
        // An SQL node waits for the data nodes, which have their own warnings.
        ProcessState::Stopped if snapshot.record.topology().has_separate_nodes() && !database.has_data && member.notes.is_empty() => {}
        // The warning of data that went backwards says why it is held back.
        ProcessState::Stopped if snapshot.with_view(|view| !shortfalls(view).is_empty()) => {}
        ProcessState::Crashed | ProcessState::Hung | ProcessState::Stopped if member.busy.is_none() => {
            let resume = format!("a paused cluster does not restart it; run {}", advice::resume(&snapshot.record));
            let advice = match status.paused {
                // A requested restart waits for a server that hangs.
                true if database.process == ProcessState::Hung => resume,
                true => format!("{resume}, or {}", advice::restart(snapshot, name)),
                false => "wait for the automatic restart or failover".into(),
            };
            found.push(Condition::DatabaseDown.of(name).warning(
                format!("the database of {name}: {}", member.state),
                member.notes.first().cloned().unwrap_or_else(|| "the cause is unknown".into()),
                unless_no_quorum(status, advice),
            ));
        }
        // A start, and a clone before it, are the normal course of a join.
        ProcessState::Running | ProcessState::Starting | ProcessState::Stopped | ProcessState::Crashed | ProcessState::Hung => {}
        // Another warning explains why the member stops.
        _ if member.restart_requested
            || member.reinit_requested
            || database.control_error.is_some()
            || !matches!(snapshot.record.phase, Phase::Serving | Phase::Following) => {}
        _ => found.push(Condition::DatabaseDown.of(name).warning(
            format!("the database of {name}: {}", member.state),
            member.busy.as_ref().or(member.notes.first()).map_or("it serves no clients in this state", String::as_str),
            format!("wait; if this persists, read the log of the database on {name}"),
        )),
    }
    health::database(name, database, found);
    found.extend(programs::warning(snapshot, name));
    if !database.pending_restart.is_empty() {
        let mut all = snapshot.seen.values().filter_map(|seen| seen.observation.database.as_ref());
        found.push(Condition::RestartNeeded.of(name).warning(
            format!("{name} waits for a restart"),
            format!(
                "these parameters take effect only after a restart: {}",
                database.pending_restart.join(", ")
            ),
            match all.any(|database| database.configuration_error.is_some()) {
                true => "correct the configuration first".to_owned(),
                false => unless_no_quorum(status, advice::restart(snapshot, name)),
            },
        ));
    }
    if member.role == MemberRole::FormerPrimary {
        let (me, known) = (&snapshot.me, snapshot.record.generation);
        found.push(match database.generation > known {
            // For example, this member's disk cannot store the newer state.
            true => Condition::FormerPrimary.of(name).warning(
                format!("{name} runs as the primary of generation {}", database.generation),
                format!("{me} knows only generation {known}, so the roles in this status are out of date"),
                format!("run `sempre status` on {name}"),
            ),
            false => Condition::FormerPrimary.of(name).warning(
                format!("{name} is a former primary that has not rejoined yet"),
                format!("the primary is {}", status.primary.as_ref().map_or("none", |p| p.as_str())),
                "no action is needed; it receives no routed clients, cannot commit, and rejoins automatically",
            ),
        });
    }
    if database.role == Role::Standby
        && database.process == ProcessState::Running
        && status.has_writable_source()
        && (member.busy.is_none()
            || database.replication_error.is_some()
            || advice::cannot_rejoin(snapshot, name))
        && snapshot.record.topology().has_log()
    {
        standby(snapshot, member, database, found);
    }
}

fn standby(
    snapshot: &Snapshot,
    member: &MemberStatus,
    database: &sempre_model::observation::Database,
    found: &mut Vec<Warning>,
) {
    let (name, is_delayed) = (&member.name, member.tags.is_delayed());
    if is_delayed && database.replays_backlog {
        return retained_log(snapshot, member, found);
    }
    if programs::block_replication(snapshot, name) {
        found.push(Condition::NotReplicating.of(name).warning(
            format!("{name} is not replicating"),
            database.replication_error.as_deref().unwrap_or("its programs were replaced"),
            "wait until its database has been restarted; its data are intact",
        ));
        return retained_log(snapshot, member, found);
    }
    let state = &snapshot.record;
    let standbys = state.data_members().filter(|it| state.primary.as_ref() != Some(&it.name));
    let is_only_standby = standbys.count() == 1;
    let check = format!("check that {name} reaches the database port of the primary");
    // Another standby may replicate over a connection that is older than a firewall rule.
    let last_resort = |reinit: String| match is_only_standby || another_replicates(snapshot, name) {
        true => format!("{check}; only if it does, {reinit}"),
        false => check.clone(),
    };
    // A failed rejoin explains why the agent does not repair the member.
    let refusal =
        snapshot.observation(name).and_then(|seen| seen.diagnostics().rejoin_error.clone());
    if let (None, Some(error), Some(refusal)) =
        (&database.streaming_from, &database.replication_error, refusal)
    {
        found.push(Condition::NotReplicating.of(name).warning(
            format!("{name} is not replicating"),
            format!("{error}; {refusal}"),
            format!(
                "remove the cause, or {}",
                last_resort(format!("copy what only {name} has and run `sempre reinit {name}`"))
            ),
        ));
        return retained_log(snapshot, member, found);
    }
    if database.streaming_from.is_none() {
        found.push(
            Condition::NotReplicating.of(name).warning(
                format!("{name} is not replicating"),
                database
                    .replication_error
                    .as_ref()
                    .or(member.notes.first())
                    .cloned()
                    .unwrap_or_else(|| "it has no connection to its upstream server".into()),
                format!(
                    "wait for the agent to reconnect, rewind or clone it; if this persists, {}",
                    last_resort(format!(
                        "read its log, and as a last resort run `sempre reinit {name}`"
                    ))
                ),
            ),
        );
        retained_log(snapshot, member, found);
        return;
    }
    let (policy, engine) = (&snapshot.record.policy, snapshot.record.engine());
    let lags = member.database.as_ref().map(|d| (d.receive_lag_bytes, d.replay_lag_bytes));
    match lags {
        Some((Some(receive), _)) if receive > policy.route_max_lag_bytes => {
            found.push(Condition::ReceiveLag.of(name).warning(
                format!("{name} is {} behind", show_distance(engine, receive)),
                "it receives changes more slowly than the primary writes them",
                "check its network and disk; it receives no read-only clients until it catches up",
            ));
            retained_log(snapshot, member, found);
        }
        _ if is_delayed => found.extend(health::beyond_delay(member, database)),
        Some((_, Some(replay))) if replay > policy.route_max_lag_bytes => found.push(Condition::ReplayLag.of(name).warning(
            format!("replay on {name} is {} behind", show_distance(engine, replay)),
            "it replays changes more slowly than the primary writes them, or a query blocks replay",
            "check it for long-running queries; it receives no read-only clients until it catches up",
        )),
        _ => found.extend(health::late_replay(name, database)),
    }
    if let Some(upstream) = &member.tags.replicate_from
        && database.streaming_from.as_ref() != Some(upstream)
    {
        let is_streaming = snapshot.database(upstream).is_some_and(|d| d.streaming_from.is_some());
        let (why, advice) = match is_streaming && member.in_sync_set {
            true => (
                "replicate_from names that member, but this standby stays in the sync set until enough others can replace it",
                format!(
                    "wait; if this persists, raise `sync_spares` or set the tag `no_sync` on {name}"
                ),
            ),
            false => (
                "replicate_from names that member, but it is not available as an upstream server",
                format!(
                    "check {upstream}; until it is available, {name} replicates from the primary"
                ),
            ),
        };
        found.push(Condition::UpstreamUnused.of(name).warning(
            format!("{name} is not replicating from {upstream}"),
            why,
            advice,
        ));
    }
}

/// Warns about a large amount of the primary's log that a member has not received.
fn retained_log(snapshot: &Snapshot, member: &MemberStatus, found: &mut Vec<Warning>) {
    let (Some(primary), Some(own)) = (snapshot.primary_lsn(), snapshot.database(&member.name))
    else {
        return;
    };
    let kept = snapshot.lag_bytes(primary, own.lsn).unwrap_or(0);
    let limit = snapshot.record.policy.slot_max_wal_bytes;
    let threshold = if limit == 0 { RETAINED_LOG_WARNING_BYTES } else { limit / 2 };
    if kept <= threshold {
        return;
    }
    let (name, engine) = (&member.name, snapshot.record.engine());
    let is_over_limit = limit != 0 && kept > limit;
    let kept = show_distance(engine, kept);
    let (condition, what, why) = match engine.capabilities().positions {
        Positions::Bytes if is_over_limit => (
            Condition::LogBeyondLimit,
            format!("{name} lacks {kept} of WAL, which is more than its slot may retain"),
            "once that WAL is removed, it needs a repository or a new clone".to_owned(),
        ),
        Positions::Bytes => (
            Condition::LogRetained,
            format!("the replication slot of {name} retains {kept} of WAL"),
            match limit {
                0 => "slot_max_wal_bytes sets no limit, so the disk can fill up".to_owned(),
                limit => format!(
                    "above {} the slot is invalidated, and {name} needs a repository or a new clone",
                    show_bytes(limit)
                ),
            },
        ),
        Positions::Timestamps => return,
        Positions::Transactions => (
            Condition::LogRetained,
            format!("{name} still needs {kept} from the primary's binary log"),
            format!("if the primary purges them, {name} needs a repository or a new clone"),
        ),
    };
    // The removal of one of two voters can be refused, and leaves no standby.
    let may_remove = snapshot.raft.voters.len() > 2
        && snapshot.has_quorum()
        && (snapshot.is_silent(name) || another_replicates(snapshot, name));
    let remove =
        if may_remove { format!(", or run `sempre remove {name}`") } else { String::new() };
    found.push(condition.of(name).warning(what, why, format!("repair {name}{remove}")));
}
