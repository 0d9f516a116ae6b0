//! The parts of a large file. Each is an entry of the file list, so that no block list grows with a
//! file's size, and several threads can copy one file.

use super::{Entry, EntryContent};
use crate::BLOCK_BYTES;

/// The size of a part. A file up to this size has only one.
pub const PART_BYTES: u64 = 1 << 30;
const PART_BLOCKS: usize = (PART_BYTES / BLOCK_BYTES as u64) as usize;

/// The range of a file that an entry describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Where it begins, a multiple of [`PART_BYTES`].
    pub offset: u64,
    /// Whether the file ends with it.
    pub is_last: bool,
}

impl Part {
    /// The only part of a file.
    pub const WHOLE: Self = Self { offset: 0, is_last: true };

    /// The part at `offset` of a file of `file_bytes`, and its size.
    pub(crate) fn at(offset: u64, file_bytes: u64) -> (Self, u64) {
        let rest = file_bytes.saturating_sub(offset);
        (Self { offset, is_last: rest <= PART_BYTES }, rest.min(PART_BYTES))
    }
}

impl Entry {
    /// The entry's position in the file list.
    pub(crate) fn position(&self) -> (&str, u64) {
        match &self.what {
            EntryContent::File { part, .. } => (&self.path, part.offset),
            EntryContent::Dir | EntryContent::Link(_) => (&self.path, 0),
        }
    }

    /// Whether it has all of a large file, as the entries of older releases do.
    pub(crate) fn is_large(&self) -> bool {
        matches!(self.what, EntryContent::File { bytes, .. } if bytes > PART_BYTES)
    }

    /// Splits an entry that has all of a large file.
    pub(crate) fn into_parts(self) -> Vec<Entry> {
        let (EntryContent::File { bytes, stamp, blocks, .. }, true) = (&self.what, self.is_large())
        else {
            return vec![self];
        };
        let part = |(number, blocks): (u64, &[super::Block])| {
            let (part, bytes) = Part::at(number * PART_BYTES, *bytes);
            let what = EntryContent::File { bytes, stamp: *stamp, blocks: blocks.to_vec(), part };
            Entry { path: self.path.clone(), mode: self.mode, what }
        };
        (0..).zip(blocks.chunks(PART_BLOCKS)).map(part).collect()
    }
}
