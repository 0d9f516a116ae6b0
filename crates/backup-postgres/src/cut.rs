//! Truncates a server's WAL at the recovery target, so that the server cannot replay later records.

use crate::{Error, Result, extend::sync_dir};
use sempre_backup::{SegmentName, segment_name};
use sempre_model::{Lsn, Timeline};
use sempre_postgres::History;
use std::{
    fs::{self, OpenOptions},
    io::{Seek, SeekFrom, Write},
    path::Path,
};

/// The size of each write of zeros.
const CHUNK_BYTES: usize = 1 << 20;

/// Removes from `pg_wal` all WAL after `end`, and that of timelines outside the history. The server
/// must be stopped.
pub(crate) fn cut_wal(wal_dir: &Path, segment_bytes: u64, on: &History, end: Lsn) -> Result<()> {
    let number = end.0 / segment_bytes;
    let last =
        wal_dir.join(segment_name(SegmentName { timeline: on.timeline, number }, segment_bytes));
    let listed = fs::read_dir(wal_dir).map_err(Error::io("read", wal_dir))?;
    let known = |timeline: Timeline| on.end_of(timeline).is_some();
    for entry in listed {
        let path = entry.map_err(Error::io("read", wal_dir))?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        let segment = SegmentName::parse(name, segment_bytes);
        if segment.is_some_and(|s| s.number == number && s.timeline > on.timeline) && !last.exists()
        {
            // Replay used the segment of a timeline that begins later within it. The two are equal
            // up to that point.
            fs::rename(&path, &last).map_err(Error::io("rename", &path))?;
            continue;
        }
        let behind = match (segment, name.split_once(".history")) {
            (Some(segment), _) => !known(segment.timeline) || segment.start(segment_bytes) >= end,
            (None, Some((timeline, ""))) => {
                u32::from_str_radix(timeline, 16).is_ok_and(|timeline| !known(Timeline(timeline)))
            }
            _ => false,
        };
        if behind {
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
    }
    if !end.0.is_multiple_of(segment_bytes) {
        blank(&last, end.0 % segment_bytes)?;
    }
    sync_dir(wal_dir)
}

/// Zeros from `from` to the end of the file.
fn blank(path: &Path, from: u64) -> Result<()> {
    let failed = |error| Error::io("write", path)(error);
    let mut file = OpenOptions::new().write(true).open(path).map_err(failed)?;
    let mut left = file.metadata().map_err(failed)?.len().saturating_sub(from);
    file.seek(SeekFrom::Start(from)).map_err(failed)?;
    let zeros = vec![0; CHUNK_BYTES];
    while left > 0 {
        let piece = zeros.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        file.write_all(&zeros[..piece]).map_err(failed)?;
        left -= piece as u64;
    }
    file.sync_all().map_err(failed)
}
