//! Finds a drop that recovery to a time would replay without its commit.
//!
//! Recovery stops at the first commit or abort after its target time. DROP DATABASE and DROP
//! TABLESPACE take effect before they commit, so recovery must stop before them instead.

use super::{
    catalog::is_invalid_database,
    heap::{Heap, IN_PLACE},
    scan::{DATABASE, HEAP, TABLESPACE, TRANSACTION},
    wal::{Fields, Reader, Record, u16_at},
};
use crate::{Error, Result, extend::timeline_of, segment};
use sempre_backup::{Backup, Repository, SegmentName};
use sempre_model::{Lsn, backup::TargetPoint};
use sempre_postgres::History;
use std::ops::Range;

/// PostgreSQL's epoch, 2000-01-01, in microseconds since 1970.
const EPOCH_US: u64 = 946_684_800_000_000;

/// The WAL that a recovery to a time can replay.
pub(crate) struct TimeRecovery<'a> {
    pub repository: &'a Repository,
    pub history: &'a History,
    pub backup: &'a Backup,
    /// The end of the WAL that follows the backup without a gap.
    pub reach: Lsn,
    pub target_unix_ms: u64,
}

/// A record that decides where recovery must stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    /// A commit or abort up to the target.
    EndBefore,
    /// A commit or abort after the target.
    EndAfter,
    /// An irreversible step of a drop, with the start of the previous record.
    Drop(Lsn),
    Unreadable,
}

impl TimeRecovery<'_> {
    /// The point before the first drop that follows the last commit of the recovery, if there is one.
    pub async fn before_uncommitted_drop(&self) -> Result<Option<TargetPoint>> {
        let bytes = self.backup.wal_segment_bytes;
        let segments = self.backup.start.0 / bytes..self.reach.0.div_ceil(bytes);
        let (mut reader, mut before) = (Reader::default(), None);
        'wal: for number in self.bisect(segments.clone()).await?..segments.end {
            // Recovery needs this segment, and reports the damage.
            let Some(events) = self.events(&mut reader, number).await? else { return Ok(None) };
            for event in events {
                match event {
                    Event::EndAfter => break 'wal,
                    Event::EndBefore | Event::Unreadable => before = None,
                    Event::Drop(previous) => before = before.or(Some(previous)),
                }
            }
        }
        Ok(before.map(|at| match at >= self.backup.stop {
            true => TargetPoint::Lsn(at),
            false => TargetPoint::Backup,
        }))
    }

    /// The last segment whose first commit is not after the target, or else the first segment.
    async fn bisect(&self, Range { mut start, mut end }: Range<u64>) -> Result<u64> {
        while start + 1 < end {
            let middle = start.midpoint(end);
            match self.first_end(middle..end).await? {
                Some((number, Event::EndBefore)) => start = number,
                _ => end = middle,
            }
        }
        Ok(start)
    }

    /// The first commit or abort in these segments, and its segment.
    async fn first_end(&self, segments: Range<u64>) -> Result<Option<(u64, Event)>> {
        for number in segments {
            let events = self.events(&mut Reader::default(), number).await?;
            let mut events = events.into_iter().flatten();
            if let Some(end) = events.find(|e| matches!(e, Event::EndBefore | Event::EndAfter)) {
                return Ok(Some((number, end)));
            }
        }
        Ok(None)
    }

    /// The events of a segment. None if it is missing or damaged, which is harmless after the target.
    async fn events(&self, reader: &mut Reader, number: u64) -> Result<Option<Vec<Event>>> {
        let (bytes, major) = (self.backup.wal_segment_bytes, self.backup.version_num / 10_000);
        let name = SegmentName { timeline: timeline_of(self.history, number, bytes), number };
        let fetched = match segment::fetch(self.repository, name, bytes).await {
            Ok(Some(fetched)) => fetched,
            Ok(None) => return Ok(None),
            Err(Error::Repository(error)) if error.is_damage() => return Ok(None),
            Err(error) => return Err(error),
        };
        let (start, mut events) = (name.start(bytes), Vec::new());
        let length = fetched.end.min(self.reach).0.saturating_sub(start.0) as usize;
        reader.read(start, &fetched.content[..length], &mut |at, record| {
            let event = match Record::decode(record, major) {
                None => Some(Event::Unreadable),
                // Recovery cannot stop before the end of the backup.
                Some(record) if is_drop(&record, major) => {
                    (at >= self.backup.stop).then_some(Event::Drop(record.previous))
                }
                Some(record) => end_unix_us(&record).map(|time| {
                    let is_after = time > self.target_unix_ms.saturating_mul(1000);
                    if is_after { Event::EndAfter } else { Event::EndBefore }
                }),
            };
            events.extend(event.filter(|_| at >= self.backup.start));
        });
        Ok(Some(events))
    }
}

/// The time of a commit or abort, also of a prepared transaction.
fn end_unix_us(record: &Record<'_>) -> Option<u64> {
    match (record.manager, record.info & 0x70) {
        (TRANSACTION, 0x00 | 0x20 | 0x30 | 0x40) => {
            Some(Fields(record.data).u64()?.wrapping_add(EPOCH_US))
        }
        _ => None,
    }
}

/// Whether a record invalidates a database, or removes the directory of a database or tablespace.
fn is_drop(record: &Record<'_>, major: u32) -> bool {
    match (record.manager, record.info & 0x70) {
        (DATABASE, operation) => operation == if major >= 15 { 0x20 } else { 0x10 },
        (TABLESPACE, 0x10) => true,
        (HEAP, IN_PLACE) => {
            database_row(record).is_some_and(|row| is_invalid_database(&row, major))
        }
        _ => false,
    }
}

/// The new row of an update in place of `pg_database`, the only shared catalog that has such updates.
fn database_row(record: &Record<'_>) -> Option<Box<[u8]>> {
    let block = record.block(0).filter(|block| block.file.database == 0)?;
    let Some(image) = block.image else { return Some(block.data.into()) };
    let mut heap = Heap::default();
    heap.load(block.number, &image.page()?, &|_| true);
    Some(heap.remove((block.number, u16_at(record.data, 0)?))?.data)
}
