//! Large files, of which the backup's file list has one entry for each part.

use crate::{Result, source::Source};
use sempre_backup::{Block, EntryContent, PART_BYTES, Part};
use std::{collections::HashMap, ops::Range};

/// The segment and the entry of each part, by path and offset.
pub(crate) type PartIndex = HashMap<(String, u64), (u32, usize)>;

impl Source {
    /// Reads the whole file list once, because the parts of a file can be in any segment.
    pub(crate) fn index_parts(&self) -> Result<PartIndex> {
        let mut index = PartIndex::new();
        for number in 0..self.backup.sorted_segments + self.backup.late_segments {
            for (at, entry) in self.segment(number)?.entries.iter().enumerate() {
                if let EntryContent::File { part, .. } = &entry.what
                    && *part != Part::WHOLE
                {
                    index.insert((entry.path.clone(), part.offset), (number, at));
                }
            }
        }
        Ok(index)
    }

    /// These blocks of a file that has parts.
    pub(crate) fn blocks_in_parts(&self, path: &str, wanted: Range<u32>) -> Result<Vec<Block>> {
        let (index, mut found) = (self.part_index()?, Vec::with_capacity(wanted.len()));
        let part_blocks = (PART_BYTES / self.block_bytes()) as usize;
        while found.len() < wanted.len() {
            let next = wanted.start as usize + found.len();
            let (offset, first) = ((next / part_blocks) as u64 * PART_BYTES, next % part_blocks);
            let missing = || sempre_backup::Error::Damaged {
                key: path.to_owned(),
                why: format!("the file list lacks its part at byte {offset}"),
            };
            let (segment, at) = *index.get(&(path.to_owned(), offset)).ok_or_else(missing)?;
            let segment = self.segment(segment)?;
            let EntryContent::File { blocks, .. } = &segment.entries[at].what else {
                return Err(missing().into());
            };
            let count = (wanted.len() - found.len()).min(part_blocks - first);
            // A part that is all zeros has no blocks.
            found.extend(
                (first..first + count).map(|n| blocks.get(n).cloned().unwrap_or(Block::Zero)),
            );
        }
        Ok(found)
    }
}

/// The runs of zeros among the `count` blocks of a part, whose first block has the number `first`.
pub(crate) fn zero_runs(blocks: &[Block], first: u32, count: u32) -> Vec<Range<u32>> {
    let (mut runs, mut next) = (Vec::new(), first);
    for run in blocks.chunk_by(|a, b| (*a == Block::Zero) == (*b == Block::Zero)) {
        let end = next + run.len() as u32;
        runs.extend((run[0] == Block::Zero).then_some(next..end));
        next = end;
    }
    runs.extend((next < first + count).then_some(next..first + count));
    runs
}
