//! Finds commits and tablespace creations in archived WAL. Pure.
//!
//! The repository authenticates its contents, so checksums are not verified here. The layout of these
//! records is the same from PostgreSQL 14 to 19.

use crate::replication::{
    page_header::{LONG_HEADER, WalPageHeader, overwrite_flag},
    wal::{RECORD_CRC_AT, RECORD_HEADER, RMGR_TRANSACTION},
};
use sempre_model::ids::Lsn;
use std::{os::unix::ffi::OsStrExt, path::PathBuf};

const RMGR_TABLESPACE: u8 = 5;
/// COMMIT, ABORT, COMMIT PREPARED and ABORT PREPARED.
const TRANSACTION_ENDS: [u8; 4] = [0x00, 0x20, 0x30, 0x40];
/// The record that creates a tablespace is shorter: its path has at most 1,024 bytes.
const TABLESPACE_RECORD_MAX: u64 = 1100;
/// PostgreSQL's epoch, 2000-01-01, in microseconds since 1970.
const EPOCH_US: i64 = 946_684_800_000_000;

/// Consecutive pages of WAL.
pub struct WalPages {
    start: u64,
    bytes: Vec<u8>,
    page_bytes: u64,
    segment_bytes: u64,
}

/// The position of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRecord {
    /// Its first byte.
    pub start: Lsn,
    /// The position after its last byte, which may lie beyond the pages.
    pub end: Lsn,
    length: u64,
}

/// A record that creates a tablespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TablespaceCreation {
    /// The tablespace's object ID.
    pub oid: u32,
    /// Its directory. Empty: it is created in `pg_tblspc` itself.
    pub location: PathBuf,
    record: WalRecord,
    location_at: u64,
}

impl WalPages {
    /// The pages of the segment that begins at `start`.
    pub fn of_segment(start: Lsn, bytes: Vec<u8>) -> Self {
        let page_bytes = WalPageHeader::page_bytes(&bytes);
        Self { start: start.0, segment_bytes: bytes.len() as u64, bytes, page_bytes }
    }

    /// Whether the first page has the magic number of a format that sempre does not know.
    pub fn has_unknown_format(&self) -> bool {
        self.header(self.start)
            .is_some_and(|it| it.magic != 0 && overwrite_flag(it.magic).is_none())
    }

    /// Adds the last page of the previous segment.
    pub fn prepend(&mut self, previous: &[u8]) {
        let page = &previous[previous.len() - self.page_bytes as usize..];
        self.bytes.splice(..0, page.iter().copied());
        self.start -= self.page_bytes;
    }

    /// Adds the first page of the next segment.
    pub fn append(&mut self, next: &[u8]) {
        self.bytes.extend_from_slice(&next[..self.page_bytes as usize]);
    }

    /// The segment, without the pages that were added.
    pub fn into_segment(mut self) -> Vec<u8> {
        self.bytes.drain(..(self.start.next_multiple_of(self.segment_bytes) - self.start) as usize);
        self.bytes.truncate(self.segment_bytes as usize);
        self.bytes
    }

    /// The records that begin in these pages.
    pub fn records(&self) -> Vec<WalRecord> {
        let mut records = Vec::new();
        for page in (self.start..self.end()).step_by(self.page_bytes as usize) {
            let Some(continued) = self.continued(page) else { continue };
            let page_end = page + self.page_bytes;
            let mut at = page + self.header_bytes(page) + continued.next_multiple_of(8);
            while at < page_end {
                let length = self.field(at).map_or(0, |field| u64::from(u32::from_le_bytes(field)));
                if length < RECORD_HEADER as u64 {
                    break;
                }
                let end = self.advance(at, length);
                // After a crash, the server overwrites the rest of an incomplete record.
                let mut following =
                    (page_end..end.min(self.end())).step_by(self.page_bytes as usize);
                if !following.any(|page| self.continued(page) == Some(0)) {
                    records.push(WalRecord { start: Lsn(at), end: Lsn(end), length });
                }
                at = end.next_multiple_of(8);
            }
        }
        records
    }

    /// The time of a commit or abort record, in microseconds since 1970.
    pub fn transaction_end_us(&self, record: &WalRecord) -> Option<u64> {
        let (rmgr, info) = self.kind(record)?;
        if rmgr != RMGR_TRANSACTION || !TRANSACTION_ENDS.contains(&(info & 0x70)) {
            return None;
        }
        let time = self.read(record, self.data_offset(record)?, 8)?;
        u64::try_from(i64::from_le_bytes(time.try_into().ok()?).checked_add(EPOCH_US)?).ok()
    }

    /// The tablespace that a record creates.
    pub fn tablespace_creation(&self, record: &WalRecord) -> Option<TablespaceCreation> {
        let (rmgr, info) = self.kind(record)?;
        if rmgr != RMGR_TABLESPACE || info & 0xF0 != 0 || record.length > TABLESPACE_RECORD_MAX {
            return None;
        }
        let offset = self.data_offset(record)?;
        let data = self.read(record, offset, record.length.checked_sub(offset)?)?;
        let (oid, rest) = data.split_first_chunk::<4>().filter(|(_, rest)| rest.ends_with(&[0]))?;
        let location = std::ffi::OsStr::from_bytes(rest.split(|byte| *byte == 0).next()?).into();
        let oid = u32::from_le_bytes(*oid);
        Some(TablespaceCreation { oid, location, record: *record, location_at: offset + 4 })
    }

    /// Empties the location in the record. The server then uses whatever `pg_tblspc/OID` is, and never
    /// touches the original directory.
    pub fn clear_location(&mut self, creation: &TablespaceCreation) {
        let TablespaceCreation { record, location_at, .. } = creation;
        self.write(record, *location_at, &[0]);
        let Some(bytes) = self.read(record, 0, record.length) else { return };
        let crc = crc32c::crc32c(&bytes[RECORD_HEADER..]);
        let crc = crc32c::crc32c_append(crc, &bytes[..RECORD_CRC_AT]);
        self.write(record, RECORD_CRC_AT as u64, &crc.to_le_bytes());
    }

    /// Whether the first page may continue a tablespace creation before the start of its location.
    pub fn may_continue_tablespace(&self) -> bool {
        let continued = self.continued(self.start).filter(|n| *n <= TABLESPACE_RECORD_MAX);
        let rest = &self.bytes[LONG_HEADER as usize..][..continued.unwrap_or(0) as usize];
        let path = rest.strip_suffix(&[0]).and_then(|rest| rest.rsplit(|byte| *byte == 0).next());
        path.is_some_and(|path| path.contains(&b'/'))
    }

    /// Whether a record may be a tablespace creation that ends after these pages.
    pub fn may_begin_tablespace(&self, record: &WalRecord) -> bool {
        record.end.0 > self.end()
            && record.length <= TABLESPACE_RECORD_MAX
            && self.kind(record).is_none_or(|(rmgr, _)| rmgr == RMGR_TABLESPACE)
    }

    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn header(&self, page: u64) -> Option<WalPageHeader> {
        WalPageHeader::parse(self.bytes.get((page - self.start) as usize..)?, page)
    }

    fn header_bytes(&self, page: u64) -> u64 {
        WalPageHeader::bytes_at(page, self.segment_bytes)
    }

    fn field<const N: usize>(&self, at: u64) -> Option<[u8; N]> {
        self.bytes.get((at - self.start) as usize..)?.first_chunk().copied()
    }

    /// The bytes that remain of a record from earlier pages. None if the page was not written.
    fn continued(&self, page: u64) -> Option<u64> {
        Some(self.header(page)?.continued().unwrap_or(0))
    }

    /// The position after `count` bytes of a record, with page headers skipped.
    fn advance(&self, mut at: u64, mut count: u64) -> u64 {
        loop {
            let room = self.page_bytes - at % self.page_bytes;
            if count <= room {
                return at + count;
            }
            count -= room;
            at += room + self.header_bytes(at + room);
        }
    }

    fn index(&self, record: &WalRecord, offset: u64) -> usize {
        (self.advance(record.start.0, offset + 1) - 1 - self.start) as usize
    }

    fn byte(&self, record: &WalRecord, offset: u64) -> Option<u8> {
        self.bytes.get(self.index(record, offset)).copied()
    }

    fn read(&self, record: &WalRecord, offset: u64, count: u64) -> Option<Vec<u8>> {
        (offset..offset + count).map(|offset| self.byte(record, offset)).collect()
    }

    fn write(&mut self, record: &WalRecord, offset: u64, bytes: &[u8]) {
        for (offset, byte) in (offset..).zip(bytes) {
            let index = self.index(record, offset);
            self.bytes[index] = *byte;
        }
    }

    /// The resource manager and the flags of a record.
    fn kind(&self, record: &WalRecord) -> Option<(u8, u8)> {
        Some((self.byte(record, 17)?, self.byte(record, 16)?))
    }

    /// Where the data of a record without block references begin.
    fn data_offset(&self, record: &WalRecord) -> Option<u64> {
        let mut offset = RECORD_HEADER as u64;
        loop {
            match self.byte(record, offset)? {
                // The top-level transaction, and the replication origin.
                252 => offset += 5,
                253 => offset += 3,
                // The length of the data, long or short.
                254 => return Some(offset + 5),
                255 => return Some(offset + 2),
                _ => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::page_header::DEFAULT_PAGE_BYTES;

    const SEGMENT: u64 = 4 * DEFAULT_PAGE_BYTES;

    fn record(rmgr: u8, data: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; RECORD_HEADER];
        bytes[17] = rmgr;
        bytes.extend(
            [254].into_iter().chain((data.len() as u32).to_le_bytes()).chain(data.to_vec()),
        );
        let length = (bytes.len() as u32).to_le_bytes();
        bytes[..4].copy_from_slice(&length);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[24..]), &bytes[..20]);
        bytes[20..24].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Segments 1 and 2 with these records.
    fn segments(records: &[Vec<u8>]) -> [Vec<u8>; 2] {
        let mut wal: Vec<u8> = Vec::new();
        for record in records {
            wal.resize(wal.len().next_multiple_of(8), 0);
            for (done, byte) in record.iter().enumerate() {
                let at = SEGMENT + wal.len() as u64;
                if at.is_multiple_of(DEFAULT_PAGE_BYTES) {
                    let mut header = vec![0; if at.is_multiple_of(SEGMENT) { 40 } else { 24 }];
                    header[2] = u8::from(done > 0);
                    header[8..16].copy_from_slice(&at.to_le_bytes());
                    header[16..20].copy_from_slice(&((record.len() - done) as u32).to_le_bytes());
                    wal.extend(header);
                }
                wal.push(*byte);
            }
        }
        wal.resize(2 * SEGMENT as usize, 0);
        let second = wal.split_off(SEGMENT as usize);
        [wal, second]
    }

    #[test]
    fn location_is_cleared_wherever_the_segment_boundary_falls() {
        let creation =
            |path: &[u8]| record(RMGR_TABLESPACE, &[&16_400u32.to_le_bytes(), path].concat());
        for before in (0..=80).step_by(8) {
            let filler = record(10, &vec![7; SEGMENT as usize - 40 - 3 * 24 - 29 - before]);
            let original = segments(&[filler.clone(), creation(b"/srv/production/fast\0")]);
            let expected = segments(&[filler, creation(b"\0srv/production/fast\0")]);
            for index in [0, 1] {
                let start = Lsn((index as u64 + 1) * SEGMENT);
                let mut pages = WalPages::of_segment(start, original[index].clone());
                if index == 1 && pages.may_continue_tablespace() {
                    pages.prepend(&original[0]);
                }
                if pages.records().last().is_some_and(|last| pages.may_begin_tablespace(last)) {
                    pages.append(&original[1]);
                }
                for record in pages.records() {
                    if let Some(found) = pages.tablespace_creation(&record) {
                        assert_eq!(found.oid, 16_400);
                        pages.clear_location(&found);
                    }
                }
                assert!(pages.into_segment() == expected[index], "{before} bytes before, {index}");
            }
        }
    }

    #[test]
    fn commit_time_is_read_across_a_page_boundary() {
        let filler = record(10, &vec![7; DEFAULT_PAGE_BYTES as usize - 40 - 29 - 32]);
        let [segment, _] = segments(&[filler, record(RMGR_TRANSACTION, &5i64.to_le_bytes())]);
        let pages = WalPages::of_segment(Lsn(SEGMENT), segment);
        let times: Vec<_> = pages.records().iter().map(|r| pages.transaction_end_us(r)).collect();
        assert_eq!(times, [None, Some(946_684_800_000_005)]);
    }
}
