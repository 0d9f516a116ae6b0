//! Hooks through which a database engine applies its knowledge of file contents during a backup.

use std::{fs::File, io};

/// An engine's rules for the files of one backup.
pub trait FileRules: Send + Sync {
    /// Returns the inspector for a file of `bytes`, of which the parent backup has `parent_bytes`.
    fn inspector(&self, path: &str, bytes: u64, parent_bytes: u64) -> Box<dyn FileInspector + '_>;

    /// Whether a large file may be stored in parts. Such a file gets no inspector.
    fn may_split(&self, _path: &str) -> bool {
        true
    }
}

/// An engine's rules for one file while it is copied.
pub trait FileInspector {
    /// The length of the block at this index, if the block is known to equal the parent's. Such a
    /// block is not read.
    fn unchanged_block(&self, index: usize) -> Option<u64>;

    /// Inspects a block that was read at `offset`.
    fn inspect(&mut self, offset: u64, block: &[u8]);

    /// Ends the inspection after the last block. Returns the number of verified pages.
    fn finish(self: Box<Self>, file: &File) -> io::Result<u64>;
}
