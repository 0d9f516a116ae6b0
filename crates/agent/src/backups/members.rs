//! Chooses members for backup work.

use sempre_decide::archive::SILENT;
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{
    MemberId,
    engine::Positions,
    observation::{ProcessState, Role},
};
use std::collections::BTreeMap;

/// The live members, each with whether it archives to this repository.
pub(super) fn live_members(snapshot: &AgentSnapshot, repository: &str) -> BTreeMap<MemberId, bool> {
    let limit = snapshot.record.policy.detect_ms * SILENT;
    let now = clock::now_ms();
    let heard = snapshot.heard.iter();
    let live_members = heard
        .filter(|(member, heard)| **member == snapshot.me || now.saturating_sub(heard.at) < limit);
    let does =
        |heard: &sempre_decide::LastHeartbeat| heard.observation.archives.contains_key(repository);
    live_members.map(|(member, heard)| (member.clone(), does(heard))).collect()
}

/// Whether the replay of a standby is paused or far behind.
pub(super) fn is_stale(snapshot: &AgentSnapshot, member: &MemberId) -> bool {
    let database = snapshot.heard.get(member).and_then(|heard| heard.observation.database.as_ref());
    database.is_some_and(|d| d.role == Role::Standby && d.replay.is_stale())
}

/// The default source of a base backup: an idle streaming standby with the highest position,
/// otherwise the primary. A delayed or stale standby is never the source, because the backup would
/// be older than its date.
///
/// Only physical replication gives all members the same blocks. With the other engines, a backup of
/// another member would store everything again, so the previous source is preferred.
pub(super) fn backup_source(snapshot: &AgentSnapshot, repository: &str) -> Option<MemberId> {
    let record = &snapshot.record;
    let stored = record.backups.repositories.get(repository)?;
    let now = clock::now_ms();
    let usable = snapshot.heard.iter().filter(|(name, heard)| {
        let database = heard.observation.database.as_ref();
        let runs = database.is_some_and(|d| d.process == ProcessState::Running);
        runs && stored.is_reached_by(name)
            && record.members.contains_key(*name)
            && !record.is_delayed(name)
            && !is_stale(snapshot, name)
            && !record.is_restoring(name)
            && now.saturating_sub(heard.at) < record.policy.detect_ms * SILENT
    });
    let is_physical = record.engine().capabilities().positions == Positions::Bytes;
    let previous = record.backups.ended.get(repository).filter(|ended| ended.outcome.is_ok());
    let previous = previous.filter(|_| !is_physical).map(|ended| &ended.member);
    let rank = |(name, heard): &(&MemberId, &sempre_decide::LastHeartbeat)| {
        let database = heard.observation.database.as_ref();
        let follows =
            database.is_some_and(|d| d.role == Role::Standby && d.streaming_from.is_some());
        let busy = !heard.observation.backing_up.is_empty();
        let lsn = database.map_or(0, |d| d.lsn.0);
        (!follows, previous != Some(*name), busy, std::cmp::Reverse(lsn), (*name).clone())
    };
    usable.min_by_key(rank).map(|(name, _)| name.clone())
}
