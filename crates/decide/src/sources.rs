//! Schedules the backups and drills of the database, of file sets and of images.

use crate::schedule::{Schedule, plausible};
use sempre_model::{
    ClusterState, MemberId, Phase,
    backup::{BackupEnded, SourceId, SourceState},
};
use std::collections::BTreeSet;

/// The longest delay before a failed backup is retried, ms.
pub(crate) const BACKUP_RETRY_MAX_MS: u64 = 15 * 60_000;
/// The longest delay before a failed drill is retried, ms.
pub(crate) const DRILL_RETRY_MAX_MS: u64 = 6 * 3_600_000;
/// A drill of the database without a result for this time, or for one interval if that is longer, is
/// considered lost with its member, ms.
const LOST_MS: u64 = 12 * 3_600_000;

/// The sources whose backup is due. A repository runs one file backup at a time.
pub fn backups_due(state: &ClusterState, now_unix_ms: u64) -> Vec<SourceId> {
    let due_at = |source: &SourceState| {
        let schedule = Schedule::of_backups(&state.policy, source.interval_ms)?;
        let SourceState { newest_unix_ms, added_unix_ms, ended, .. } = source;
        Some(backup_due_at(schedule, *newest_unix_ms, *added_unix_ms, ended.as_ref(), now_unix_ms))
    };
    due(state, now_unix_ms, |it| &it.repository, |it| it.request.is_some(), due_at)
}

/// The sources whose drill is due.
pub fn drills_due(state: &ClusterState, now_unix_ms: u64) -> Vec<SourceId> {
    let lost_ms = match Schedule::of_drills(&state.policy) {
        Some(Schedule::Every(interval_ms)) => interval_ms.max(LOST_MS),
        Some(Schedule::At(..)) | None => LOST_MS,
    };
    // Only the drill of the database can move to another member.
    let is_running = |source: &SourceState| {
        let is_lost = |at_unix_ms| source.id.is_database() && now_unix_ms >= at_unix_ms + lost_ms;
        source.drill.as_ref().is_some_and(|drill| !is_lost(drill.at_unix_ms))
    };
    let due_at = |source: &SourceState| {
        let schedule = Schedule::of_drills(&state.policy)?;
        // A drill needs a backup.
        source.newest_unix_ms?;
        let last = source.drilled_unix_ms.map(|at| plausible(at, now_unix_ms));
        Some(match (last, &source.last_drill) {
            (Some(last), Some(Err(_))) => schedule.retry_at(last, DRILL_RETRY_MAX_MS),
            _ => schedule.due_at(last, plausible(source.added_unix_ms, now_unix_ms)),
        })
    };
    due(state, now_unix_ms, |it| it.id.name(), is_running, due_at)
}

/// For each queue in which nothing `is_running`, the source that has been due longest. The images of a
/// member form one queue. Other sources of one kind do if they have the same `group`.
fn due(
    state: &ClusterState,
    now_unix_ms: u64,
    group: fn(&SourceState) -> &str,
    is_running: impl Fn(&SourceState) -> bool,
    due_at: impl Fn(&SourceState) -> Option<u64>,
) -> Vec<SourceId> {
    let queue = |source: &SourceState| {
        let member = source.member.as_ref().filter(|_| matches!(source.id, SourceId::Image(_)));
        (source.id.noun(), member.map_or(group(source), MemberId::as_str).to_owned())
    };
    let can_run = |source: &&SourceState| match &source.member {
        _ if state.paused => false,
        Some(member) => state.members.contains_key(member),
        None => state.phase == Phase::Serving,
    };
    let sources = Vec::from_iter(state.backups.sources());
    let mut busy = BTreeSet::from_iter(sources.iter().filter(|it| is_running(it)).map(queue));
    let timed = sources.iter().filter(can_run).filter_map(|it| Some((due_at(it)?, it)));
    let mut waiting = Vec::from_iter(timed.filter(|(at, _)| *at <= now_unix_ms));
    waiting.sort_by_key(|(at, _)| *at);
    waiting.retain(|(_, source)| busy.insert(queue(source)));
    waiting.into_iter().map(|(_, source)| source.id.clone()).collect()
}

/// The time at which the next backup is due. A failed backup is retried after a delay.
fn backup_due_at(
    schedule: Schedule,
    newest: Option<u64>,
    added: u64,
    ended: Option<&BackupEnded>,
    now_unix_ms: u64,
) -> u64 {
    let past = |at| plausible(at, now_unix_ms);
    let failed = ended.filter(|ended| ended.outcome.is_err());
    let again = failed.map_or(0, |it| schedule.retry_at(past(it.at_unix_ms), BACKUP_RETRY_MAX_MS));
    schedule.due_at(newest.map(past), past(added)).max(again)
}

#[cfg(test)]
mod tests;
