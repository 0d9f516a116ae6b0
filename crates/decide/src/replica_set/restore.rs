//! The rules of an in-place restore of a replica set (ADR 77).
//!
//! 1. One member restores next to its data. The set serves as usual.
//! 2. The servers stop. Until here, the restore can be abandoned without loss.
//! 3. The member forms a new set from the restored data. The others delete their data once it
//!    serves, and clone it.

use super::{member::Step, primary_view, reports};
use crate::{
    LeaderView, Reasons,
    in_place::{begin, give_up},
    member::{self, Local, Next},
};
use sempre_model::{
    ClusterState, Generation, Member, Phase,
    backup::{InPlace, Stage},
    command::Change,
    observation::{Database, DiskState},
    operation::Kind,
    replica_set::{SetChange, SetData},
};

/// The distance from the newest known term to that of restored data. The old set may hold further
/// elections during the restore, and no term may be used twice.
pub const TERM_DISTANCE: u64 = 100;
/// The part of the distance that must be left at the end, for elections that no agent has stored.
const UNKNOWN_TERMS: u64 = 10;
/// The time after which a primary without a majority has stepped down, ms. It exceeds the set's
/// `electionTimeoutMillis`.
const STEP_DOWN_MS: u64 = 6_000;
/// The limit on the wait for the servers to stop, ms. They then continue with their data.
const FENCE_MS: u64 = 30_000;

/// The term for data that are restored now.
pub fn next_term(record: &ClusterState) -> Generation {
    Generation(newest_term(record) + TERM_DISTANCE)
}

fn newest_term(record: &ClusterState) -> u64 {
    record.generation.max(record.replica_set.restores.term).0
}

/// Whether a member's data belong to the current set, and not to one that a restore has replaced.
pub fn is_current(record: &ClusterState, database: &Database) -> bool {
    database.set_data.restore == record.replica_set.restores.current
}

/// The leader's rule, which advances the restore by one stage.
pub(super) fn advance(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let record = view.record;
    let order = record.backups.in_place.as_ref().filter(|order| order.stage != Stage::Alone)?;
    if record.fencing_restore().is_some() {
        return commit(view, order, why_not);
    }
    if let Some(why) = obstacle(view) {
        return Some(give_up(order, why));
    }
    if order.stage == Stage::Ordered {
        return Some(begin(order, Stage::Beside));
    }
    restored_term(view, order)?;
    if record.paused {
        why_not.delays(Kind::Restore, "it continues after `sempre resume`".into());
        return None;
    }
    Some(Change::ReplicaSet(SetChange::Fence(order.version)))
}

/// Why the set cannot be restored in place.
fn obstacle(view: &LeaderView) -> Option<String> {
    let record = view.record;
    let newest = reports(view).max_by_key(|set| (set.term, set.config_version))?;
    let unmanaged = newest.members.iter().map(|entry| &entry.host).find(|host| {
        record.member_at(host).is_none() && !record.replica_set.retired.contains(*host)
    })?;
    Some(format!(
        "{unmanaged} is not a member of the cluster, and would keep the old data; adopt it with \
         `sempre join TOKEN`, or remove it with rs.remove()"
    ))
}

/// The term of the restored data, once they are complete and their member is healthy.
fn restored_term(view: &LeaderView, order: &InPlace) -> Option<Generation> {
    let observation = view.observation(&order.member).filter(|o| o.disk == DiskState::Healthy)?;
    let restored = observation.restored.filter(|restored| restored.version == order.version)?;
    Some(Generation(restored.timeline.0.into()))
}

fn commit(view: &LeaderView, order: &InPlace, why_not: &mut Reasons) -> Option<Change> {
    let record = view.record;
    let is_ready = record.member(&order.member).is_some_and(|m| fenced(view, m).is_some());
    let why = match (restored_term(view, order).filter(|_| is_ready), unfenced(view)) {
        (None, _) => format!("{} is not ready", order.member),
        (_, Some(why)) => why,
        (Some(term), None) if term.0 < newest_term(record) + UNKNOWN_TERMS => {
            return Some(give_up(order, "the set held too many elections meanwhile".into()));
        }
        (Some(term), None) => {
            return Some(Change::ReplicaSet(SetChange::Restored { version: order.version, term }));
        }
    };
    let Phase::Fencing { began_unix_ms, .. } = record.phase else { return None };
    why_not.delays(Kind::Restore, why.clone());
    (view.now_unix_ms.saturating_sub(began_unix_ms) >= FENCE_MS).then(|| give_up(order, why))
}

/// The member's report, if it has stopped its server for the current fence.
fn fenced<'a>(view: &'a LeaderView, member: &Member) -> Option<&'a SetData> {
    let database = view.database(&member.name).filter(|database| database.pid.is_none())?;
    Some(&database.set_data).filter(|d| d.known_version >= view.record.replica_set.restores.fence)
}

/// Why the old set may still have a primary, or elect one.
fn unfenced(view: &LeaderView) -> Option<String> {
    let record = view.record;
    let members = || record.members.values();
    let report_of = |host: &String| fenced(view, record.member_at(host)?);
    let config_of = |data: &SetData| {
        data.last_config.clone().filter(|_| data.restore == record.replica_set.restores.current)
    };
    let newest = members().filter_map(|member| config_of(fenced(view, member)?));
    let voters = newest.max_by_key(|c| (c.term, c.version)).map(|c| c.voters).unwrap_or_default();
    let missing: Vec<_> = members().filter(|member| fenced(view, member).is_none()).collect();
    let has_waited = |data: &SetData| data.fenced_ms >= STEP_DOWN_MS;
    if missing.is_empty() {
        // The server of a member that was removed may still run.
        let is_done = voters.iter().all(|host| report_of(host).is_some())
            || members().filter_map(|member| fenced(view, member)).all(has_waited);
        return (!is_done).then(|| "a removed server may still be the primary".into());
    }
    // A majority that reports its configuration shows that no newer one has other majorities.
    let stopped = voters.iter().filter_map(report_of).filter(|data| config_of(data).is_some());
    let names: Vec<_> = missing.iter().map(|member| member.name.as_str()).collect();
    (stopped.filter(|data| has_waited(data)).count() <= voters.len() / 2).then(|| {
        format!(
            "{} did not confirm that the server has stopped, so the old data may still have a \
             primary; start the agent, or remove a lost member with `sempre remove MEMBER`",
            names.join(", ")
        )
    })
}

/// Whether the member's server must not run, so that only [`next`] applies.
pub(super) fn holds_server(local: &Local) -> bool {
    let record = local.view.record;
    is_outdated(local) || record.fencing_restore().is_some() || !is_current(record, local.database)
}

/// Whether the cluster state is older than one on which this member has acted.
fn is_outdated(local: &Local) -> bool {
    let record = local.view.record;
    record.version < local.database.set_data.known_version
        && record.replica_set.reform.as_ref() != Some(local.view.me)
}

/// The member's rules. They come before all others.
pub(super) fn next(local: &Local) -> Option<Next> {
    let (view, data) = (&local.view, &local.database.set_data);
    let (record, restores) = (view.record, view.record.replica_set.restores);
    let fire = |rule, step| Some(Next { rule, step: member::Step::ReplicaSet(step) });
    if is_outdated(local) {
        return None;
    }
    let is_replaced = data.restore < restores.current;
    let is_fenced = record.fencing_restore().is_some();
    if is_fenced && data.known_version < restores.fence || local.running && holds_server(local) {
        return fire("stop-for-restore", Step::Fence);
    }
    match record.backups.in_place.as_ref().filter(|order| order.member == *view.me) {
        Some(order) if !order.has_begun() || order.version == data.restore => None,
        Some(order) if local.restored.is_none_or(|restored| restored.version != order.version) => {
            let step = member::Step::RestoreInPlace(order.clone());
            (view.now >= local.retry_at).then_some(Next { rule: "restore-in-place", step })
        }
        Some(order) if order.version == restores.current => fire("use-restored", Step::UseRestored),
        Some(_) => None,
        None if data.is_staged => fire("remove-staged", Step::RemoveStaged),
        // The old data stay for as long as the restored member may fail to take over.
        None if is_replaced && primary_view(view).is_some() => {
            fire("follow-restore", Step::FollowRestore)
        }
        None => None,
    }
}
