//! Tests of the warnings about backups that miss the policy's targets.

use crate::common::{self, NOW, change_record, change_seen, snapshot};
use sempre_api::{Snapshot, metrics, status::status};
use sempre_model::{
    Lsn, Policy, Timeline,
    backup::{
        ArchiveView, BackupEnded, BackupKey, Backups, DrillReport, NewestBackup, Repository,
        StoreAt,
    },
};

const HOUR: u64 = 3_600_000;

/// A cluster with a 100-hour-old repository that has a backup and all WAL.
pub fn with_repository() -> Snapshot {
    let mut snapshot = snapshot("m1");
    change_record(&mut snapshot, |record| {
        let repository = Repository {
            store: StoreAt::Folder("/backup".into()),
            members: Default::default(),
            key: BackupKey("key".into()),
            made_unix_ms: NOW - 100 * HOUR,
        };
        record.backups.repositories.insert("main".into(), repository);
        record.backups.newest_unix_ms.insert("main".into(), NOW - HOUR);
    });
    archived(&mut snapshot, 0);
    snapshot
}

fn archived(snapshot: &mut Snapshot, behind_ms: u64) {
    change_seen(snapshot, "m2", |seen| {
        let (timeline, flushed) = (Timeline(2), Lsn(0x500_0060));
        let view = ArchiveView {
            unprotected: 0,
            timeline,
            flushed,
            server: flushed,
            gap: None,
            behind_ms,
        };
        seen.archives.insert("main".into(), view);
    });
}

pub fn proof(rto_ms: u64) -> Result<DrillReport, String> {
    Ok(DrillReport {
        backup: "b".into(),
        at_unix_ms: NOW - HOUR,
        rto_ms,
        bytes: 1,
        checks: Vec::new(),
        lost_bytes: None,
        rpo_ms: None,
        comparison: None,
    })
}

/// All warnings, as text.
pub fn warnings(snapshot: &Snapshot) -> Vec<String> {
    status(snapshot).oddities.iter().map(|warning| format!("{warning:?}")).collect()
}

/// The name of a step, its change, and the expected warning.
type Case<'a> = (&'a str, fn(&mut Backups), Option<&'a str>);

/// Applies the steps in order, and checks the warnings after each.
fn steps(policy: impl FnOnce(&mut Policy), steps: &[Case<'_>]) {
    let mut snapshot = with_repository();
    assert_eq!(warnings(&snapshot), [""; 0]);
    change_record(&mut snapshot, |record| policy(&mut record.policy));
    for (what, change, want) in steps {
        change_record(&mut snapshot, |record| change(&mut record.backups));
        let warnings = warnings(&snapshot);
        match want {
            None => assert_eq!(warnings, [""; 0], "{what}"),
            Some(want) => {
                assert!(warnings.len() == 1 && warnings[0].contains(want), "{what}: {warnings:?}")
            }
        }
    }
}

#[test]
fn backup_from_before_a_restore_has_no_age() {
    let restore = |backups: &mut Backups| _ = backups.newest_unix_ms.insert("main".into(), 0);
    let expected = Some("the newest backup in main is from before the last restore");
    steps(|policy| policy.backup_interval_ms = 2 * HOUR, &[("restore", restore, expected)]);
}

#[test]
fn backup_from_before_a_restore_has_its_real_time_if_known() {
    let mut snapshot = with_repository();
    let mut time_after = |change: fn(&mut Backups)| {
        change_record(&mut snapshot, |record| change(&mut record.backups));
        let time = status(&snapshot).repositories[0].newest_unix_ms;
        let page = metrics::render(&snapshot, &[]);
        let name = "sempre_backup_last_success_timestamp_seconds{";
        let line = page.lines().find(|line| line.starts_with(name));
        let seconds = line.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap());
        assert_eq!(seconds.map(|seconds| seconds * 1_000), time);
        time
    };
    assert_eq!(time_after(|it| _ = it.newest_unix_ms.insert("main".into(), 0)), Some(0));
    let listed = |backups: &mut Backups| {
        backups.newest.insert("main".into(), NewestBackup { id: "b".into(), at_unix_ms: 5_000 });
    };
    assert_eq!(time_after(listed), Some(5_000));
    // Below feature level 3, only the result of the last job has the time.
    let ended = |backups: &mut Backups| {
        let (member, outcome) = (common::id("m2"), Ok(Default::default()));
        backups.newest.clear();
        backups.ended.insert("main".into(), BackupEnded { member, at_unix_ms: 7_000, outcome });
    };
    assert_eq!(time_after(ended), Some(7_000));
    assert_eq!(
        time_after(|it| it.ended.get_mut("main").unwrap().outcome = Err("no".into())),
        Some(0)
    );
}

#[test]
fn inconclusive_drill_raises_a_warning() {
    fn drill(backups: &mut Backups, inconclusive: Option<&str>) {
        let comparison = Some(sempre_model::compare::DrillComparison {
            equal_tables: 1,
            not_compared: vec!["the rows of d.t: some parts changed".into()],
            inconclusive: inconclusive.map(Into::into),
        });
        backups.proved.insert("main".into(), proof(1).map(|it| DrillReport { comparison, ..it }));
    }
    steps(
        |_| {},
        &[
            ("a busy table", |b| drill(b, None), None),
            ("no primary", |b| drill(b, Some("the primary changed")), Some("the primary changed")),
        ],
    );
}

#[test]
fn overdue_drill_raises_a_warning() {
    let tried = "no restore drill from main has run for 2 d";
    steps(
        |policy| policy.drill_interval_ms = 24 * HOUR,
        &[
            ("never tried", |_| {}, Some("has run for 4 d, since the repository was added")),
            ("no backup", |b| _ = b.newest_unix_ms.remove("main"), None),
            (
                "a backup again",
                |b| _ = b.newest_unix_ms.insert("main".into(), NOW),
                Some("since the repository was added"),
            ),
            ("in time", |b| _ = b.drilled_unix_ms.insert("main".into(), NOW - 48 * HOUR), None),
            ("late", |b| _ = b.drilled_unix_ms.insert("main".into(), NOW - 49 * HOUR), Some(tried)),
            ("done", |b| _ = b.drilled_unix_ms.insert("main".into(), NOW - HOUR), None),
        ],
    );
}

#[test]
fn slow_or_failed_drill_raises_a_warning() {
    steps(
        |policy| policy.backup_rto_ms = 60_000,
        &[
            ("never proved", |_| {}, Some("no restore from main has been tested")),
            ("as fast", |b| _ = b.proved.insert("main".into(), proof(60_000)), None),
            (
                "slower",
                |b| _ = b.proved.insert("main".into(), proof(61_000)),
                Some("backup_rto_ms"),
            ),
            (
                "failed",
                |b| _ = b.proved.insert("main".into(), Err("no disk".into())),
                Some("no disk"),
            ),
            ("fast again", |b| _ = b.proved.insert("main".into(), proof(1)), None),
        ],
    );
    // Without a target, only a failed drill raises a warning.
    steps(
        |_| {},
        &[
            ("slow", |b| _ = b.proved.insert("main".into(), proof(10 * HOUR)), None),
            (
                "failed",
                |b| _ = b.proved.insert("main".into(), Err("no disk".into())),
                Some("no disk"),
            ),
        ],
    );
}

#[test]
fn archive_lag_above_the_rpo_raises_a_warning() {
    let mut snapshot = with_repository();
    archived(&mut snapshot, 5_001);
    assert_eq!(warnings(&snapshot), [""; 0], "no target");
    change_record(&mut snapshot, |record| record.policy.backup_rpo_ms = 5_000);
    let found = warnings(&snapshot);
    assert!(found.len() == 1 && found[0].contains("backup_rpo_ms"), "{found:?}");
    archived(&mut snapshot, 5_000);
    assert_eq!(warnings(&snapshot), [""; 0]);
    // The archiver's last report is older than the target.
    snapshot.seen.get_mut(&common::id("m2")).unwrap().age_ms = 6_000;
    assert!(warnings(&snapshot).iter().any(|warning| warning.contains("backup_rpo_ms")));
    change_seen(&mut snapshot, "m2", |seen| seen.archives.clear());
    assert!(
        warnings(&snapshot).iter().any(|warning| warning.contains("WAL is not being archived"))
    );
}
