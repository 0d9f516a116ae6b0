//! Schedules restore drills and chooses the member that runs them.

use sempre_model::{ClusterState, MemberId, MemberKind, Phase};
use std::collections::BTreeMap;

/// The longest delay before a failed drill is retried, ms.
pub(crate) const RETRY_MAX_MS: u64 = 6 * 3_600_000;
/// A drill without a result for this time, or for one interval if that is longer, is considered
/// lost with its member, ms.
const LOST_MS: u64 = 12 * 3_600_000;

/// The end of the error of a drill whose backup and log do not reproduce the data.
pub const NEW_BACKUP: &str = "A new base backup will be taken";

/// Whether the last drill has failed in that way, and no base backup has ended since.
pub fn needs_backup(record: &ClusterState, repository: &str) -> bool {
    let backups = &record.backups;
    matches!(backups.proved.get(repository), Some(Err(why)) if why.ends_with(NEW_BACKUP))
        && backups.drilled_unix_ms.get(repository) > backups.newest_unix_ms.get(repository)
}

/// The repositories in which a scheduled drill is due.
pub fn due(record: &ClusterState, now_unix_ms: u64) -> Vec<String> {
    let interval = record.policy.drill_interval_ms;
    if record.paused || record.phase != Phase::Serving {
        return Vec::new();
    }
    let backups = &record.backups;
    let is_due = |name: &&String| {
        // A drill needs a backup.
        if !backups.newest_unix_ms.contains_key(*name) {
            return false;
        }
        let running = backups.drills.get(*name);
        if running.is_some_and(|o| now_unix_ms < o.at_unix_ms + interval.max(LOST_MS)) {
            return false;
        }
        let (last, added) =
            (backups.drilled_unix_ms.get(*name).copied(), backups.repositories[*name].made_unix_ms);
        crate::files::drill_due_at(record, last, added, backups.proved.get(*name), now_unix_ms)
            .is_some_and(|at| now_unix_ms >= at)
    };
    backups.repositories.keys().filter(is_due).cloned().collect()
}

/// The member that runs a drill: preferably neither the primary nor the archiver. `alive` maps each
/// reachable member to whether it is archiving now.
pub fn driller(
    record: &ClusterState,
    repository: &str,
    alive: &BTreeMap<MemberId, bool>,
) -> Option<MemberId> {
    let place = record.backups.repositories.get(repository)?;
    let able = |name: &MemberId| {
        let known = record.members.get(name);
        known.is_some_and(|m| m.kind == MemberKind::Data) && place.is_reached_by(name)
    };
    let rank = |(name, archives): &(&MemberId, &bool)| {
        (record.primary.as_ref() == Some(*name), **archives, (*name).clone())
    };
    alive.iter().filter(|(name, _)| able(name)).min_by_key(rank).map(|(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{name, record};
    use sempre_model::backup::PendingDrill;

    #[test]
    fn drills_are_due_by_the_interval_sooner_after_a_failure_and_one_at_a_time() {
        let mut record = record(&[]);
        let hour = 3_600_000;
        let now = 1_000 * hour;
        assert!(due(&record, now).is_empty(), "no interval");
        record.policy.drill_interval_ms = 100 * hour;
        assert!(due(&record, now).is_empty(), "no backup");
        record.backups.newest_unix_ms.insert("main".into(), now);
        assert_eq!(due(&record, now), ["main"]);
        let order = PendingDrill { member: name("a"), version: 1, at_unix_ms: now };
        record.backups.drills.insert("main".into(), order);
        assert!(due(&record, now + 99 * hour).is_empty(), "it is in progress");
        assert_eq!(due(&record, now + 100 * hour), ["main"], "it was lost");
        record.backups.drills.clear();
        record.backups.drilled_unix_ms.insert("main".into(), now);
        assert!(due(&record, now + 99 * hour).is_empty());
        assert_eq!(due(&record, now + 100 * hour), ["main"]);
        record.backups.proved.insert("main".into(), Err("no".into()));
        assert!(due(&record, now + RETRY_MAX_MS - 1).is_empty());
        assert_eq!(due(&record, now + RETRY_MAX_MS), ["main"]);
        record.paused = true;
        assert!(due(&record, now + RETRY_MAX_MS).is_empty());
    }

    #[test]
    fn primary_runs_a_drill_only_as_the_last_resort() {
        let mut record = record(&[
            ("a", MemberKind::Data),
            ("b", MemberKind::Data),
            ("c", MemberKind::Data),
            ("w", MemberKind::Witness),
        ]);
        record.primary = Some(name("a"));
        let who = |alive: &[(&str, bool)]| {
            let alive = alive.iter().map(|(at, archives)| (name(at), *archives)).collect();
            driller(&record, "main", &alive)
        };
        assert_eq!(who(&[("a", false), ("b", true), ("c", false)]), Some(name("c")));
        assert_eq!(who(&[("a", false), ("b", true)]), Some(name("b")));
        assert_eq!(who(&[("a", false), ("w", false)]), Some(name("a")));
        assert_eq!(who(&[("w", false)]), None);
    }
}
