//! Tests of the rules for WAL summaries.

use super::*;
use sempre_backup::Stats;
use sempre_model::MemberId;

fn parent(timeline: u32, start: u64, stop: u64) -> Backup {
    Backup {
        id: "before".to_owned(),
        parent: None,
        member: MemberId::new("a").unwrap(),
        from_standby: false,
        version_num: 170_010,
        began_unix_ms: 1,
        ended_unix_ms: 2,
        timeline: Timeline(timeline),
        start: Lsn(start),
        stop: Lsn(stop),
        wal_segment_bytes: 16 << 20,
        label: String::new(),
        tablespaces: Vec::new(),
        block_bytes: BLOCK_BYTES,
        sorted_segments: 1,
        late_segments: 1,
        stats: Stats::default(),
        alarms: Vec::new(),
        data_checksums: Some(true),
        relied_on_summaries: 0,
        notes: Vec::new(),
        compared_because: None,
    }
}

fn history(timeline: u32, ancestors: &[(u32, u64)]) -> History {
    let ancestors = ancestors.iter().map(|(of, end)| (Timeline(*of), Lsn(*end))).collect();
    History { timeline: Timeline(timeline), ancestors }
}

fn needed(parent: &Backup, history: &History, start: u64) -> Result<Vec<(u32, u64, u64)>, String> {
    let here = NewBackup { version_num: 170_010, start: Lsn(start), data_checksums: true, history };
    let ranges = Backups { parent, here: &here }.ranges()?;
    Ok(ranges.iter().map(|s| (s.timeline.0, s.start.0, s.end.0)).collect())
}

#[test]
fn ranges_cover_all_wal_since_the_parent_began() {
    let first = History::first();
    assert_eq!(needed(&parent(1, 10, 20), &first, 50), Ok(vec![(1, 10, 50)]));
    assert_eq!(needed(&parent(1, 10, 20), &first, 20), Ok(vec![(1, 10, 20)]));
    // Across timeline switches, starting at the parent's timeline.
    let later = history(4, &[(1, 30), (3, 40)]);
    let wanted = Ok(vec![(1, 10, 30), (3, 30, 40), (4, 40, 50)]);
    assert_eq!(needed(&parent(1, 10, 20), &later, 50), wanted);
    assert_eq!(needed(&parent(3, 32, 40), &later, 50), Ok(vec![(3, 32, 40), (4, 40, 50)]));
    assert_eq!(needed(&parent(4, 42, 45), &later, 50), Ok(vec![(4, 42, 50)]));
    assert_eq!(needed(&parent(1, 10, 30), &later, 40), Ok(vec![(1, 10, 30), (3, 30, 40)]));
    // A timeline without WAL of its own.
    let twice = history(4, &[(1, 30), (3, 30)]);
    assert_eq!(needed(&parent(1, 10, 20), &twice, 50), Ok(vec![(1, 10, 30), (4, 30, 50)]));
}

#[test]
fn diverged_parent_forbids_summaries() {
    let later = history(3, &[(1, 30)]);
    for (parent, word) in [
        // On an abandoned branch: timeline 2, and the end of timeline 1.
        (parent(2, 31, 35), "not in this server's history"),
        (parent(4, 31, 35), "not in this server's history"),
        (parent(1, 10, 31), "past the end"),
        (parent(3, 40, 51), "ended after"),
    ] {
        let said = needed(&parent, &later, 50).unwrap_err();
        assert!(said.contains(word), "{said}");
    }
}

#[test]
fn changes_outside_the_wal_forbid_summaries() {
    let first = History::first();
    let with = |change: fn(&mut Backup)| {
        let mut parent = parent(1, 10, 20);
        change(&mut parent);
        needed(&parent, &first, 50)
    };
    assert!(with(|parent| parent.relied_on_summaries = 12).is_ok());
    for (said, word) in [
        (with(|parent| parent.version_num = 180_001), "another version"),
        (with(|parent| parent.block_bytes = 1), "another size"),
        (with(|parent| parent.data_checksums = Some(false)), "checksums"),
        (with(|parent| parent.data_checksums = None), "checksums"),
        (with(|parent| parent.stats.wrong_pages = 1), "wrong checksums"),
        (with(|parent| parent.relied_on_summaries = 13), "previous 13"),
    ] {
        assert!(said.clone().unwrap_err().contains(word), "{said:?}");
    }
    for version_num in [160_002, 200_000] {
        let parent = Backup { version_num, ..parent(1, 10, 20) };
        let here = NewBackup { version_num, start: Lsn(50), data_checksums: true, history: &first };
        assert!(Backups { parent: &parent, here: &here }.ranges().is_err());
    }
}

#[test]
fn summaries_must_cover_every_range() {
    let summary = |timeline, start, end| WalSummary {
        timeline: Timeline(timeline),
        start: Lsn(start),
        end: Lsn(end),
        path: format!("{timeline}-{start}-{end}").into(),
    };
    let range = |timeline, start, end| WalRange {
        timeline: Timeline(timeline),
        start: Lsn(start),
        end: Lsn(end),
    };
    let covered = |ranges: &[WalRange], there: &[(u32, u64, u64)]| {
        let there: Vec<_> = there.iter().map(|(t, start, end)| summary(*t, *start, *end)).collect();
        match covering(ranges, &there) {
            Ok(needed) => Ok(needed.iter().map(|s| s.path.display().to_string()).collect()),
            Err(gap) => Err((gap.timeline.0, gap.at.0)),
        }
    };
    let yes = |paths: &[&str]| Ok(paths.iter().map(|path| path.to_string()).collect::<Vec<_>>());
    let one = [range(1, 10, 50)];
    assert_eq!(covered(&one, &[(1, 0, 10), (1, 10, 30), (1, 30, 50), (1, 50, 60)]), {
        yes(&["1-10-30", "1-30-50"])
    });
    // Summaries that overlap and exceed the range.
    assert_eq!(covered(&one, &[(1, 5, 30), (1, 20, 70)]), yes(&["1-5-30", "1-20-70"]));
    assert_eq!(covered(&one, &[]), Err((1, 10)));
    assert_eq!(covered(&one, &[(1, 11, 50)]), Err((1, 10)));
    assert_eq!(covered(&one, &[(1, 10, 30), (1, 31, 50)]), Err((1, 30)));
    assert_eq!(covered(&one, &[(1, 10, 49)]), Err((1, 49)));
    assert_eq!(covered(&one, &[(2, 10, 50)]), Err((1, 10)), "another timeline's");
    let two = [range(1, 10, 30), range(3, 30, 50)];
    let whole = [(1, 10, 35), (3, 30, 50)];
    assert_eq!(covered(&two, &whole), yes(&["1-10-35", "3-30-50"]));
    assert_eq!(covered(&two, &whole[..1]), Err((3, 30)));
    assert_eq!(covered(&two, &whole[1..]), Err((1, 10)));
    assert_eq!(covered(&[], &[]), yes(&[]));
}
