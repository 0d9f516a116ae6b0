//! Schedules the backups and drills of disk images.

use crate::files::{drill_due_at, due_at};
use sempre_model::{
    ClusterState,
    backup::{ImageChange, ImageState},
};
use std::collections::BTreeSet;

/// The backups and drills that are due. A member runs one scheduled backup and one scheduled drill
/// at a time, beginning with the one that has waited longest.
pub fn due(record: &ClusterState, now_unix_ms: u64) -> Vec<(String, ImageChange)> {
    let policy = &record.policy;
    let backup_at = |state: &ImageState| {
        let schedule = crate::schedule::Schedule::of_backups(policy, state.image.interval_ms)?;
        Some(due_at(
            schedule,
            state.newest_unix_ms,
            state.added_unix_ms,
            state.ended.as_ref(),
            now_unix_ms,
        ))
    };
    let drill_at = |state: &ImageState| {
        state.newest_unix_ms.and(drill_due_at(
            record,
            state.drilled_unix_ms,
            state.added_unix_ms,
            state.proved.as_ref(),
            now_unix_ms,
        ))
    };
    let backups = next(record, now_unix_ms, |state| state.order.is_some(), backup_at);
    let drills = next(record, now_unix_ms, |state| state.drill.is_some(), drill_at);
    let backups = backups.into_iter().map(|name| (name, ImageChange::Order { full: false }));
    backups.chain(drills.into_iter().map(|name| (name, ImageChange::Drill))).collect()
}

/// For each member on which nothing `is_running`, the image that has been due longest.
fn next(
    record: &ClusterState,
    now_unix_ms: u64,
    is_running: impl Fn(&ImageState) -> bool,
    due_at: impl Fn(&ImageState) -> Option<u64>,
) -> Vec<String> {
    let images = &record.backups.images;
    let running = images.values().filter(|state| is_running(state));
    let mut busy: BTreeSet<_> = running.map(|state| &state.image.member).collect();
    let timed = images.iter().filter_map(|(name, s)| Some((due_at(s)?, name, &s.image.member)));
    let mut waiting: Vec<_> = timed.filter(|(at, ..)| *at <= now_unix_ms).collect();
    waiting.sort();
    waiting.retain(|(.., member)| {
        !record.paused && record.members.contains_key(*member) && busy.insert(*member)
    });
    waiting.into_iter().map(|(_, name, _)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, name};
    use sempre_model::{
        MemberKind,
        backup::{DiskImage, PendingDrill},
    };

    const HOUR: u64 = 3_600_000;

    #[test]
    fn one_backup_and_one_drill_per_member_are_due() {
        let mut record = fixtures::record(&[("m1", MemberKind::Witness)]);
        for (image, interval_ms) in [("a", None), ("b", Some(HOUR)), ("c", Some(0))] {
            let (repository, path) = ("main".into(), "/dev/vdb".into());
            let disk =
                DiskImage { repository, member: name("m1"), path, bitmap: None, interval_ms };
            record.backups.images.insert(image.into(), ImageState::new(disk, 0));
        }
        let now = 1000 * HOUR;
        let backup = |image: &str| (image.to_owned(), ImageChange::Order { full: false });
        assert_eq!(due(&record, now), [backup("b")], "only b has an interval");
        record.policy.backup_interval_ms = 24 * HOUR;
        record.policy.drill_interval_ms = 24 * HOUR;
        assert_eq!(due(&record, now), [backup("a")], "a drill needs a backup");
        record.backups.images.values_mut().for_each(|state| state.newest_unix_ms = Some(now));
        assert_eq!(due(&record, now), [("a".to_owned(), ImageChange::Drill)]);
        let drill = PendingDrill { member: name("m1"), version: 1, at_unix_ms: now };
        record.backups.images.get_mut("a").unwrap().drill = Some(drill);
        assert_eq!(due(&record, now + HOUR - 1), []);
        assert_eq!(due(&record, now + HOUR), [backup("b")]);
        record.paused = true;
        assert_eq!(due(&record, now + HOUR), []);
    }
}
