//! A thread that copies files into a backup.

use super::{
    BLOCK_BYTES, Shared,
    order::{Job, Jobs, Order},
    packer::Packer,
};
use crate::{
    Entry, Error, Result,
    manifest::{Block, EntryContent, Part, Stamp},
    source::{Source, SourceContent, stamp},
};
use sempre_fs_util::{if_found, locked, read_full};
use std::{
    fs::File,
    sync::{Arc, Mutex},
};

pub(super) struct Copier {
    shared: Arc<Shared>,
    packer: Packer,
    buffer: Vec<u8>,
}

impl Copier {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let packer = Packer::new(shared.clone());
        Self { shared, packer, buffer: vec![0; BLOCK_BYTES as usize] }
    }

    /// Copies until nothing is left.
    pub(super) fn run(mut self, jobs: &Mutex<Jobs>, order: &Order) -> Result<()> {
        loop {
            self.shared.progress.check()?;
            if self.shared.is_stopped() {
                return Ok(());
            }
            let next = locked(jobs).next(&self.shared)?;
            let Some(job) = next else { break };
            order.done(job.number, self.entry(job)?)?;
        }
        self.packer.close()
    }

    /// Copies one entry. Returns None if it has vanished.
    fn entry(&mut self, job: Job) -> Result<Option<Entry>> {
        let Job { source, part, before, attempt, .. } = job;
        let Source { path, from, mode, what } = source;
        let what = match what {
            SourceContent::Dir => EntryContent::Dir,
            SourceContent::Link(target) => EntryContent::Link(target),
            SourceContent::File(bytes, now) => {
                let before = before.and_then(|entry| match entry.what {
                    EntryContent::File { bytes, stamp, blocks, .. } => Some((bytes, stamp, blocks)),
                    _ => None,
                });
                match before {
                    Some((was, stamp, blocks)) if self.is_unchanged((was, stamp), (bytes, now)) => {
                        self.shared.count(|stats| {
                            stats.files += u64::from(part.offset == 0);
                            stats.bytes += bytes;
                        });
                        self.shared.progress.advance(bytes);
                        EntryContent::File { part, bytes, stamp, blocks }
                    }
                    before => {
                        let (before_bytes, before) =
                            before.map(|(bytes, _, blocks)| (bytes, blocks)).unwrap_or_default();
                        let attempt = match attempt.map(|entry| entry.what) {
                            Some(EntryContent::File { blocks, .. }) => blocks,
                            _ => Vec::new(),
                        };
                        let before = Before { bytes: before_bytes, blocks: before, attempt };
                        let copied = File::open(&from).and_then(|file| {
                            // Take the stamp before reading, so that a concurrent write changes it.
                            let stamp = stamp(&file.metadata()?);
                            Ok((file, stamp))
                        });
                        let copied = if_found(copied).map_err(Error::io("open", &from))?;
                        let Some((file, stamp)) = copied else { return Ok(None) };
                        let (bytes, blocks) =
                            self.file(file, (part, bytes), &before, &from, &path)?;
                        EntryContent::File { part, bytes, stamp, blocks }
                    }
                }
            }
        };
        Ok(Some(Entry { path, mode, what }))
    }

    /// Whether the stamp shows that the file is unchanged since the parent.
    fn is_unchanged(&self, before: (u64, Stamp), now: (u64, Stamp)) -> bool {
        /// A change within a tick of the file system's clock may leave the stamp as it was.
        const TICK_NS: i64 = 2_000_000_000;
        let Some(parent) = &self.shared.parent else { return false };
        let began_ns = i64::try_from(parent.began_unix_ms).unwrap_or(0).saturating_mul(1_000_000);
        self.shared.options.trust_stamps
            && before == now
            && now.1.ctime_ns.max(now.1.mtime_ns) < began_ns - TICK_NS
    }

    /// Copies up to `limit` bytes of a part. A concurrent append or truncation is in the WAL.
    /// Blocks that the engine's rules report as unchanged are not read.
    fn file(
        &mut self,
        file: File,
        (part, limit): (Part, u64),
        before: &Before,
        from: &std::path::Path,
        path: &str,
    ) -> Result<(u64, Vec<Block>)> {
        // Only large files are checked for holes.
        let hole_end = |from: u64| {
            if part == Part::WHOLE {
                0
            } else {
                next_data(&file, part.offset + from).saturating_sub(part.offset)
            }
        };
        let mut zeros_until = hole_end(0);
        if limit > 0 && zeros_until >= limit {
            self.shared.progress.advance(limit);
            self.shared.count(|stats| {
                stats.files += u64::from(part.offset == 0);
                stats.bytes += limit;
            });
            return Ok((limit, Vec::new()));
        }
        let rules = self.shared.rules.get().filter(|_| part == Part::WHOLE);
        let mut inspector = rules.map(|rules| rules.inspector(path, limit, before.bytes));
        let (mut bytes, mut unread) = (0, 0);
        let mut blocks = Vec::new();
        loop {
            if self.shared.is_stopped() {
                self.shared.progress.check()?;
                return Ok((bytes, blocks));
            }
            let there = before.blocks.get(blocks.len());
            let length = inspector.as_ref().and_then(|file| file.unchanged_block(blocks.len()));
            if let (Some(there), Some(length)) = (there, length) {
                blocks.push(there.clone());
                bytes += length;
                unread += length;
                self.shared.progress.advance(length);
                continue;
            }
            if bytes + u64::from(BLOCK_BYTES) <= zeros_until.min(limit) {
                blocks.push(Block::Zero);
                bytes += u64::from(BLOCK_BYTES);
                self.shared.progress.advance(BLOCK_BYTES.into());
                continue;
            }
            let most = usize::try_from(limit - bytes).unwrap_or(usize::MAX).min(self.buffer.len());
            let buffer = &mut self.buffer[..most];
            let read =
                read_full(&file, part.offset + bytes, buffer).map_err(Error::io("read", from))?;
            if read == 0 {
                break;
            }
            let block = &self.buffer[..read];
            if let Some(inspector) = &mut inspector {
                inspector.inspect(bytes, block);
            }
            let is_full = bytes + u64::from(BLOCK_BYTES) <= before.bytes;
            let attempt = before.attempt.get(blocks.len());
            blocks.push(self.packer.store(block, (there, is_full), attempt)?);
            bytes += read as u64;
            self.shared.progress.advance(read as u64);
            self.shared.throttle(read as u64);
            if blocks.last() == Some(&Block::Zero) {
                zeros_until = hole_end(bytes);
            }
        }
        let checked = inspector.map_or(Ok(0), |inspector| inspector.finish(&file));
        let checked = checked.map_err(Error::io("read", from))?;
        self.shared.count(|stats| {
            stats.files += u64::from(part.offset == 0);
            stats.bytes += bytes;
            stats.read_bytes += bytes - unread;
            stats.unread_bytes += unread;
            stats.checked_pages += checked;
        });
        Ok((bytes, blocks))
    }
}

/// The earlier versions of a file.
struct Before {
    /// The size in the parent.
    bytes: u64,
    blocks: Vec<Block>,
    /// The blocks in a failed attempt.
    attempt: Vec<Block>,
}

/// The offset of the first data at or after `from`, as far as the file system knows of holes.
fn next_data(file: &File, from: u64) -> u64 {
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(from)) {
        Err(rustix::io::Errno::NXIO) => u64::MAX,
        found => found.unwrap_or(from),
    }
}

/// Whether all bytes are zero.
pub fn is_zero(block: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    block.chunks(ZEROS.len()).all(|part| part == &ZEROS[..part.len()])
}
