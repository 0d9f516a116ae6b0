//! Restores a file in chunks, so that a large file keeps all threads busy.

use super::{Shared, fetch::Fetcher};
use crate::{
    Entry, Error, Result,
    manifest::{Block, EntryContent, Part},
    write::BLOCK_BYTES,
};
use sempre_fs_util::locked;
use std::{
    fs::{File, OpenOptions, Permissions},
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt},
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

/// The number of blocks in a chunk: 64 MiB, enough for long sequential reads of packs.
const CHUNK_BLOCKS: usize = 512;
/// A file is synced early only if this much was written to it.
const SYNC_BYTES: u64 = 8 << 20;
static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

/// A file that is being restored.
pub(super) struct Target {
    entry: Entry,
    /// The number of blocks that threads have claimed.
    taken: AtomicUsize,
    /// The first thread that needs the file opens it.
    opened: Mutex<Option<Arc<Opened>>>,
}

/// A range of blocks of a file.
pub(super) struct Chunk {
    file: Arc<Target>,
    blocks: Range<usize>,
}

impl Target {
    fn next(self: &Arc<Self>) -> Option<Chunk> {
        let EntryContent::File { blocks, .. } = &self.entry.what else { return None };
        let from = self.taken.fetch_add(CHUNK_BLOCKS, Ordering::Relaxed);
        let blocks = from..blocks.len().min(from + CHUNK_BLOCKS);
        // An empty file still gets one chunk, so that it is created.
        (from == 0 || from < blocks.end).then(|| Chunk { file: self.clone(), blocks })
    }

    fn is_left(&self) -> bool {
        let EntryContent::File { blocks, .. } = &self.entry.what else { return false };
        self.taken.load(Ordering::Relaxed) < blocks.len()
    }
}

/// The chunks that remain to be restored.
pub(super) struct Chunks {
    /// Sorted with the largest last.
    files: Vec<Entry>,
    begun: Vec<Arc<Target>>,
    /// Whether the target may have other content where the backup has zeros.
    is_delta: bool,
}

impl Chunks {
    pub(super) fn of(entries: Vec<Entry>, is_delta: bool) -> Self {
        let is_file = |entry: &Entry| matches!(entry.what, EntryContent::File { .. });
        let mut files: Vec<Entry> = entries.into_iter().filter(is_file).collect();
        files.sort_by_key(|entry| match &entry.what {
            EntryContent::File { blocks, .. } => blocks.len(),
            EntryContent::Dir | EntryContent::Link(_) => 0,
        });
        Self { files, begun: Vec::new(), is_delta }
    }

    /// A thread's next chunk. File systems serialize writes to one file, so each thread gets its
    /// own file while there are enough.
    pub(super) fn next(&mut self, last: Option<&Chunk>) -> Option<Chunk> {
        if let Some(next) = last.and_then(|last| last.file.next()) {
            return Some(next);
        }
        if let Some(mut entry) = self.files.pop() {
            if let (EntryContent::File { bytes, blocks, .. }, true) =
                (&mut entry.what, self.is_delta)
            {
                // A part that is all zeros has no blocks.
                blocks.resize(bytes.div_ceil(u64::from(BLOCK_BYTES)) as usize, Block::Zero);
            }
            let (taken, opened) = (AtomicUsize::new(0), Mutex::default());
            let target = Arc::new(Target { entry, taken, opened });
            let next = target.next();
            self.begun.retain(|target| target.is_left());
            self.begun.push(target);
            return next;
        }
        self.begun.iter().find_map(|target| target.next())
    }
}

/// A file that is being written.
pub(super) struct Opened {
    at: PathBuf,
    file: File,
    /// The file's size before the restore.
    there: u64,
}

impl Opened {
    /// Syncs what was written so far.
    pub(super) fn sync(&self) -> Result<()> {
        self.file.sync_data().map_err(Error::io("sync", &self.at))
    }
}

impl Shared {
    /// Restores a chunk, and returns its file if much was written to it. `old` is the buffer for
    /// existing content.
    pub(super) fn restore_chunk(
        &self,
        chunk: &Chunk,
        fetcher: &mut Fetcher,
        old: &mut Vec<u8>,
    ) -> Result<Option<Arc<Opened>>> {
        let entry = &chunk.file.entry;
        let EntryContent::File { part, bytes, blocks, .. } = &entry.what else { return Ok(None) };
        let opened = self.open(&chunk.file, *part, *bytes)?;
        if blocks.is_empty() {
            self.progress.advance(*bytes);
        }
        let Opened { at, file, there } = &*opened;
        let block_bytes = u64::from(BLOCK_BYTES);
        let mut written = 0;
        for number in chunk.blocks.clone() {
            let block = &blocks[number];
            let offset = part.offset + number as u64 * block_bytes;
            let length = (part.offset + bytes).saturating_sub(offset).min(block_bytes) as usize;
            if offset < *there {
                old.resize(length, 0);
                file.read_exact_at(old, offset).map_err(Error::io("read", at))?;
                let right = match block {
                    Block::Zero => old[..] == ZEROS[..length],
                    Block::Stored { id, .. } => self.repository.block_id(old) == *id,
                };
                if right {
                    self.progress.advance(length as u64);
                    continue;
                }
            }
            let content = match block {
                // A new file is zero where nothing was written.
                Block::Zero if offset >= *there => None,
                Block::Zero => Some(&ZEROS[..length]),
                Block::Stored { .. } => Some(fetcher.block(blocks, number)?),
            };
            if let Some(content) = content {
                if content.len() != length {
                    let why = "a block has the wrong length";
                    return Err(Error::damaged(&entry.path, why));
                }
                written += length as u64;
                file.write_all_at(content, offset).map_err(Error::io("write", at))?;
            }
            self.progress.advance(length as u64);
        }
        locked(&self.done).fetched_bytes += written;
        Ok((written >= SYNC_BYTES).then_some(opened))
    }

    fn open(&self, target: &Target, part: Part, bytes: u64) -> Result<Arc<Opened>> {
        let mut opened = locked(&target.opened);
        if let Some(opened) = &*opened {
            return Ok(opened.clone());
        }
        let Entry { path, mode, .. } = &target.entry;
        let at = self.target.join(path);
        let mut options = OpenOptions::new();
        let is_whole = part == Part::WHOLE;
        options.read(true).write(true).create(true).truncate(is_whole && !self.options.delta);
        // Each part opens the file again.
        let mode = if is_whole { *mode } else { mode | 0o600 };
        let file = options.mode(mode).open(&at).map_err(Error::io("create", &at))?;
        let permissions = Permissions::from_mode(mode);
        file.set_permissions(permissions).map_err(Error::io("set the permissions of", &at))?;
        // Parts come in any order, so they change the length one at a time.
        let _resizing = (!is_whole).then(|| self.resizing.lock());
        let (length, end) =
            (file.metadata().map_err(Error::io("stat", &at))?.len(), part.offset + bytes);
        if part.is_last || length < end {
            file.set_len(end).map_err(Error::io("set the length of", &at))?;
        }
        let there = if self.options.delta { length } else { 0 };
        let mut done = locked(&self.done);
        done.files += u64::from(part.offset == 0);
        done.bytes += bytes;
        Ok(opened.insert(Arc::new(Opened { at, file, there })).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn file(path: &str, blocks: usize) -> Entry {
        let bytes = blocks as u64 * u64::from(BLOCK_BYTES);
        let blocks = vec![Block::Zero; blocks];
        let what =
            EntryContent::File { part: Part::WHOLE, bytes, stamp: Default::default(), blocks };
        Entry { path: path.to_owned(), mode: 0o600, what }
    }

    #[test]
    fn chunks_cover_each_block_once_and_share_a_large_file() {
        let sizes = [("empty", 0), ("large", 3 * CHUNK_BLOCKS + 7), ("small", 1)];
        let mut chunks = Chunks::of(sizes.map(|(path, blocks)| file(path, blocks)).into(), false);
        let mut done: BTreeMap<String, Vec<Range<usize>>> = BTreeMap::new();
        let mut last = [None, None];
        let mut shared = false;
        loop {
            let next = [0, 1].map(|thread| chunks.next(last[thread].as_ref()));
            if next.iter().all(Option::is_none) {
                break;
            }
            let names = next.each_ref().map(|p| p.as_ref().map(|p| p.file.entry.path.clone()));
            shared |= names[0] == names[1] && names[0].as_deref() == Some("large");
            for chunk in next.iter().flatten() {
                done.entry(chunk.file.entry.path.clone()).or_default().push(chunk.blocks.clone());
            }
            last = next;
        }
        assert!(shared, "two threads end up in one file");
        for (path, blocks) in sizes {
            let mut ranges = done.remove(path).unwrap();
            ranges.sort_by_key(|range| range.start);
            let all: Vec<usize> = ranges.into_iter().flatten().collect();
            assert_eq!(all, (0..blocks).collect::<Vec<_>>(), "{path}");
        }
    }
}
