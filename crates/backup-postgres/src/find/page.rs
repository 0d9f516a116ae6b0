//! Follows one page through the WAL, to show which version of it is current.
//!
//! The WAL may come from a disk with damage, so each record must have a valid checksum and must name
//! its predecessor. No record can then be missed.

use super::wal::{Reader, Record, u32_at};
use crate::{Result, pages::page_lsn, set_page_checksum};
use sempre_backup::{Backup, Block, EntryContent, Fetcher, Repository};
use sempre_model::Lsn;
use sempre_postgres::{ControlData, WalPageHeader};
use tokio::runtime::Handle;

/// Resource managers.
const XLOG: u8 = 0;
const STORAGE: u8 = 2;
const DATABASE: u8 = 4;
/// The managers whose full-page images are exactly the page after replay: XLOG, both of the heap,
/// and B-tree. GiST and hash change a page after they have restored its image.
const EXACT_IMAGES: [u8; 4] = [XLOG, 9, 10, 11];
const SWITCH: u8 = 0x40;
const CREATE: u8 = 0x10;
const TRUNCATE: u8 = 0x20;

/// A page of a main fork or an initialization fork, as the WAL names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageAddress {
    /// The OID of the tablespace.
    pub tablespace: u32,
    /// The OID of the database, or 0 for a shared catalog.
    pub database: u32,
    /// The number in the name of the relation's files.
    pub relation: u32,
    /// False for an initialization fork, which is written only when it is created.
    pub is_main_fork: bool,
    /// The block number in the fork.
    pub block: u32,
}

/// The version of a page at a position that advances through the WAL.
#[derive(Clone, Debug)]
pub struct PageTrace {
    address: PageAddress,
    major: u32,
    wal_page_bytes: u64,
    segment_bytes: u64,
    /// The page after all records before `position`, if it is known.
    page: Option<Vec<u8>>,
    is_from_wal: bool,
    /// The end of the last record that was read.
    position: Lsn,
}

/// One pass over the WAL.
#[derive(Default)]
struct Pass {
    reader: Reader,
    /// The start of the last record.
    previous: Option<Lsn>,
    is_broken: bool,
}

impl PageTrace {
    /// Begins at the redo position of a checkpoint, with a copy that was read after the checkpoint.
    /// A copy that has a later change is ignored, because the WAL has an image of such a page.
    pub fn new(
        address: PageAddress,
        control: &ControlData,
        major: u32,
        redo: Lsn,
        page: Option<Vec<u8>>,
    ) -> Self {
        Self {
            address,
            major,
            wal_page_bytes: control.wal_block_bytes,
            segment_bytes: control.wal_segment_bytes,
            page: page.filter(|page| page_lsn(page) <= redo),
            is_from_wal: false,
            position: redo,
        }
    }

    /// The page at [`Self::position`]. `None` after a change that did not log the whole page.
    pub fn page(&self) -> Option<&[u8]> {
        self.page.as_deref()
    }

    /// Whether the page is an image from the WAL, and not the first copy.
    pub fn is_from_wal(&self) -> bool {
        self.is_from_wal
    }

    /// The position up to which the WAL has been read.
    pub fn position(&self) -> Lsn {
        self.position
    }

    /// Reads the WAL up to `end`. `segment` returns the segment with a number, or as much of it as
    /// exists. False if some WAL is missing or damaged; the page is then unknown. It blocks.
    pub fn advance(&mut self, end: Lsn, mut segment: impl FnMut(u64) -> Option<Vec<u8>>) -> bool {
        let (mut pass, from) = (Pass::default(), self.position.0);
        for number in from / self.segment_bytes..end.0.div_ceil(self.segment_bytes) {
            let Some(content) = segment(number).filter(|_| !pass.is_broken) else { break };
            let start = number * self.segment_bytes;
            let content = &content[..content.len().min((end.0 - start) as usize)];
            let addresses = (start..).step_by(self.wal_page_bytes as usize);
            for (page, address) in content.chunks(self.wal_page_bytes as usize).zip(addresses) {
                if address + self.wal_page_bytes <= from {
                    continue;
                }
                let Pass { reader, previous, is_broken } = &mut pass;
                let _ = reader.page(address, page, &mut |at, bytes| {
                    if at.0 >= from && !*is_broken {
                        *is_broken = self.apply(at, bytes, previous.replace(at)).is_none();
                    }
                });
            }
        }
        let next = Lsn(self.position.0 + self.header_bytes(self.position.0));
        // A primary can flush the first pages of a record without the rest.
        let ends_in_record = end.0.is_multiple_of(self.wal_page_bytes)
            && pass.reader.incomplete().is_some_and(|(start, length)| {
                start == next && self.after(start.0, length) > end.0
            });
        let is_complete = !pass.is_broken && (next >= end || ends_in_record);
        if !is_complete {
            self.page = None;
        }
        is_complete
    }

    /// The size of the header at a position, which is 0 within a page.
    fn header_bytes(&self, at: u64) -> u64 {
        match at % self.wal_page_bytes {
            0 => WalPageHeader::bytes_at(at, self.segment_bytes),
            _ => 0,
        }
    }

    /// The position after a record of `length` bytes.
    fn after(&self, mut at: u64, length: usize) -> u64 {
        let mut rest = (length as u64).next_multiple_of(8);
        while rest > 0 {
            at += self.header_bytes(at);
            let step = rest.min(self.wal_page_bytes - at % self.wal_page_bytes);
            (at, rest) = (at + step, rest - step);
        }
        at
    }

    /// `None` if the record is damaged, or does not follow the previous one.
    fn apply(&mut self, at: Lsn, bytes: &[u8], previous: Option<Lsn>) -> Option<()> {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(bytes.get(24..)?), &bytes[..20]);
        u32_at(bytes, 20).filter(|stated| *stated == checksum)?;
        let record = Record::decode(bytes, self.major)?;
        previous
            .map_or(record.previous < self.position, |it| it == record.previous)
            .then_some(())?;
        let (kind, mut end) = (record.info & 0xF0, self.after(at.0, bytes.len()));
        if (record.manager, kind) == (XLOG, SWITCH) {
            end = end.next_multiple_of(self.segment_bytes);
        }
        self.position = Lsn(end);

        let PageAddress { tablespace, database, relation, is_main_fork, block } = self.address;
        let field = |at: usize| u32_at(record.data, at);
        let names_relation = |at: usize| {
            [field(at), field(at + 4), field(at + 8)] == [tablespace, database, relation].map(Some)
        };
        let is_replaced = match (record.manager, kind) {
            // The last field is the fork, and the main fork is 0. Maps are created later.
            (STORAGE, CREATE) => names_relation(0) && (field(12)? == 0 || !is_main_fork),
            (STORAGE, TRUNCATE) => names_relation(4) && field(0)? <= block,
            (DATABASE, _) => field(0)? == database,
            _ => false,
        };
        if is_replaced {
            self.page = None;
        }
        for changed in record.blocks.iter().filter(|_| is_main_fork) {
            let file = (changed.tablespace, changed.file.database, changed.file.number);
            if file == (tablespace, database, relation) && changed.number == block {
                let image = changed.image.filter(|_| EXACT_IMAGES.contains(&record.manager));
                self.page = image.and_then(|image| image.page()).map(|it| stamped(it, end, block));
                self.is_from_wal = true;
            }
        }
        Some(())
    }
}

/// An image with the LSN of its record and a checksum, as the server writes it after replay.
fn stamped(mut page: Vec<u8>, lsn: u64, block: u32) -> Vec<u8> {
    if page[14..16] != [0, 0] {
        page[..4].copy_from_slice(&((lsn >> 32) as u32).to_le_bytes());
        page[4..8].copy_from_slice(&(lsn as u32).to_le_bytes());
    }
    set_page_checksum(&mut page, block);
    page
}

/// The `length` bytes at `offset` of a file in a backup. `None` if the file was shorter, or did not
/// exist. It blocks, and needs a runtime.
pub fn page_in_backup(
    repository: &Repository,
    backup: &Backup,
    path: &str,
    offset: u64,
    length: usize,
) -> Result<Option<Vec<u8>>> {
    let block_bytes = u64::from(backup.block_bytes);
    for number in 0..backup.sorted_segments + backup.late_segments {
        let segment = Handle::current().block_on(repository.segment(&backup.id, number))?;
        for entry in segment.entries.iter().filter(|entry| entry.path == path) {
            let EntryContent::File { part, bytes, blocks, .. } = &entry.what else { continue };
            let within = offset.checked_sub(part.offset).filter(|at| at + length as u64 <= *bytes);
            let Some(within) = within else { continue };
            let (index, at) = ((within / block_bytes) as usize, (within % block_bytes) as usize);
            if blocks.get(index).is_none_or(|block| *block == Block::Zero) {
                return Ok(Some(vec![0; length]));
            }
            let mut fetcher = Fetcher::new(repository.clone(), Handle::current());
            let page = fetcher.block(blocks, index)?.get(at..at + length).map(<[u8]>::to_vec);
            return Ok(page);
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 1 << 20;
    const REDO: u64 = SEGMENT + 40;
    const ADDRESS: PageAddress =
        PageAddress { tablespace: 1663, database: 5, relation: 99, is_main_fork: true, block: 7 };

    fn words(values: &[u32]) -> Vec<u8> {
        values.iter().flat_map(|value| value.to_le_bytes()).collect()
    }

    /// A record's manager, kind and body.
    type Planned = (u8, u8, Vec<u8>);

    fn change(tablespace: u32, block: u32) -> Planned {
        (10, 0, [vec![0; 4], words(&[tablespace, 5, 99, block])].concat())
    }

    /// An image of an empty page, of which only the header is stored.
    fn image(manager: u8) -> Planned {
        let header = words(&[0, 0, 0, 24 | 8192 << 16, 8192, 0]);
        let reference = vec![0, 0x10, 0, 0, 24, 0, 24, 0, 0x03];
        (manager, 0, [reference, words(&[1663, 5, 99, 7]), header].concat())
    }

    fn data(manager: u8, kind: u8, values: &[u32]) -> Planned {
        (manager, kind, [vec![255, 4 * values.len() as u8], words(values)].concat())
    }

    fn wal(records: &[Planned]) -> Vec<u8> {
        let mut wal = [words(&[2 << 16, 1, SEGMENT as u32]), vec![0; 28]].concat();
        let mut previous = 8;
        for (manager, kind, body) in records {
            let mut header = words(&[24 + body.len() as u32, 0, previous, 0]);
            header.extend([*kind, *manager, 0, 0]);
            let checksum = crc32c::crc32c_append(crc32c::crc32c(body), &header);
            previous = SEGMENT as u32 + wal.len() as u32;
            wal.extend([header, words(&[checksum]), body.clone()].concat());
            wal.resize(wal.len().next_multiple_of(8), 0);
        }
        wal
    }

    fn trace() -> PageTrace {
        PageTrace {
            address: ADDRESS,
            major: 15,
            wal_page_bytes: 8192,
            segment_bytes: SEGMENT,
            page: Some(vec![0; 8192]),
            is_from_wal: false,
            position: Lsn(REDO),
        }
    }

    #[test]
    fn page_is_known_unless_its_last_change_has_no_exact_image() {
        let cases = [
            (vec![], true),
            (vec![change(1663, 8), change(16_400, 7)], true),
            (vec![change(1663, 7)], false),
            (vec![change(1663, 7), image(10)], true),
            (vec![image(10), change(1663, 7)], false),
            (vec![image(14)], false),
            (vec![data(STORAGE, TRUNCATE, &[8, 1663, 5, 99, 7])], true),
            (vec![data(STORAGE, TRUNCATE, &[7, 1663, 5, 99, 7])], false),
            (vec![data(STORAGE, CREATE, &[1663, 5, 99, 0])], false),
            (vec![data(DATABASE, 0, &[5, 1663, 1, 1663])], false),
            (vec![data(DATABASE, 0, &[6, 1663, 5, 1663])], true),
        ];
        for (records, is_known) in cases {
            let (wal, mut trace) = (wal(&records), trace());
            let end = Lsn(SEGMENT + wal.len() as u64);
            assert!(trace.advance(end, |_| Some(wal.clone())), "{records:?}");
            assert_eq!((trace.page().is_some(), trace.position()), (is_known, end), "{records:?}");
            if let Some(page) = trace.page().filter(|_| trace.is_from_wal()) {
                assert!(crate::is_intact_page(page, 7, true) && page_lsn(page) == end);
            }
        }
    }

    #[test]
    fn missing_or_damaged_wal_proves_nothing() {
        let intact = wal(&[change(1663, 8), change(1663, 9)]);
        let end = Lsn(SEGMENT + intact.len() as u64);
        let mut damaged = intact.clone();
        damaged[70] ^= 1;
        for content in [None, Some(intact[..88].to_vec()), Some(damaged)] {
            let mut trace = trace();
            assert!(!trace.advance(end, |_| content.clone()));
            assert_eq!(trace.page(), None);
        }
    }
}
