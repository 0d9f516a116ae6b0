//! Copies an image into a backup. Threads take one page at a time, and only the pages of one segment
//! are in memory.

use crate::{
    Error, Extent, ExtentState, ImageSource, Result,
    catalog::{
        BLOCK_BYTES, BlockList, PAGE_BYTES, Page, SEGMENT_PAGES, block_count, block_range,
        page_range,
    },
};
use sempre_backup::{Block, BlockWriter, Writing, share};
use std::{collections::BTreeSet, ops::Range};

/// The number of blocks in one read: 1 MiB, which stays in the processor's cache until it is stored.
const READ_BLOCKS: usize = 16;

/// The result of copying an image.
#[derive(Default)]
pub(crate) struct Copied {
    pub(crate) segments: u32,
    /// The size of the blocks that are not zero.
    pub(crate) data_bytes: u64,
    /// Whether a block was taken from the parent without being read.
    pub(crate) has_used_bitmap: bool,
    /// The first damage in the parent's block list. Such pages are read and stored again.
    pub(crate) parent_damage: Option<String>,
}

/// The state of one thread.
struct Copier {
    writer: BlockWriter,
    buffer: Vec<u8>,
    /// The finished pages of the current segment: number, location in the parent, and blocks.
    pages: Vec<(u64, Option<Block>, Vec<Block>)>,
    data_bytes: u64,
    has_used_bitmap: bool,
}

/// Copies the image. `Clean` extents are taken from `parent` only if `trusts_bitmap`. It blocks.
pub(crate) fn copy(
    writing: &Writing,
    source: &dyn ImageSource,
    mut parent: Option<BlockList>,
    trusts_bitmap: bool,
    threads: usize,
) -> Result<Copied> {
    let copier = |_| Copier {
        writer: writing.block_writer(),
        buffer: vec![0; READ_BLOCKS * BLOCK_BYTES],
        pages: Vec::new(),
        data_bytes: 0,
        has_used_bitmap: false,
    };
    let mut copiers: Vec<Copier> = (0..threads).map(copier).collect();
    // Pages get packs of their own, in order, so that few requests read a block list.
    let mut page_writer = writing.block_writer();
    let (mut copied, pages) = (Copied::default(), source.bytes().div_ceil(PAGE_BYTES));
    for first in (0..pages).step_by(SEGMENT_PAGES as usize) {
        let jobs = (first..pages.min(first + SEGMENT_PAGES)).map(|number| {
            match parent.as_mut().map_or(Ok(None), |parent| parent.page(number)) {
                Err(error) if error.is_damage() => {
                    copied.parent_damage.get_or_insert(error.to_string());
                    Ok((number, None))
                }
                page => Ok::<_, Error>((number, page?)),
            }
        });
        share(&mut copiers, jobs, |copier, (number, parent)| {
            copier.page(source, number, parent, trusts_bitmap)
        })?;
        let mut done: Vec<_> = copiers.iter_mut().flat_map(|c| c.pages.drain(..)).collect();
        done.sort_unstable_by_key(|(number, ..)| *number);
        let (mut locations, mut packs) = (Vec::new(), BTreeSet::new());
        for (_, in_parent, blocks) in done {
            for block in &blocks {
                if let Block::Stored { pack, .. } = block {
                    packs.insert(pack.clone());
                }
            }
            locations.push(page_writer.page(blocks, in_parent.as_ref())?);
        }
        writing.put_pages(copied.segments, locations, packs)?;
        copied.segments += 1;
    }
    // This also thaws the file system, so it comes before the last uploads.
    source.expect_unchanged()?;
    for copier in copiers {
        copied.data_bytes += copier.data_bytes;
        copied.has_used_bitmap |= copier.has_used_bitmap;
        copier.writer.finish()?;
    }
    page_writer.finish()?;
    Ok(copied)
}

impl Copier {
    fn page(
        &mut self,
        source: &dyn ImageSource,
        number: u64,
        parent: Option<Page>,
        trusts_bitmap: bool,
    ) -> Result<()> {
        let range = page_range(number, source.bytes());
        let (location, before) = parent.map(|page| (page.location, page.blocks)).unzip();
        let has_clean = trusts_bitmap && before.is_some();
        let before = before.unwrap_or_default();
        let states = block_states(&extents(source, &range)?, block_count(&range), has_clean);
        self.has_used_bitmap |= states.contains(&ExtentState::Clean);
        let mut blocks = Vec::with_capacity(states.len());
        for run in states.chunk_by(PartialEq::eq).flat_map(|run| run.chunks(READ_BLOCKS)) {
            let indexes = blocks.len()..blocks.len() + run.len();
            let start = block_range(&range, indexes.start).start;
            let bytes = block_range(&range, indexes.end - 1).end - start;
            match run[0] {
                ExtentState::Zero => blocks.resize(indexes.end, Block::Zero),
                ExtentState::Clean => blocks.extend_from_slice(&before[indexes]),
                ExtentState::Data => {
                    let buffer = &mut self.buffer[..bytes as usize];
                    source.read_at(start, buffer)?;
                    for (content, index) in buffer.chunks(BLOCK_BYTES).zip(indexes) {
                        blocks.push(self.writer.block(content, before.get(index))?);
                    }
                }
            }
            let read = if run[0] == ExtentState::Data { bytes } else { 0 };
            self.writer.advance(read, bytes - read)?;
        }
        let stored = (0..blocks.len()).filter(|index| blocks[*index] != Block::Zero);
        let stored = stored.map(|index| block_range(&range, index));
        self.data_bytes += stored.map(|block| block.end - block.start).sum::<u64>();
        self.pages.push((number, location, blocks));
        Ok(())
    }
}

/// The extents that cover exactly `range`.
fn extents(source: &dyn ImageSource, range: &Range<u64>) -> Result<Vec<Extent>> {
    let (mut all, mut at) = (Vec::new(), range.start);
    while at < range.end {
        let more = source.extents(at, range.end - at)?;
        let bytes: u64 = more.iter().map(|extent| extent.bytes).sum();
        if bytes == 0 || bytes > range.end - at {
            return Err(Error::Refused(format!("the image reported invalid extents at {at}")));
        }
        all.extend(more);
        at += bytes;
    }
    Ok(all)
}

/// The state of each block. A block whose extents differ must be read.
fn block_states(extents: &[Extent], blocks: usize, has_clean: bool) -> Vec<ExtentState> {
    let (mut states, mut at) = (vec![None; blocks], 0);
    for extent in extents.iter().filter(|extent| extent.bytes > 0) {
        let state = match extent.state {
            ExtentState::Clean if !has_clean => ExtentState::Data,
            state => state,
        };
        let end = at + extent.bytes as usize;
        for known in &mut states[at / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)] {
            let agrees = known.is_none_or(|known| known == state);
            *known = Some(if agrees { state } else { ExtentState::Data });
        }
        at = end;
    }
    states.into_iter().map(|state| state.unwrap_or(ExtentState::Data)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ExtentState::{Clean, Data, Zero};

    #[test]
    fn block_is_skipped_only_if_all_its_extents_agree() {
        let block = BLOCK_BYTES as u64;
        let extents =
            [(block + 512, Zero), (2 * block - 513, Clean), (1, Data), (9, Clean), (block, Clean)];
        let extents = extents.map(|(bytes, state)| Extent { bytes, state });
        assert_eq!(block_states(&extents, 5, true), [Zero, Data, Data, Clean, Clean]);
        assert_eq!(block_states(&extents, 5, false), [Zero, Data, Data, Data, Data]);
    }
}
