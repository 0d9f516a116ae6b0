//! The row versions of a catalog file, kept up to date with the WAL. Pure.

use super::wal::{Block, Fields, PAGE_BYTES, Record, u16_at, u32_at};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const INSERT: u8 = 0x00;
pub(super) const DELETE: u8 = 0x10;
pub(super) const UPDATE: u8 = 0x20;
pub(super) const HOT_UPDATE: u8 = 0x40;
pub(super) const IN_PLACE: u8 = 0x70;
/// The bits of a heap record's `info` that hold the operation.
pub(super) const OPERATION: u8 = 0x70;
const INIT_PAGE: u8 = 0x80;
/// A transaction ID that always counts as committed.
const FROZEN: u32 = 2;
/// The size of a row's header before its null bitmap.
const ROW_HEADER: usize = 23;
/// The offset of `relfilenode` in a row of `pg_class`.
pub(super) const FILE_AT: usize = 88;

/// A row version.
#[derive(Clone, Debug)]
pub(super) struct Version {
    /// The transaction that created it.
    pub xmin: u32,
    /// The transaction that deleted or replaced it.
    pub xmax: Option<u32>,
    /// The columns.
    pub data: Box<[u8]>,
}

impl Version {
    /// The first column.
    pub fn oid(&self) -> u32 {
        u32_at(&self.data, 0).unwrap_or_default()
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        let file = u32_at(&self.data, FILE_AT).map(Key::File);
        [Key::Oid(self.oid())].into_iter().chain(self.xmax.map(Key::Deleter)).chain(file)
    }
}

/// A value by which versions are found without a scan.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// The first column.
    Oid(u32),
    /// The file number, in `pg_class`.
    File(u32),
    /// The transaction that deleted or replaced it.
    Deleter(u32),
}

/// The page and the line number of a row version.
pub(super) type Position = (u32, u16);

/// Selects the rows that are worth keeping, by their columns. All versions of a row get the same answer.
pub(super) type Filter<'a> = &'a dyn Fn(&[u8]) -> bool;

#[derive(Clone, Default)]
pub(super) struct Heap {
    versions: BTreeMap<Position, Version>,
    index: BTreeSet<(Key, Position)>,
}

impl Heap {
    pub fn get(&self, position: Position) -> Option<&Version> {
        self.versions.get(&position)
    }

    pub fn all(&self) -> impl Iterator<Item = &Version> {
        self.versions.values()
    }

    /// The versions that have this key.
    pub fn find(&self, key: Key) -> impl Iterator<Item = &Version> {
        let found = self.index.range((key, (0, 0))..=(key, (u32::MAX, u16::MAX)));
        found.filter_map(|(_, position)| self.get(*position))
    }

    fn insert(&mut self, position: Position, version: Version) {
        self.remove(position);
        self.index.extend(version.keys().map(|key| (key, position)));
        self.versions.insert(position, version);
    }

    pub fn remove(&mut self, position: Position) -> Option<Version> {
        let version = self.versions.remove(&position)?;
        for key in version.keys() {
            self.index.remove(&(key, position));
        }
        Some(version)
    }

    /// Sets the deleter of a version, and returns the version.
    fn delete(&mut self, position: Position, xid: u32) -> Option<&Version> {
        let version = self.remove(position)?;
        self.insert(position, Version { xmax: Some(xid), ..version });
        self.get(position)
    }

    /// Replaces the versions of a page.
    pub fn load(&mut self, number: u32, page: &[u8], keep: Filter<'_>) {
        self.clear(number);
        let lower = usize::from(u16_at(page, 12).unwrap_or(0)).min(PAGE_BYTES);
        for (line, at) in (1..).zip((24..lower).step_by(4)) {
            if let Some(version) = version_at(page, at).filter(|version| keep(&version.data)) {
                self.insert((number, line), version);
            }
        }
    }

    fn clear(&mut self, number: u32) {
        while let Some((&at, _)) = self.versions.range((number, 0)..=(number, u16::MAX)).next() {
            self.remove(at);
        }
    }

    /// Applies a heap record, after its page images were loaded. Returns the position of the
    /// version that it created or changed.
    pub fn apply(&mut self, record: &Record<'_>, keep: Filter<'_>) -> Option<Position> {
        let block = record.block(0)?;
        let line = |at| u16_at(record.data, at);
        let (position, data) = match record.info & OPERATION {
            INSERT => ((block.number, line(0)?), columns(Fields(block.data)).map(Vec::from)),
            UPDATE | HOT_UPDATE => {
                let old = (record.block(1).unwrap_or(block).number, line(4)?);
                let old = self.delete(old, record.xid);
                let data = old.and_then(|old| updated(block, *record.data.get(7)?, &old.data));
                ((block.number, line(12)?), data)
            }
            DELETE => {
                let position = (block.number, line(4)?);
                self.delete(position, record.xid)?;
                return Some(position);
            }
            IN_PLACE => {
                let position = (block.number, line(0)?);
                if block.image.is_none() {
                    let old = self.remove(position)?;
                    self.insert(position, Version { data: block.data.into(), ..old });
                }
                return Some(position);
            }
            _ => return None,
        };
        if block.image.is_none() {
            if record.info & INIT_PAGE != 0 {
                self.clear(block.number);
            }
            match data.filter(|data| keep(data)) {
                Some(data) => {
                    let version = Version { xmin: record.xid, xmax: None, data: data.into() };
                    self.insert(position, version);
                }
                None => drop(self.remove(position)),
            }
        }
        Some(position)
    }
}

/// The version that the line pointer at an offset refers to.
fn version_at(page: &[u8], at: usize) -> Option<Version> {
    let pointer = u32_at(page, at).filter(|pointer| pointer >> 15 & 3 == 1)? as usize;
    let row = page.get(pointer & 0x7FFF..)?.get(..pointer >> 17)?;
    let (xmax, flags) = (u32_at(row, 4)?, u16_at(row, 20)?);
    let xmin = match flags & 0x0300 {
        0x0200 => return None,
        0x0300 => FROZEN,
        _ => u32_at(row, 0)?,
    };
    let xmax = match flags {
        // The deleter aborted, or only locked the row.
        _ if xmax == 0 || flags & 0x0880 != 0 => None,
        // The updater is a member of a multixact, which is not resolved.
        _ if flags & 0x1000 != 0 => Some(FROZEN),
        _ => Some(xmax),
    };
    Some(Version { xmin, xmax, data: row.get(usize::from(*row.get(22)?)..)?.into() })
}

/// The columns of a row in a record.
fn columns(mut fields: Fields<'_>) -> Option<&[u8]> {
    let header_bytes = usize::from(*fields.take(5)?.last()?);
    fields.0.get(header_bytes.checked_sub(ROW_HEADER)?..)
}

/// The columns after an update, whose record omits an unchanged prefix and suffix.
fn updated(block: &Block<'_>, flags: u8, old: &[u8]) -> Option<Vec<u8>> {
    let mut fields = Fields(block.data);
    let mut length =
        |flag: u8| if flags & flag != 0 { fields.u16().map(usize::from) } else { Some(0) };
    let (prefix, suffix) = (length(0x20)?, length(0x40)?);
    Some([old.get(..prefix)?, columns(fields)?, &old[old.len().checked_sub(suffix)?..]].concat())
}
