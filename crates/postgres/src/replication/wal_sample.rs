//! Recognizes WAL that has the cluster's timeline and positions, but other contents. An old copy
//! writes such WAL if it runs outside sempre.

use crate::{Error, History, Instance, Result, Session, replication::wal::segment_name};
use sempre_model::{Lsn, Timeline, rollback::LogSample, site::LogPosition};
use std::{fs, os::unix::fs::FileExt};

/// The length of a sample. It covers several records, and most commit records have a timestamp.
const SAMPLE_BYTES: u64 = 512;
/// This file in the data directory marks such WAL. The point of divergence is unknown, so a rewind
/// would damage the data.
const MARKER: &str = "sempre-other-history";

/// The file name, the offset and the length of a sample.
fn locate(end: LogPosition, segment_bytes: u64) -> (String, u64, u64) {
    let (segment, offset) = (end.lsn.0 / segment_bytes, end.lsn.0 % segment_bytes);
    let length = offset.min(SAMPLE_BYTES);
    (segment_name(end.timeline, segment, segment_bytes), offset - length, length)
}

/// `lsn` on the timeline whose file has it. Only the newest copy of a segment is certain to be
/// complete.
fn in_newest_file(history: &History, lsn: Lsn, segment_bytes: u64) -> LogPosition {
    let has_begun = |(_, begin): &(Timeline, Lsn)| begin.0 / segment_bytes <= lsn.0 / segment_bytes;
    let newest = history.begins().into_iter().filter(has_begun).map(|(timeline, _)| timeline).max();
    LogPosition { timeline: newest.unwrap_or(history.timeline), lsn }
}

impl Instance {
    /// Samples the WAL that ends at `end`. `None` if `pg_wal` no longer has it.
    pub fn sample_wal(&self, end: LogPosition) -> Option<LogSample> {
        let (name, offset, length) = locate(end, self.control_data().ok()?.wal_segment_bytes);
        let (path, mut bytes) = (self.wal_dir().join(name), vec![0; length as usize]);
        fs::File::open(&path).ok()?.read_exact_at(&mut bytes, offset).ok()?;
        // The server may have recycled the segment since it was opened.
        path.exists().then(|| LogSample { end, checksum: crc32c::crc32c(&bytes) })
    }

    /// Whether this stopped server's WAL differs from that of `primary` before `lsn`, which both
    /// histories contain. `None` if one of them no longer has that WAL, or may not read it.
    pub async fn differs_before(
        &self,
        lsn: Lsn,
        own: &History,
        (primary, theirs): (&Session, &History),
    ) -> Option<bool> {
        let segment_bytes = self.control_data().ok()?.wal_segment_bytes;
        let own = self.sample_wal(in_newest_file(own, lsn, segment_bytes))?;
        let (name, offset, length) =
            locate(in_newest_file(theirs, lsn, segment_bytes), segment_bytes);
        let sql = format!("SELECT pg_read_binary_file('pg_wal/{name}', {offset}, {length})");
        let bytes: Vec<u8> = primary.row("read its WAL", &sql, &[]).await.ok()?.get(0).ok()?;
        Some(crc32c::crc32c(&bytes) != own.checksum)
    }

    /// Whether the WAL has other contents at the position of `sample`.
    pub fn contradicts(&self, sample: LogSample) -> bool {
        self.sample_wal(sample.end).is_some_and(|own| own != sample)
    }

    /// Whether the WAL was found to contradict the cluster's.
    pub fn has_foreign_wal(&self) -> bool {
        self.layout.data_dir.join(MARKER).exists()
    }

    /// Stores [`Instance::has_foreign_wal`].
    pub fn set_foreign_wal(&self, is_foreign: bool) -> Result<()> {
        let path = self.layout.data_dir.join(MARKER);
        match (self.has_foreign_wal(), is_foreign) {
            (false, true) => sempre_fs_util::write_durably(&path, b"", 0o600),
            (true, false) => fs::remove_file(&path),
            _ => Ok(()),
        }
        .map_err(Error::io("change", &path))
    }
}
