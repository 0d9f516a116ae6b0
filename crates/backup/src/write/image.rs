//! Writes the blocks, pages and segments of an image. All methods block.

use super::{Shared, Writing, packer::Packer};
use crate::{Block, PackRef, Result, manifest::SegmentBuilder};
use std::sync::Arc;

/// The memory for the open packs of all threads.
const OPEN_PACKS_BYTES: usize = 64 << 20;

/// Stores the blocks of one thread.
pub struct BlockWriter {
    shared: Arc<Shared>,
    packer: Packer,
}

impl Writing {
    /// A writer for one of the backup's threads.
    pub fn block_writer(&self) -> BlockWriter {
        let limit = OPEN_PACKS_BYTES / self.shared.options.threads.max(1);
        let packer = Packer::new(self.shared.clone()).limit(limit);
        BlockWriter { shared: self.shared.clone(), packer }
    }

    /// Stores the segment `number` of an image. `packs` are those that the pages refer to.
    pub fn put_pages(
        &self,
        number: u32,
        pages: Vec<Block>,
        packs: impl IntoIterator<Item = PackRef>,
    ) -> Result<()> {
        let mut segment = SegmentBuilder::of_blocks(pages);
        for pack in packs {
            segment.add_pack(pack);
        }
        self.shared.close_segment(&segment, number)
    }

    /// Ends a failed backup. It waits for the uploads in flight, which would otherwise store their
    /// objects after the attempt was discarded.
    pub async fn abort(self) {
        self.shared.uploads.drain().await;
    }
}

impl BlockWriter {
    /// Stores a block, unless it is zero or equal to the parent's block at the same offset.
    pub fn block(&mut self, content: &[u8], parent: Option<&Block>) -> Result<Block> {
        self.packer.store(content, (parent, true), None)
    }

    /// The same for a page of the block list.
    pub fn page(&mut self, blocks: Vec<Block>, parent: Option<&Block>) -> Result<Block> {
        if blocks.iter().all(|block| *block == Block::Zero) {
            return Ok(Block::Zero);
        }
        // Equal blocks give equal bytes. A page is not counted as data of the image.
        let content = SegmentBuilder::of_blocks(blocks).to_plain();
        let id = self.shared.repository.block_id(&content);
        match parent {
            Some(known @ Block::Stored { id: of, .. }) if *of == id => Ok(known.clone()),
            _ => {
                let (pack, offset, bytes) = self.packer.push(&content)?;
                Ok(Block::Stored { id, pack, offset, bytes })
            }
        }
    }

    /// Counts bytes of the image as done, and applies the rate limit to those that were read. Fails
    /// if the backup was cancelled.
    pub fn advance(&self, read: u64, unread: u64) -> Result<()> {
        self.shared.count(|stats| {
            stats.bytes += read + unread;
            stats.read_bytes += read;
            stats.unread_bytes += unread;
        });
        self.shared.progress.advance(read + unread);
        self.shared.throttle(read);
        self.shared.progress.check()
    }

    /// Starts the upload of the last pack.
    pub fn finish(mut self) -> Result<()> {
        self.packer.close()
    }
}
