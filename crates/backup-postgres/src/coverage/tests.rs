//! Tests of WAL coverage.

use super::*;
use sempre_backup::{DirStore, Identity, Secret, Stats, WalWriter};
use sempre_model::MemberId;
use std::{fs, sync::Arc};

pub(crate) const SEGMENT: u64 = 16 << 20;

/// The `n`th backup: one segment each.
pub(crate) fn backup(n: u64, ended_unix_ms: u64) -> Backup {
    Backup {
        id: n.to_string(),
        parent: None,
        member: MemberId::new("a").unwrap(),
        from_standby: false,
        version_num: 150_000,
        began_unix_ms: ended_unix_ms.saturating_sub(1),
        ended_unix_ms,
        timeline: Timeline(1),
        start: Lsn(n * SEGMENT),
        stop: Lsn(n * SEGMENT + 1),
        wal_segment_bytes: SEGMENT,
        label: String::new(),
        tablespaces: Vec::new(),
        block_bytes: 1,
        sorted_segments: 0,
        late_segments: 0,
        stats: Stats::default(),
        alarms: Vec::new(),
        data_checksums: None,
        relied_on_summaries: 0,
        notes: Vec::new(),
        compared_because: None,
    }
}

/// All WAL of these segments, each stored at this time.
fn coverage(segments: &[(u64, u64)]) -> Coverage {
    let mut list = WalList::default();
    list.whole.insert(Timeline(1), segments.iter().copied().collect());
    let histories = BTreeMap::from([(Timeline(1), History::first())]);
    Coverage { segment_bytes: SEGMENT, list, histories, ..Coverage::default() }
}

#[test]
fn clock_jump_keeps_windows_and_backup_choice_valid() {
    // In creation order. The clock was years ahead for the second.
    let (now, ahead) = (1_000_000, 90_000_000_000);
    let backups = [backup(1, 500_000), backup(2, ahead), backup(3, 600_000), backup(4, 700_000)];
    let all = coverage(&[(1, 500_001), (2, ahead + 1), (3, 600_001), (4, 700_001)]);
    let found = windows(&backups, &all, now);
    let window = |from_unix_ms, to_unix_ms| RecoveryWindow { from_unix_ms, to_unix_ms, open: true };
    assert_eq!(found, [window(500_000, now), window(ahead, ahead)]);
    let chosen = |goal| choose(&backups, &all, &goal, &History::first()).unwrap().id.clone();
    assert_eq!(chosen(TargetPoint::Latest), "4", "the newest, whatever the clock said");
    assert_eq!(chosen(TargetPoint::Time(650_000)), "3");
    assert_eq!(chosen(TargetPoint::Time(550_000)), "1", "never one that claims to be later");
    assert_eq!(chosen(TargetPoint::Lsn(Lsn(2 * SEGMENT + 5))), "2");
    let early =
        choose(&backups, &all, &TargetPoint::Time(1), &History::first()).unwrap_err().to_string();
    assert!(early.contains("earliest restorable point"), "{early}");
}

#[test]
fn a_gap_in_the_wal_ends_a_window() {
    let backups = [backup(1, 100), backup(2, 200), backup(4, 400)];
    let with_gap = coverage(&[(1, 101), (2, 201), (4, 401)]);
    let found: Vec<_> = windows(&backups, &with_gap, 500)
        .iter()
        .map(|w| (w.from_unix_ms, w.to_unix_ms, w.open))
        .collect();
    assert_eq!(found, [(100, 201, false), (400, 500, true)]);
    let gap = (Lsn(3 * SEGMENT), Lsn(4 * SEGMENT));
    assert_eq!(with_gap.gaps(&backups), [(gap, vec!["1".to_owned(), "2".to_owned()])].into());
    // The last window also ends at a gap, and does not grow.
    assert!(!windows(&backups[..2], &with_gap, 500)[0].open);
}

#[tokio::test]
async fn damaged_object_does_not_block_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(DirStore::new(dir.path()));
    let identity = Identity::new("id", "main", 7, 1);
    let repository = Repository::create(store, &Secret::random(), identity).await.unwrap();
    for timeline in [Timeline(1), Timeline(2)] {
        let mut writer = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT).unwrap();
        writer.write(Lsn(0), &[7; 500]).await.unwrap();
        writer.flush().await.unwrap();
    }
    for timeline in [Timeline(2), Timeline(3)] {
        repository.put_history(timeline, "1\t0/100\tx\n").await.unwrap();
    }
    let mut pieces = fs::read_dir(dir.path().join("open-wal/00000001/0000000000000000")).unwrap();
    let piece = pieces.next().unwrap().unwrap().path();
    for file in [piece, dir.path().join("history/00000002")] {
        let mut object = fs::read(&file).unwrap();
        object[0] ^= 1;
        fs::write(&file, object).unwrap();
    }
    let coverage = Coverage::since(&repository, SEGMENT, Lsn(0)).await.unwrap();
    let open: Vec<_> = coverage.ends.keys().map(|name| name.timeline.0).collect();
    let histories: Vec<_> = coverage.histories.keys().map(|timeline| timeline.0).collect();
    assert_eq!((open, histories), (vec![2], vec![1, 3]));
    let (key, repository, why) = ("x".to_owned(), "main".to_owned(), "it is silent".to_owned());
    let silent = sempre_backup::Error::Store { doing: "read", key, repository, why };
    assert!(unless_damaged::<()>(Err(silent)).is_err());
}

/// The cluster was restored in place to a point between the second and the third backup, and has no
/// backup since.
#[test]
fn history_abandoned_by_a_restore_in_place_is_not_current() {
    let backups = [backup(1, 100), backup(2, 200), backup(4, 400)];
    let mut all = coverage(&[(1, 101), (2, 201), (3, 301), (4, 401), (5, 501)]);
    let (old, fork) = (History::first(), Lsn(3 * SEGMENT + 5));
    let served = History { timeline: Timeline(3), ancestors: vec![(Timeline(1), fork)] };
    assert_eq!(all.newest().unwrap(), old);
    let open = SegmentName { timeline: Timeline(3), number: 3 };
    all.list.open.insert(open);
    all.ends.insert(open, Lsn(3 * SEGMENT + 99));
    let unknown = all.newest().unwrap_err().to_string();
    assert!(unknown.contains("timeline 3") && windows(&backups, &all, 600).is_empty(), "{unknown}");
    all.histories.insert(Timeline(3), served.clone());
    assert_eq!(all.newest().unwrap(), served);
    let chosen = |goal, history| choose(&backups, &all, &goal, history).unwrap().id.clone();
    assert_eq!(chosen(TargetPoint::Latest, &served), "2");
    assert_eq!(chosen(TargetPoint::Time(450), &served), "2");
    assert_eq!(chosen(TargetPoint::Latest, &old), "4", "where that is asked for");
    let found = windows(&backups, &all, 600);
    assert_eq!(found, [RecoveryWindow { from_unix_ms: 100, to_unix_ms: 600, open: true }]);
    assert_eq!(all.gap_after(&backups[1], &served), None);
    let none = choose(&backups[2..], &all, &TargetPoint::Latest, &served).unwrap_err().to_string();
    assert!(none.contains("on timeline 3 or on its ancestors"), "{none}");
}

/// A standby was promoted and lost before it served, and the previous primary resumed its timeline.
#[test]
fn promoted_timeline_that_never_served_is_not_current() {
    let mut all = coverage(&[(1, 101), (2, 201), (3, 301)]);
    let fork = Lsn(2 * SEGMENT + 5);
    let lost = History { timeline: Timeline(3), ancestors: vec![(Timeline(1), fork)] };
    all.list.open.insert(SegmentName { timeline: lost.timeline, number: 2 });
    all.histories.insert(lost.timeline, lost.clone());
    assert_eq!(all.newest().unwrap(), lost);
    all.list.resumed = Some((4, Timeline(1)));
    assert_eq!(all.newest().unwrap(), History::first());
    assert_eq!(all.newest_from(Timeline(1), Lsn(SEGMENT)), History::first());
    assert_eq!(all.newest_from(Timeline(3), Lsn(3 * SEGMENT)), lost, "where that is asked for");
    // A later promotion is newer again.
    all.list.resumed = Some((2, Timeline(1)));
    assert_eq!(all.newest().unwrap(), lost);
}
