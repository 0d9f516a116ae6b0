//! Chooses the synchronous standbys, and changes the set in steps that lose no commit.

use super::{alive, flushed, may_be_alive, outdated};
use crate::{
    LeaderView, Reasons, archive,
    compare::without_unwanted,
    last_copy::is_damaged,
    readiness::lasting_obstacles,
    sync::{future_commits_safe, hull, past_commits_safe},
};
use sempre_model::{
    MemberId, SyncSet,
    cluster_state::Phase,
    command::Change,
    observation::{Database, Role},
    policy::Durability,
};
use std::collections::BTreeSet;

/// The largest lag at which a standby joins the sync set, bytes. Commits may wait for it from then
/// on.
const SYNC_JOIN_LAG_BYTES: u64 = 16 << 20;
/// The largest replay delay at which a standby joins that must first apply its log, ms.
const SYNC_JOIN_REPLAY_MS: u64 = 3_000;
/// The sync set changes only if the primary's last heartbeat is within this many intervals.
const PRIMARY_CURRENT_HEARTBEATS: u64 = 4;
/// An idle standby replies once per second, so this time is added to `sync_timeout_ms`, ms.
const IDLE_REPLY_MS: u64 = 1_500;
/// How long the standbys of a new or restarted primary may take to stream from it, ms.
pub const FIRST_STREAM_MS: u64 = 3_000;

pub(super) fn keep_sync_set(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let record = view.record;
    if record.phase != Phase::Serving {
        return None;
    }
    let primary = record.primary.as_ref()?;
    let database = view.database(primary)?;
    if database.role != Role::Primary || database.generation != record.generation {
        return None;
    }
    if !view.hears_majority() {
        // This member is cut off, or was paused. Its proposal would be applied after the
        // disturbance, and would remove standbys that never failed.
        return None;
    }
    if view.age(primary)? >= PRIMARY_CURRENT_HEARTBEATS * record.policy.heartbeat_ms {
        // The primary may be lost. A failover then needs the set that its commits waited for.
        return None;
    }
    let enforced = database.sync.as_ref()?;
    let target = desired_sync(view, primary, database);
    let (relied, wanted) = (&record.sync, &record.sync_wanted);
    if *relied == target && *wanted == target {
        return None;
    }
    let set = |sync: SyncSet, wanted: SyncSet| {
        Some(Change::SetSync {
            generation: record.generation,
            expect: relied.clone(),
            why: format!("failover relies on {}; commits wait for {}", show(&sync), show(&wanted)),
            sync,
            wanted,
        })
    };
    if *wanted == target && *enforced == target {
        let flushed = flushed(database, &target, database.sync_since_lsn);
        let known = !outdated(view, primary) && flushed >= target.k;
        if past_commits_safe(relied, &target) || known {
            return set(target.clone(), target);
        }
        why_not.push(match database.sync_since_lsn {
            // The primary reports no position until the set is in effect.
            None => format!("waiting for {primary} to enforce {}", show(&target)),
            Some(lsn) => format!(
                "sync set {}: {flushed} of {} have flushed {}",
                show(&target),
                target.k,
                record.engine().position_text(lsn)
            ),
        });
        return None;
    }
    let hull = hull(relied, &[enforced, wanted], &target);
    debug_assert!(past_commits_safe(relied, &hull) && future_commits_safe(&hull, enforced));
    if hull == *relied && target == *wanted {
        why_not.push(format!("waiting for {primary} to enforce {}", show(&target)));
        return None;
    }
    set(hull, target)
}

pub(crate) fn show(sync: &SyncSet) -> String {
    let names: Vec<_> = sync.members.iter().map(|m| m.as_str()).collect();
    format!("{} of {{{}}}", sync.k, names.join(", "))
}

/// The desired sync set for the current observations.
pub fn desired_sync(view: &LeaderView, primary: &MemberId, database: &Database) -> SyncSet {
    if view.record.policy.durability == Durability::Async {
        return SyncSet::default();
    }
    // The member of an in-place restore is about to replace its data.
    let restoring = view.record.backups.in_place.as_ref().map(|order| &order.member);
    let standbys = view
        .record
        .data_members()
        .filter(|m| m.name != *primary && m.can_sync())
        .filter(|m| match view.record.sync.members.contains(&m.name) {
            true => may_be_alive(view, &m.name),
            false => alive(view, &m.name),
        })
        .filter(|m| restoring != Some(&m.name))
        .map(|m| m.name.clone());
    let waited = view.now.saturating_sub(view.since);
    let able = standbys
        .chain(archive::eligible(view))
        .filter(|m| {
            let present = view.record.sync.members.contains(m);
            // The standby needs a moment to start streaming. Without it, commits would have one copy.
            let is_new = database.promoted && waited < FIRST_STREAM_MS || database.awaits_standbys;
            let first = present && is_new;
            let Some(downstream) = database.downstreams.get(m) else {
                // An eligible repository without a connection is changing its archiver.
                return first || present && view.record.archive(m).is_some();
            };
            if first && downstream.state != "streaming" {
                return true;
            }
            // The flush position of a diverged standby does not refer to the primary's log.
            let fits = view.database(m).is_none_or(|d| d.fits == view.record.generation);
            let near = database.lsn.bytes_since(downstream.flush_lsn) < SYNC_JOIN_LAG_BYTES;
            let is_late =
                |d: &Database| d.has_initial_backlog || d.replay.delay_ms > SYNC_JOIN_REPLAY_MS;
            let is_busy = view.database(m).is_some_and(|d| d.syncs_after_replay && is_late(d));
            downstream.state == "streaming"
                && downstream.reply_age_ms < view.record.policy.sync_timeout_ms + IDLE_REPLY_MS
                && (present || fits && near && !is_busy)
        })
        .collect();
    trim(view, primary, crate::storage::without_sick(view, primary, able))
}

/// Picks `sync_count + sync_spares` members of `able`.
///
/// Current members come first, so that the set is stable. Members outside the primary's zone come
/// next, then higher priorities. With `durability=sync` the operator has named the standbys to wait
/// for, so priority comes first. One member outside the primary's zone is always included if there
/// is one. Repositories only replace missing standbys, because a failover then depends on them and
/// a member must fetch their WAL. `sync_across_zones` limits the members in the primary's zone.
pub(super) fn trim(view: &LeaderView, primary: &MemberId, able: BTreeSet<MemberId>) -> SyncSet {
    let record = view.record;
    let policy = &record.policy;
    if policy.durability == Durability::Async {
        return SyncSet::default();
    }
    let elsewhere = |m: &MemberId| record.in_different_zones(primary, m);
    let priority = |m: &MemberId| record.member(m).map_or(0, |m| m.tags.priority);
    let named = |m: &MemberId| match policy.durability {
        Durability::Sync => -priority(m),
        _ => 0,
    };
    let able = without_unwanted(record, primary, able, |m| record.comparisons.differs(m));
    let able = without_unwanted(record, primary, able, |m| !lasting_obstacles(view, m).is_empty());
    // If every standby has an obstacle, damage is the worst.
    let able = without_unwanted(record, primary, able, |m| is_damaged(view, m));
    let mut ranked: Vec<MemberId> = able.into_iter().collect();
    ranked.sort_by_key(|m| {
        let present = record.sync.members.contains(m);
        let archive = record.archive(m).is_some();
        (archive, named(m), !present, !elsewhere(m), -priority(m), m.clone())
    });
    if let Some(first) = ranked.iter().position(elsewhere) {
        let member = ranked.remove(first);
        ranked.insert(0, member);
    }
    if policy.sync_across_zones && record.zone(primary).is_some() {
        // With fewer than k members in the primary's zone, every commit is in another zone too.
        let is_kept = policy.strict || ranked.iter().any(elsewhere);
        let mut room = if is_kept { policy.sync_count.saturating_sub(1) } else { usize::MAX };
        ranked.retain(|m| {
            let is_local = !elsewhere(m) && record.archive(m).is_none();
            let fits = !is_local || room > 0;
            room = room.saturating_sub(usize::from(is_local));
            fits
        });
    }
    let standbys = ranked.iter().filter(|m| record.archive(m).is_none()).count();
    ranked.truncate(match standbys < policy.sync_count {
        true => policy.sync_count,
        false => standbys.min(policy.sync_count + policy.sync_spares),
    });
    let k = if policy.strict { policy.sync_count } else { policy.sync_count.min(ranked.len()) };
    SyncSet { members: ranked.into_iter().collect(), k }
}
