//! Extends the WAL of a standby that has no upstream to the end of the archive. The missing WAL is
//! written into `pg_wal`, where the server finds it.

use crate::{Error, Result, segment};
use sempre_backup::{Fetched, Repository, SegmentName, WalList, segment_name};
use sempre_model::{Lsn, Timeline};
use sempre_postgres::History;
use std::{
    collections::BTreeSet,
    fs::{File, OpenOptions},
    io::ErrorKind,
    os::unix::fs::FileExt,
    path::Path,
};

/// A position on a timeline.
pub type Position = (Timeline, Lsn);

/// The end of the archived WAL along a timeline and its ancestors, or 0 if there is none.
pub async fn archived_end(repository: &Repository, timeline: Timeline) -> Result<Lsn> {
    let list = repository.list_wal_ends().await?;
    let mut end = last(repository, &list, timeline).await?;
    for (older, fork) in segment::ancestors(repository, timeline).await? {
        if end < fork {
            end = end.max(last(repository, &list, older).await?.min(fork));
        }
    }
    Ok(end)
}

/// The end of the archived WAL of this timeline alone.
async fn last(repository: &Repository, list: &WalList, timeline: Timeline) -> Result<Lsn> {
    let open = list.open.iter().filter(|name| name.timeline == timeline).map(|name| name.number);
    let whole = list.whole.get(&timeline).and_then(|whole| whole.keys().next_back().copied());
    let numbers: BTreeSet<u64> = open.chain(whole).collect();
    if numbers.is_empty() {
        return Ok(Lsn(0));
    }
    let segment_bytes = match repository.segment_bytes(list, timeline).await? {
        Some(bytes) => bytes,
        None => repository.backup("latest").await?.wal_segment_bytes,
    };
    // A partial object may exist before the previous segment is complete, and is empty then.
    for number in numbers.into_iter().rev() {
        let name = SegmentName { timeline, number };
        if let Some(end) = repository.segment_end(name, segment_bytes).await? {
            return Ok(end);
        }
    }
    Ok(Lsn(0))
}

/// Writes the WAL between two positions durably into `pg_wal`. The server's WAL before `have` must
/// equal the archived WAL, or nothing is written.
pub async fn extend_wal(
    repository: &Repository,
    wal_dir: &Path,
    segment_bytes: u64,
    have: Position,
    to: Position,
) -> Result<History> {
    let history = archived_history(repository, to.0).await?;
    match history.end_of(have.0) {
        Some(end) if have.1 <= end => {}
        _ => {
            return Err(Error::Diverged { have: have.1, timeline: have.0, of: to.0 });
        }
    }
    let newer = history.ancestors.iter().map(|(timeline, _)| *timeline).chain([to.0]);
    for timeline in newer.filter(|timeline| *timeline > have.0) {
        if let Some(text) = repository.fetch_history(timeline).await? {
            let path = wal_dir.join(format!("{:08X}.history", timeline.0));
            put_whole(&path, text.as_bytes())?;
        }
    }
    // A standby that is further ahead on an older timeline needs only the history file. A segment
    // of the newer timeline would replace its own and end earlier.
    let lacking = match have.1 < to.1 {
        true => have.1.0 / segment_bytes..to.1.0.div_ceil(segment_bytes),
        false => 0..0,
    };
    for number in lacking {
        let timeline = timeline_of(&history, number, segment_bytes);
        let name = SegmentName { timeline, number };
        let end = to.1.min(Lsn((number + 1) * segment_bytes));
        let fetched = segment::fetch(repository, name, segment_bytes).await?;
        let Some(fetched) = fetched.filter(|fetched| fetched.end >= end) else {
            return Err(Error::WalMissing { name: segment_name(name, segment_bytes), end });
        };
        let (path, start) =
            (wal_dir.join(segment_name(name, segment_bytes)), name.start(segment_bytes));
        let known = if timeline == have.0 { have.1.0.saturating_sub(start.0) } else { 0 };
        let task = tokio::task::spawn_blocking(move || {
            write_segment(&path, &fetched, known, end.0 - start.0)
        });
        task.await.unwrap_or_else(sempre_backup::resume_panic)?;
    }
    sync_dir(wal_dir)?;
    Ok(history)
}

/// The archived history of a timeline.
pub async fn archived_history(repository: &Repository, timeline: Timeline) -> Result<History> {
    if timeline.0 <= 1 {
        return Ok(History::first());
    }
    let text = repository.fetch_history(timeline).await?;
    let text = text.ok_or_else(|| {
        Error::Unreachable(format!("the history of timeline {timeline} is not in the repository"))
    })?;
    Ok(History::parse(timeline, &text)?)
}

/// The timeline in which PostgreSQL looks for a segment: the newest that has begun in it.
pub fn timeline_of(history: &History, number: u64, segment_bytes: u64) -> Timeline {
    let begins = history.ancestors.iter().map(|(_, end)| end.0 / segment_bytes <= number);
    let begun = begins.take_while(|begun| *begun).count();
    history.ancestors.get(begun).map_or(history.timeline, |(timeline, _)| *timeline)
}

/// Writes a segment up to the offset `end`. Its first `known` bytes are the server's own, and are
/// only compared.
fn write_segment(path: &Path, fetched: &Fetched, known: u64, end: u64) -> Result<()> {
    let (known, end) = (as_usize(known), as_usize(end));
    let file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound && known == 0 => {
            return put_whole(path, &fetched.content);
        }
        file => file.map_err(Error::io("open", path))?,
    };
    let mut own = vec![0; known.min(end)];
    file.read_exact_at(&mut own, 0).map_err(Error::io("read", path))?;
    if own != fetched.content[..own.len()] {
        return Err(Error::OtherWal { path: path.to_owned() });
    }
    if known < end {
        file.write_all_at(&fetched.content[known..end], known as u64)
            .map_err(Error::io("write", path))?;
    }
    file.sync_all().map_err(Error::io("sync", path))
}

/// Writes a file atomically.
fn put_whole(path: &Path, content: &[u8]) -> Result<()> {
    sempre_fs_util::write_durably(path, content, 0o600).map_err(Error::io("write", path))
}

pub(crate) fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::io("sync", dir))
}

fn as_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const SEGMENT: u64 = 1 << 20;

    #[test]
    fn segment_belongs_to_the_newest_timeline_begun_in_it() {
        let history = History {
            timeline: Timeline(5),
            ancestors: vec![(Timeline(1), Lsn(3 * SEGMENT + 7)), (Timeline(4), Lsn(5 * SEGMENT))],
        };
        let found: Vec<u32> = (0..7).map(|n| timeline_of(&history, n, SEGMENT).0).collect();
        assert_eq!(found, [1, 1, 1, 4, 4, 5, 5]);
    }

    #[test]
    fn existing_wal_is_kept_and_must_match() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("000000010000000000000001");
        let content: Vec<u8> = (0..64u8).collect();
        let fetched = Fetched { content: content.clone(), end: Lsn(64) };
        write_segment(&path, &fetched, 0, 40).unwrap();
        assert_eq!(fs::read(&path).unwrap(), content, "a new one is whole");
        let mut old = content.clone();
        old[30..].fill(0xEE);
        fs::write(&path, &old).unwrap();
        write_segment(&path, &fetched, 30, 40).unwrap();
        let now = fs::read(&path).unwrap();
        assert_eq!(now[..40], content[..40]);
        assert!(now[40..].iter().all(|b| *b == 0xEE), "nothing beyond the end is touched");
        let error = write_segment(&path, &fetched, 45, 60).unwrap_err();
        assert!(matches!(error, Error::OtherWal { .. }), "{error}");
        assert!(write_segment(&dir.path().join("gone"), &fetched, 1, 60).is_err());
    }
}
