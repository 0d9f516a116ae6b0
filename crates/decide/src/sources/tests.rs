//! Tests of the schedule of backups and drills.

use super::*;
use crate::fixtures::{name, record};
use sempre_model::{
    MemberKind,
    backup::{DiskImage, FileSet, ImageState, KeptFiles, PendingDrill, PendingFileBackup},
};

const HOUR: u64 = 3_600_000;

fn backups(state: &ClusterState, now_unix_ms: u64) -> Vec<String> {
    backups_due(state, now_unix_ms).iter().map(|id| id.name().to_owned()).collect()
}

fn drills(state: &ClusterState, now_unix_ms: u64) -> Vec<String> {
    drills_due(state, now_unix_ms).iter().map(|id| id.name().to_owned()).collect()
}

fn without_database() -> ClusterState {
    let mut state = record(&[("m1", MemberKind::Witness)]);
    state.backups.repositories.clear();
    state
}

#[test]
fn backups_follow_the_interval_and_retry_after_a_delay() {
    let mut record = record(&[]);
    let hour = 3_600_000;
    let now = 1_000 * hour;
    assert!(backups(&record, now).is_empty(), "no interval");
    record.policy.backup_interval_ms = hour;
    assert_eq!(backups(&record, now), ["main"], "there was none yet");
    record.backups.newest_unix_ms.insert("main".into(), now);
    assert!(backups(&record, now + hour - 1).is_empty());
    assert_eq!(backups(&record, now + hour), ["main"]);
    let ended =
        BackupEnded { member: name("a"), at_unix_ms: now + hour, outcome: Err("no space".into()) };
    record.backups.ended.insert("main".into(), ended);
    assert!(backups(&record, now + hour + BACKUP_RETRY_MAX_MS - 1).is_empty());
    assert_eq!(backups(&record, now + hour + BACKUP_RETRY_MAX_MS), ["main"]);
    record.paused = true;
    assert!(backups(&record, now + 2 * hour).is_empty());
}

#[test]
fn drills_are_due_by_the_interval_sooner_after_a_failure_and_one_at_a_time() {
    let mut record = record(&[]);
    let hour = 3_600_000;
    let now = 1_000 * hour;
    assert!(drills(&record, now).is_empty(), "no interval");
    record.policy.drill_interval_ms = 100 * hour;
    assert!(drills(&record, now).is_empty(), "no backup");
    record.backups.newest_unix_ms.insert("main".into(), now);
    assert_eq!(drills(&record, now), ["main"]);
    let order = PendingDrill { member: name("a"), version: 1, at_unix_ms: now };
    record.backups.drills.insert("main".into(), order);
    assert!(drills(&record, now + 99 * hour).is_empty(), "it is in progress");
    assert_eq!(drills(&record, now + 100 * hour), ["main"], "it was lost");
    record.backups.drills.clear();
    record.backups.drilled_unix_ms.insert("main".into(), now);
    assert!(drills(&record, now + 99 * hour).is_empty());
    assert_eq!(drills(&record, now + 100 * hour), ["main"]);
    record.backups.proved.insert("main".into(), Err("no".into()));
    assert!(drills(&record, now + DRILL_RETRY_MAX_MS - 1).is_empty());
    assert_eq!(drills(&record, now + DRILL_RETRY_MAX_MS), ["main"]);
    record.paused = true;
    assert!(drills(&record, now + DRILL_RETRY_MAX_MS).is_empty());
}

fn with_file_sets() -> ClusterState {
    let mut record = without_database();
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
        assert!(backup_due_at(schedule, Some(now + 30 * day), 0, None, now) <= now);
        assert!(backup_due_at(schedule, Some(now + 60_000), 0, None, now) > now);
    }
}

#[test]
fn one_file_set_per_repository_is_due_and_retries_after_a_delay() {
    let mut record = with_file_sets();
    let now = 1000 * HOUR;
    assert!(backups(&record, now).is_empty(), "no interval");
    record.policy.backup_interval_ms = HOUR;
    assert_eq!(backups(&record, now), ["a", "c"]);
    let order = PendingFileBackup { version: 1, at_unix_ms: now, ..Default::default() };
    record.backups.files.get_mut("c").unwrap().order = Some(order);
    assert_eq!(backups(&record, now), ["a"], "c is being made");
    record.backups.files.get_mut("a").unwrap().newest_unix_ms = Some(now);
    assert_eq!(backups(&record, now), ["b"]);
    let ended =
        BackupEnded { member: name("m1"), at_unix_ms: now, outcome: Err("unreadable".into()) };
    record.backups.files.get_mut("b").unwrap().ended = Some(ended);
    assert!(backups(&record, now + BACKUP_RETRY_MAX_MS - 1).is_empty());
    assert_eq!(backups(&record, now + BACKUP_RETRY_MAX_MS), ["b"]);
    assert_eq!(backups(&record, now + HOUR), ["b"], "it waits longer than a");
    record.backups.files.remove("b");
    assert_eq!(backups(&record, now + HOUR), ["a"]);
    record.paused = true;
    assert!(backups(&record, now + HOUR).is_empty());
    record.paused = false;
    record.members.clear();
    assert!(backups(&record, now + HOUR).is_empty(), "its member is gone");
}

#[test]
fn one_backup_and_one_drill_per_member_are_due() {
    let mut record = without_database();
    for (image, interval_ms) in [("a", None), ("b", Some(HOUR)), ("c", Some(0))] {
        let (repository, path) = ("main".into(), "/dev/vdb".into());
        let disk = DiskImage { repository, member: name("m1"), path, bitmap: None, interval_ms };
        record.backups.images.insert(image.into(), ImageState::new(disk, 0));
    }
    let now = 1000 * HOUR;
    let due = |state: &ClusterState, now| {
        let backups = backups(state, now).into_iter().map(|name| format!("backup {name}"));
        Vec::from_iter(backups.chain(drills(state, now).iter().map(|name| format!("drill {name}"))))
    };
    assert_eq!(due(&record, now), ["backup b"], "only b has an interval");
    record.policy.backup_interval_ms = 24 * HOUR;
    record.policy.drill_interval_ms = 24 * HOUR;
    assert_eq!(due(&record, now), ["backup a"], "a drill needs a backup");
    record.backups.images.values_mut().for_each(|state| state.newest_unix_ms = Some(now));
    assert_eq!(due(&record, now), ["drill a"]);
    let drill = PendingDrill { member: name("m1"), version: 1, at_unix_ms: now };
    record.backups.images.get_mut("a").unwrap().drill = Some(drill);
    assert!(due(&record, now + HOUR - 1).is_empty());
    assert_eq!(due(&record, now + HOUR), ["backup b"]);
    record.paused = true;
    assert!(due(&record, now + HOUR).is_empty());
}
