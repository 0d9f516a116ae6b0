//! Schedules file backups, at the times of base backups.

use crate::{
    archive::RETRY_MAX_MS,
    schedule::{Schedule, plausible},
};
use sempre_model::{
    ClusterState, FeatureLevel,
    backup::{BackupEnded, DrillReport, KeptFiles},
};
use std::collections::BTreeSet;

/// The file sets whose backup is due. A repository runs one backup at a time, so only the set that
/// has waited longest is returned for each.
pub fn due(record: &ClusterState, now_unix_ms: u64) -> Vec<String> {
    let Some(schedule) = Schedule::of_backups(&record.policy, None).filter(|_| !record.paused)
    else {
        return Vec::new();
    };
    let backups = &record.backups;
    let due_at = |kept: &KeptFiles| {
        due_at(schedule, kept.newest_unix_ms, kept.added_unix_ms, kept.ended.as_ref(), now_unix_ms)
    };
    let waiting = backups.files.iter().filter(|(_, kept)| {
        record.members.contains_key(&kept.set.member)
            && !backups.files_are_written(&kept.set.repository)
    });
    let mut waiting: Vec<_> = waiting.map(|(name, kept)| (due_at(kept), name, kept)).collect();
    waiting.retain(|(at, ..)| *at <= now_unix_ms);
    waiting.sort_by_key(|(at, name, _)| (*at, *name));
    let mut busy = BTreeSet::new();
    waiting.retain(|(.., kept)| busy.insert(&kept.set.repository));
    waiting.into_iter().map(|(_, name, _)| name.clone()).collect()
}

/// The file sets whose drill is due. Their members run one drill at a time.
pub fn drills_due(state: &ClusterState, now_unix_ms: u64) -> Vec<String> {
    let is_due = |set: &KeptFiles| {
        let at = drill_due_at(
            state,
            set.drilled_unix_ms,
            set.added_unix_ms,
            set.proved.as_ref(),
            now_unix_ms,
        );
        set.drill.is_none()
            && set.newest_unix_ms.is_some()
            && state.members.contains_key(&set.set.member)
            && at.is_some_and(|at| at <= now_unix_ms)
    };
    let is_possible = !state.paused && state.feature_level >= FeatureLevel::BACKUP_SAFEGUARDS;
    let due = state.backups.files.iter().filter(|(_, set)| is_possible && is_due(set));
    due.map(|(name, _)| name.clone()).collect()
}

/// The time at which the drill after this one is due, if drills are scheduled.
pub(crate) fn drill_due_at(
    state: &ClusterState,
    last_unix_ms: Option<u64>,
    added_unix_ms: u64,
    outcome: Option<&Result<DrillReport, String>>,
    now_unix_ms: u64,
) -> Option<u64> {
    let schedule = Schedule::of_drills(&state.policy)?;
    let last_unix_ms = last_unix_ms.map(|at| plausible(at, now_unix_ms));
    Some(match (last_unix_ms, outcome) {
        (Some(last), Some(Err(_))) => schedule.retry_at(last, crate::drill::RETRY_MAX_MS),
        _ => schedule.due_at(last_unix_ms, plausible(added_unix_ms, now_unix_ms)),
    })
}

/// The time at which the next backup is due. A failed backup is retried after a delay.
pub(crate) fn due_at(
    schedule: Schedule,
    newest: Option<u64>,
    added: u64,
    ended: Option<&BackupEnded>,
    now_unix_ms: u64,
) -> u64 {
    let past = |at| plausible(at, now_unix_ms);
    let failed = ended.filter(|ended| ended.outcome.is_err());
    let again = failed.map_or(0, |ended| schedule.retry_at(past(ended.at_unix_ms), RETRY_MAX_MS));
    schedule.due_at(newest.map(past), past(added)).max(again)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, name};
    use sempre_model::{
        MemberKind,
        backup::{FileSet, PendingFileBackup},
    };

    const HOUR: u64 = 3_600_000;

    fn record() -> ClusterState {
        let mut record = fixtures::record(&[("m1", MemberKind::Witness)]);
        for (set, repository) in [("a", "main"), ("b", "main"), ("c", "other")] {
            let set_of = FileSet {
                repository: repository.into(),
                member: name("m1"),
                paths: vec!["/srv".into()],
                excludes: Vec::new(),
            };
            let kept = KeptFiles::new(set_of, 0);
            record.backups.files.insert(set.into(), kept);
        }
        record
    }

    #[test]
    fn backup_with_a_time_far_in_the_future_does_not_stop_the_schedule() {
        let (now, day) = (1_800_000_000_000, 86_400_000);
        for schedule in [Schedule::Every(day), Schedule::At("0 2 * * *", "")] {
            assert!(due_at(schedule, Some(now + 30 * day), 0, None, now) <= now);
            assert!(due_at(schedule, Some(now + 60_000), 0, None, now) > now);
        }
    }

    #[test]
    fn one_file_set_per_repository_is_due_and_retries_after_a_delay() {
        let mut record = record();
        let now = 1000 * HOUR;
        assert!(due(&record, now).is_empty(), "no interval");
        record.policy.backup_interval_ms = HOUR;
        assert_eq!(due(&record, now), ["a", "c"]);
        let order = PendingFileBackup { version: 1, at_unix_ms: now, ..Default::default() };
        record.backups.files.get_mut("c").unwrap().order = Some(order);
        assert_eq!(due(&record, now), ["a"], "c is being made");
        record.backups.files.get_mut("a").unwrap().newest_unix_ms = Some(now);
        assert_eq!(due(&record, now), ["b"]);
        let ended =
            BackupEnded { member: name("m1"), at_unix_ms: now, outcome: Err("unreadable".into()) };
        record.backups.files.get_mut("b").unwrap().ended = Some(ended);
        assert!(due(&record, now + RETRY_MAX_MS - 1).is_empty());
        assert_eq!(due(&record, now + RETRY_MAX_MS), ["b"]);
        assert_eq!(due(&record, now + HOUR), ["b"], "it waits longer than a");
        record.backups.files.remove("b");
        assert_eq!(due(&record, now + HOUR), ["a"]);
        record.paused = true;
        assert!(due(&record, now + HOUR).is_empty());
        record.paused = false;
        record.members.clear();
        assert!(due(&record, now + HOUR).is_empty(), "its member is gone");
    }
}
