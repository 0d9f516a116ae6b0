//! A partially restored file: blocks are fetched before they are accessed.

use crate::{Error, Result, shared::Shared, source::Priority, state::files::FileRecord};
use sempre_fs_util::locked;
use std::{
    collections::BTreeSet,
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    sync::{
        Arc, Condvar, Mutex, PoisonError, RwLock,
        atomic::{AtomicU32, Ordering},
    },
};

/// Blocks fetched together for a sequential reader.
const READ_AHEAD_BLOCKS: u32 = 8;

/// An open file of the backup. There is one instance per file, however often it is opened.
#[derive(Debug)]
pub(crate) struct PartialFile {
    pub(crate) number: u32,
    pub(crate) record: FileRecord,
    /// The local file.
    pub(crate) file: Arc<File>,
    /// Blocks that are being fetched.
    in_flight: Mutex<BTreeSet<u32>>,
    fetched: Condvar,
    /// Held exclusively during truncation, when no block may be written.
    shape: RwLock<()>,
    /// The block after the last one that a reader had to wait for.
    next_missed: AtomicU32,
}

impl PartialFile {
    pub(crate) fn new(number: u32, record: FileRecord, file: Arc<File>) -> Self {
        Self {
            number,
            record,
            file,
            in_flight: Mutex::default(),
            fetched: Condvar::new(),
            shape: RwLock::default(),
            next_missed: AtomicU32::new(u32::MAX),
        }
    }

    /// Completes a truncation that a crash interrupted. The file is then shorter than the state
    /// says.
    pub(crate) fn adopt(&self, shared: &Shared) -> Result<()> {
        let length = self.file.metadata().map_err(self.failed(shared, "stat"))?.len();
        if length >= self.record.bytes || self.is_local(shared) {
            return Ok(());
        }
        self.set_len(shared, length)
    }

    pub(crate) fn is_local(&self, shared: &Shared) -> bool {
        shared.state.bits.missing(&self.record) == 0
    }

    /// The blocks of the backup that overlap this byte range.
    fn blocks(&self, shared: &Shared, offset: u64, length: u64) -> Range<u32> {
        let block_bytes = shared.source.block_bytes();
        let clip = |block: u64| {
            u32::try_from(block).map_or(self.record.blocks, |b| b.min(self.record.blocks))
        };
        clip(offset / block_bytes)..clip(offset.saturating_add(length).div_ceil(block_bytes))
    }

    /// Reads or changes a byte range in place. A page is smaller than a block, so even a write must
    /// fetch the rest of the block first.
    pub(crate) fn access<T>(
        &self,
        shared: &Shared,
        doing: &'static str,
        (offset, length): (u64, u64),
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T> {
        let _shape = self.shape.read().unwrap_or_else(PoisonError::into_inner);
        self.fetch(shared, self.blocks(shared, offset, length), Priority::Foreground)?;
        work(&self.file).map_err(self.failed(shared, doing))
    }

    /// Fetches the missing blocks of this range at background priority.
    pub(crate) fn fetch_in_background(&self, shared: &Shared, blocks: Range<u32>) -> Result<()> {
        let _shape = self.shape.read().unwrap_or_else(PoisonError::into_inner);
        self.fetch(shared, blocks, Priority::Background)
    }

    /// Sets the length. Truncated blocks are never fetched afterwards.
    pub(crate) fn set_len(&self, shared: &Shared, length: u64) -> Result<()> {
        let _shape = self.shape.write().unwrap_or_else(PoisonError::into_inner);
        let block_bytes = shared.source.block_bytes();
        let kept = u32::try_from(length.div_ceil(block_bytes)).unwrap_or(u32::MAX);
        let bits = &shared.state.bits;
        if !length.is_multiple_of(block_bytes) && kept <= self.record.blocks {
            self.fetch(shared, kept - 1..kept, Priority::Foreground)?;
        }
        self.file.set_len(length).map_err(self.failed(shared, "truncate"))?;
        let mut cut = (kept..self.record.blocks).filter(|b| !bits.is_local(&self.record, *b));
        if cut.next().is_none() {
            return Ok(());
        }
        // The truncation must be durable before the bits. A bit without the truncation would leave
        // a hole in the file. A truncation without the bit is detected from the length, as long as
        // the file has not grown again.
        shared.sync_file(&self.file)?;
        for block in kept..self.record.blocks {
            bits.set_local(&self.record, block);
        }
        bits.save(&[bits.snapshot(&self.record)])
    }

    /// Makes all writes durable, then the file's bits.
    pub(crate) fn sync(&self, shared: &Shared) -> Result<()> {
        let snapshot = shared.state.bits.snapshot(&self.record);
        shared.sync_file(&self.file)?;
        shared.state.bits.save(&[snapshot])
    }

    fn fetch(&self, shared: &Shared, blocks: Range<u32>, priority: Priority) -> Result<()> {
        let mut next = blocks.start;
        while next < blocks.end {
            if shared.state.bits.is_local(&self.record, next) {
                next += 1;
                continue;
            }
            let most = match priority {
                Priority::Background => blocks.end,
                // Read ahead for a sequential reader.
                Priority::Foreground if self.next_missed.load(Ordering::Relaxed) == next => {
                    (next + READ_AHEAD_BLOCKS).min(self.record.blocks).max(blocks.end)
                }
                Priority::Foreground => blocks.end,
            };
            let Some(claim) = self.claim(shared, next..most) else { continue };
            if priority == Priority::Foreground {
                self.next_missed.store(claim.blocks.end, Ordering::Relaxed);
            }
            next = claim.blocks.end;
            shared.source.read(
                &self.record,
                claim.blocks.clone(),
                priority,
                |block, content| {
                    let offset = u64::from(block) * shared.source.block_bytes();
                    let write = || {
                        // Data beyond a truncation is discarded, even if a power failure lost the bits
                        // and left only the truncation.
                        let remaining = self.file.metadata()?.len().saturating_sub(offset);
                        let length =
                            content.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
                        self.file.write_all_at(&content[..length], offset)
                    };
                    write().map_err(self.failed(shared, "write"))?;
                    shared.state.bits.set_local(&self.record, block);
                    shared.fetched(self, content.len() as u64);
                    Ok(())
                },
            )?;
        }
        Ok(())
    }

    /// Claims the first of `blocks` and the free blocks that follow it, for the caller to fetch.
    /// Returns `None` if another thread has fetched the first block in the meantime.
    fn claim(&self, shared: &Shared, blocks: Range<u32>) -> Option<Claim<'_>> {
        let mut in_flight = locked(&self.in_flight);
        if in_flight.contains(&blocks.start) {
            while in_flight.contains(&blocks.start) {
                in_flight = self.fetched.wait(in_flight).unwrap_or_else(PoisonError::into_inner);
            }
            return None;
        }
        let free = |block: &u32| {
            !in_flight.contains(block) && !shared.state.bits.is_local(&self.record, *block)
        };
        let end = blocks.start + blocks.clone().take_while(free).count() as u32;
        if end == blocks.start {
            return None;
        }
        in_flight.extend(blocks.start..end);
        Some(Claim { file: self, blocks: blocks.start..end })
    }

    fn failed(&self, shared: &Shared, doing: &'static str) -> impl FnOnce(io::Error) -> Error {
        let path = shared.path_of(&self.record);
        move |source| Error::Io { doing, path, source }
    }
}

/// Blocks that one thread fetches while others wait.
struct Claim<'a> {
    file: &'a PartialFile,
    blocks: Range<u32>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut in_flight = locked(&self.file.in_flight);
        for block in self.blocks.clone() {
            in_flight.remove(&block);
        }
        self.file.fetched.notify_all();
    }
}

/// Reads up to `length` bytes, fewer at the end of the file.
pub(crate) fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut content = vec![0; length];
    let filled = sempre_fs_util::read_full(file, offset, &mut content)?;
    content.truncate(filled);
    Ok(content)
}
