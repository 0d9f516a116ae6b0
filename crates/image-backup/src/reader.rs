//! Reads a backup of an image at any offset.

use crate::{
    Error, ImageBackup, Result,
    catalog::{BLOCK_BYTES, BlockList, PAGE_BYTES, block_range, page_range},
};
use sempre_backup::{Block, Fetcher};
use sempre_fs_util::locked;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};
use tokio::runtime::Handle;

/// The number of cached pages of the block list, at most 18 KiB each.
const PAGES_MAX: usize = 256;
/// The number of cached blocks: 32 MiB.
const BLOCKS_MAX: usize = 512;
/// The number of blocks that one request to the store fetches at most: 1 MiB.
const READ_AHEAD_BLOCKS: usize = 16;

/// A verified view of a backup that several threads can read.
pub struct ImageReader {
    backup: ImageBackup,
    runtime: Handle,
    list: Mutex<BlockList>,
    pages: Cache<[Block]>,
    blocks: Cache<[u8]>,
    /// The fetchers that no thread uses. Each holds the blocks that it has read ahead.
    fetchers: Mutex<Vec<Fetcher>>,
}

impl ImageReader {
    /// The threads that read must not be those that drive `runtime`.
    pub fn new(backup: ImageBackup, runtime: Handle) -> Self {
        let list = Mutex::new(backup.block_list(runtime.clone()));
        let (pages, blocks) = (Cache::new(PAGES_MAX), Cache::new(BLOCKS_MAX));
        Self { backup, runtime, list, pages, blocks, fetchers: Mutex::default() }
    }

    /// The size of the image.
    pub fn bytes(&self) -> u64 {
        self.backup.bytes()
    }

    /// Fills `buffer` from `offset`. It blocks, and fails if a block is damaged.
    pub fn read_at(&self, mut offset: u64, mut buffer: &mut [u8]) -> Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.bytes() {
            return Err(Error::Refused(format!("the read at {offset} ends after the image")));
        }
        while !buffer.is_empty() {
            let within = (offset % BLOCK_BYTES as u64) as usize;
            let (part, rest) = buffer.split_at_mut(buffer.len().min(BLOCK_BYTES - within));
            match self.block(offset)? {
                Some(block) => part.copy_from_slice(&block[within..within + part.len()]),
                None => part.fill(0),
            }
            offset += part.len() as u64;
            buffer = rest;
        }
        Ok(())
    }

    /// The block that contains `offset`, or None if it is zero.
    fn block(&self, offset: u64) -> Result<Option<Arc<[u8]>>> {
        let (page, index) = (offset / PAGE_BYTES, (offset % PAGE_BYTES) as usize / BLOCK_BYTES);
        let blocks = self.pages.get(page, || {
            let found = locked(&self.list).page(page)?;
            Ok(found.ok_or_else(|| self.backup.wrong_length())?.blocks.into())
        })?;
        if blocks[index] == Block::Zero {
            return Ok(None);
        }
        let range = block_range(&page_range(page, self.bytes()), index);
        let fetch = || {
            let new = || Fetcher::new(self.backup.repository.clone(), self.runtime.clone());
            let mut fetcher = locked(&self.fetchers).pop().unwrap_or_else(new);
            let ahead = &blocks[index..blocks.len().min(index + READ_AHEAD_BLOCKS)];
            let content: Arc<[u8]> = fetcher.block(ahead, 0)?.into();
            locked(&self.fetchers).push(fetcher);
            match content.len() as u64 == range.end - range.start {
                true => Ok(content),
                false => Err(self.backup.wrong_length()),
            }
        };
        self.blocks.get(range.start, fetch).map(Some)
    }
}

/// The most recently used values, the newest first.
struct Cache<T: ?Sized> {
    entries: Mutex<VecDeque<(u64, Arc<T>)>>,
    limit: usize,
}

impl<T: ?Sized> Cache<T> {
    fn new(limit: usize) -> Self {
        Self { entries: Mutex::default(), limit }
    }

    /// The cached value, or else the result of `load`, which runs without the lock.
    fn get(&self, key: u64, load: impl FnOnce() -> Result<Arc<T>>) -> Result<Arc<T>> {
        let mut entries = locked(&self.entries);
        let at = entries.iter().position(|(known, _)| *known == key);
        let value = match at.and_then(|at| entries.remove(at)) {
            Some((_, value)) => value,
            None => {
                drop(entries);
                let value = load()?;
                entries = locked(&self.entries);
                value
            }
        };
        entries.truncate(self.limit - 1);
        entries.push_front((key, value.clone()));
        Ok(value)
    }
}
