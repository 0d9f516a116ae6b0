//! The WAL archive: everything that was flushed can be read back, wherever the writer crashed.

use crate::common::WalEnd;
use anyhow::Result;
use sempre_backup::{DirStore, Identity, Repository, Secret, SegmentName, Verified, WalWriter};
use sempre_model::{Lsn, Timeline};
use std::{fs, path::PathBuf, sync::Arc};

const SEGMENT: u64 = 1 << 20;

async fn repository(dir: &tempfile::TempDir) -> Result<Repository> {
    let store = Arc::new(DirStore::new(dir.path()));
    Ok(Repository::create(store, &Secret::random(), Identity::new("id", "main", 7, 1)).await?)
}

/// What a server would write at these positions.
fn wal(from: u64, to: u64) -> Vec<u8> {
    (from..to).map(|at| (at.wrapping_mul(0x9E37_79B9) >> 11) as u8).collect()
}

fn pieces(dir: &tempfile::TempDir) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.path().join("open-wal")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.path().is_dir() {
                true => dirs.push(entry.path()),
                false => found.push(entry.path()),
            }
        }
    }
    found
}

#[tokio::test]
async fn flushed_wal_is_readable_and_complete_segment_replaces_partials() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    let timeline = Timeline(1);
    let mut writer = WalWriter::new(repository.clone(), timeline, Lsn(SEGMENT), SEGMENT)?;
    let mut at = SEGMENT;
    for step in [1, 100, 8192, 500_000, SEGMENT, 10] {
        writer.write(Lsn(at), &wal(at, at + step)).await?;
        at += step;
        assert_eq!(writer.flush().await?, Lsn(at));
        // This holds whether or not a complete segment is stored as one object yet.
        assert_eq!(repository.wal_end(timeline, Lsn(SEGMENT), SEGMENT).await?, Lsn(at));
    }
    writer.settle().await?;
    assert_eq!(pieces(&dir).len(), 1, "that of the open segment");
    for number in 1..=2 {
        let name = SegmentName { timeline, number };
        let fetched = repository.fetch_segment(name, SEGMENT).await?.unwrap();
        let start = number * SEGMENT;
        let end = at.min(start + SEGMENT);
        assert_eq!(fetched.end, Lsn(end));
        let mut want = wal(start, end);
        want.resize(SEGMENT as usize, 0);
        assert!(fetched.content == want, "segment {number}");
    }
    let error = writer.write(Lsn(at + 1), b"x").await.unwrap_err().to_string();
    assert!(error.contains("was expected"), "{error}");
    Ok(())
}

#[tokio::test]
async fn truncated_partial_yields_its_complete_frames_until_superseded() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    let timeline = Timeline(3);
    let mut ends = vec![0];
    let mut writer = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    for step in [3, 700, 40, 9000] {
        let end = ends[ends.len() - 1];
        writer.write(Lsn(end), &wal(end, end + step)).await?;
        writer.flush().await?;
        ends.push(end + step);
    }
    drop(writer);
    let file = pieces(&dir).pop().unwrap();
    let mut whole = fs::read(&file)?;
    // Preallocated zeros follow the content.
    let mut end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    assert!(end < whole.len());
    // What was written may end with zeros itself.
    loop {
        fs::write(&file, &whole[..end])?;
        if repository.wal_end(timeline, Lsn(0), SEGMENT).await? == Lsn(9743) {
            break;
        }
        end += 1;
    }
    whole.truncate(end);
    for cut in (0..whole.len()).step_by(37).chain([whole.len() - 1, whole.len()]) {
        fs::write(&file, &whole[..cut])?;
        let end = repository.wal_end(timeline, Lsn(0), SEGMENT).await?.0;
        assert!(ends.contains(&end), "cut at {cut} gives {end}");
        assert_eq!(end == 9743, cut == whole.len());
    }
    // A flipped bit is not taken for an end.
    let mut flipped = whole.clone();
    flipped[whole.len() - 20] ^= 4;
    fs::write(&file, &flipped)?;
    let error = repository.wal_end(timeline, Lsn(0), SEGMENT).await.unwrap_err();
    assert!(error.to_string().contains("is damaged"), "{error}");
    fs::write(&file, &whole)?;

    // Another writer begins again at the segment's beginning, and gets less far.
    let mut second = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    second.write(Lsn(0), &wal(0, 5000)).await?;
    second.flush().await?;
    assert_eq!(repository.wal_end(timeline, Lsn(0), SEGMENT).await?, Lsn(9743));
    second.write(Lsn(5000), &wal(5000, SEGMENT)).await?;
    second.settle().await?;
    assert!(pieces(&dir).is_empty(), "all is in the whole");
    assert_eq!(repository.wal_end(timeline, Lsn(0), SEGMENT).await?, Lsn(SEGMENT));

    // A writer with other content for the same segment gets an error, and loses nothing.
    let mut other = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    other.write(Lsn(0), &wal(1, 10)).await?;
    other.flush().await?;
    let written = other.write(Lsn(9), &wal(9, SEGMENT)).await;
    let error = written.and(other.settle().await).unwrap_err().to_string();
    assert!(error.contains("two clusters"), "{error}");
    assert_eq!(pieces(&dir).len(), 1);
    Ok(())
}

/// The writer crashes after a segment is complete and before it is stored as one object.
#[tokio::test]
async fn segment_with_complete_partials_is_found_and_completed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    let timeline = Timeline(1);
    let mut writer = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    let end = SEGMENT + 500;
    for at in (0..end).step_by(100_000) {
        writer.write(Lsn(at), &wal(at, end.min(at + 100_000))).await?;
        writer.flush().await?;
    }
    writer.settle().await?;
    let whole = dir.path().join("wal/00000001/0000000000000000");
    assert_eq!(pieces(&dir).len(), 1);
    // Recreates the state before the crash.
    let mut again = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    again.write(Lsn(0), &wal(0, SEGMENT - 1)).await?;
    again.flush().await?;
    fs::remove_file(&whole)?;
    assert_eq!(repository.wal_end(timeline, Lsn(0), SEGMENT).await?, Lsn(SEGMENT - 1));
    again.write(Lsn(SEGMENT - 1), &wal(SEGMENT - 1, SEGMENT)).await?;
    again.settle().await?;
    fs::remove_file(&whole)?;
    assert_eq!(repository.wal_end(timeline, Lsn(0), SEGMENT).await?, Lsn(0));
    Ok(())
}

/// A crashed writer left the damaged object, and its successor reads it.
#[tokio::test]
async fn damaged_wal_does_not_block_the_next_writer() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    let (timeline, history) = (Timeline(2), "1\t0/10\tx\n");
    repository.put_history(timeline, history).await?;
    let mut lost = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    lost.write(Lsn(0), &wal(0, 5000)).await?;
    lost.flush().await?;
    for file in [pieces(&dir).pop().unwrap(), dir.path().join("history/00000002")] {
        let mut object = fs::read(&file)?;
        object[0] ^= 1;
        fs::write(&file, object)?;
    }
    repository.put_history(timeline, history).await?;
    let list = repository.list_wal().await?;
    repository.complete_segments(&list, timeline, Lsn(SEGMENT), SEGMENT).await?;
    let mut next = WalWriter::new(repository.clone(), timeline, Lsn(0), SEGMENT)?;
    next.write(Lsn(0), &wal(0, SEGMENT)).await?;
    next.settle().await?;
    assert_eq!(repository.wal_end(timeline, Lsn(0), SEGMENT).await?, Lsn(SEGMENT));
    assert_eq!(pieces(&dir).len(), 1, "nobody knows what the other one held");
    Ok(())
}

/// A store may retain them for a while, and every reader of the WAL would otherwise read them all.
#[tokio::test]
async fn partials_of_a_complete_segment_are_not_listed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    let mut writer = WalWriter::new(repository.clone(), Timeline(1), Lsn(0), SEGMENT)?;
    writer.write(Lsn(0), &wal(0, 100)).await?;
    writer.flush().await?;
    let piece = pieces(&dir).pop().unwrap();
    let content = fs::read(&piece)?;
    writer.write(Lsn(100), &wal(100, SEGMENT + 100)).await?;
    writer.flush().await?;
    writer.settle().await?;
    fs::write(&piece, content)?;
    assert_eq!(pieces(&dir).len(), 2);
    let list = repository.list_wal().await?;
    assert_eq!(list.whole[&Timeline(1)].keys().collect::<Vec<_>>(), [&0]);
    assert_eq!(list.open.iter().map(|name| name.number).collect::<Vec<_>>(), [1]);
    Ok(())
}

#[tokio::test]
async fn histories_are_stored_and_conflicts_are_reported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    repository.put_history(Timeline(2), "1\t0/3000000\tno recovery target\n").await?;
    repository.put_history(Timeline(2), "1\t0/3000000\tno recovery target\n").await?;
    assert!(matches!(
        repository.put_history(Timeline(2), "1\t0/4000000\tx\n").await,
        Err(sempre_backup::Error::Refused(_))
    ));
    let text = repository.fetch_history(Timeline(2)).await?.unwrap();
    assert!(text.starts_with("1\t0/3000000"));
    assert_eq!(repository.fetch_history(Timeline(3)).await?, None);
    assert!(repository.list_wal().await?.histories.contains(&Timeline(2)));
    Ok(())
}

#[tokio::test]
async fn wal_damage_is_detected_and_unneeded_wal_is_trimmed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let repository = repository(&dir).await?;
    let mut writer = WalWriter::new(repository.clone(), Timeline(1), Lsn(0), SEGMENT)?;
    writer.write(Lsn(0), &wal(0, 3 * SEGMENT + 100)).await?;
    writer.flush().await?;
    writer.settle().await?;
    repository.put_history(Timeline(2), "1\t0/3000000\tx\n").await?;
    let verify = async || -> Result<Verified> {
        let mut found = Verified::default();
        repository.verify_wal(&mut found, Arc::default()).await?;
        Ok(found)
    };
    let sound = verify().await?;
    assert_eq!((sound.objects, sound.damages.len()), (5, 0));
    let victims = ["wal/00000001/0000000000000001", "history/00000002"];
    for victim in victims {
        let file = dir.path().join(victim);
        let whole = fs::read(&file)?;
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        fs::write(&file, &flipped)?;
        let found = verify().await?;
        assert_eq!(found.damages.len(), 1);
        assert_eq!(found.damages[0].key, victim);
        fs::write(&file, &whole)?;
    }
    // Segments that end at or before the position are removed. The one that contains it stays.
    assert_eq!(repository.trim_wal_except(Lsn(2 * SEGMENT + 1), &[], SEGMENT).await?, 2);
    let list = repository.list_wal().await?;
    assert_eq!(list.whole[&Timeline(1)].keys().collect::<Vec<_>>(), [&2]);
    assert_eq!((list.open.len(), list.histories.len()), (1, 1));
    assert_eq!(repository.trim_wal_except(Lsn(9 * SEGMENT), &[], SEGMENT).await?, 2);
    Ok(())
}
