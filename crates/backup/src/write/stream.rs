//! Stores files that arrive as a stream: in any order, interleaved, and of unknown size.
//!
//! The caller's thread collects blocks in batches, and worker threads store them. The file list is
//! in the order in which the files end, so its segments count as `late_segments`.

use super::{BLOCK_BYTES, Shared, Writing, order::Order, packer::Packer};
use crate::{
    Entry, Error, Result, blocking,
    manifest::{Block, EntryContent, PART_BYTES, Part, Stamp},
    unless_damaged,
};
use sempre_fs_util::locked;
use std::{
    collections::{HashMap, HashSet},
    io::Read,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
};

/// The size of a batch. Its new blocks are adjacent in a pack, so a restore reads them together.
const BATCH_BYTES: usize = 32 * BLOCK_BYTES as usize;
/// The number of batches that may wait for a worker.
const QUEUED_MAX: usize = 2;
/// The permissions of files and of directories.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// Receives the files of a stream. Its methods block.
pub struct FileSink<'a> {
    list: &'a List<'a>,
    batches: SyncSender<Batch>,
    parent: Earlier,
    attempt: Earlier,
    open: HashMap<String, Batch>,
    /// The paths of all directories and files so far.
    seen: HashSet<String>,
}

/// The state that the sink shares with the workers.
struct List<'a> {
    shared: &'a Arc<Shared>,
    order: Order,
    entries: AtomicUsize,
    /// The buffers of stored batches, for reuse.
    spare: Mutex<Vec<Vec<u8>>>,
}

/// A file, or a part of a large one, of which not all blocks are stored yet.
struct OpenFile {
    path: String,
    /// Where the part begins.
    start: u64,
    /// Whether the file has ended.
    is_last: AtomicBool,
    /// The size and the blocks in the parent.
    parent: (u64, Vec<Block>),
    /// The blocks in a failed attempt.
    attempt: Vec<Block>,
    /// The size and the blocks that are stored so far.
    stored: Mutex<(u64, Vec<Block>)>,
}

/// Consecutive blocks of a file. The file is complete when its last batch is dropped.
struct Batch {
    file: Arc<OpenFile>,
    /// The offset in the part.
    offset: u64,
    data: Vec<u8>,
}

impl Writing {
    /// Stores the files that `fill` passes to the sink. Returns the number of file list segments.
    pub async fn copy_stream(
        &mut self,
        fill: impl FnOnce(&mut FileSink) -> Result<()> + Send + 'static,
    ) -> Result<u32> {
        let (shared, first) = (self.shared.clone(), self.segments);
        let copied = blocking(move || copy_all(&shared, first, fill)).await?;
        self.segments += copied;
        Ok(copied)
    }
}

fn copy_all(
    shared: &Arc<Shared>,
    first_segment: u32,
    fill: impl FnOnce(&mut FileSink) -> Result<()>,
) -> Result<u32> {
    let parent = shared.parent.as_ref().map(|parent| {
        (parent.id.clone(), (0..parent.sorted_segments + parent.late_segments).collect())
    });
    let parent = Earlier::read(shared, parent)?;
    let attempt = Earlier::read(shared, shared.adopted.segments())?;
    let order = Order::new(shared.clone(), first_segment);
    let list = List { shared, order, entries: AtomicUsize::new(0), spare: Mutex::default() };
    let (batches, queue) = sync_channel(QUEUED_MAX);
    let (queue, failure) = (Mutex::new(queue), Mutex::new(None));
    let fail = |error| {
        locked(&failure).get_or_insert(error);
        shared.stopped.store(true, Ordering::Relaxed);
        list.order.wake();
    };
    std::thread::scope(|scope| {
        for _ in 0..shared.options.threads.max(1) {
            scope.spawn(|| list.work(&queue, &fail));
        }
        let (open, seen) = Default::default();
        let mut sink = FileSink { list: &list, batches, parent, attempt, open, seen };
        let filled = fill(&mut sink).and_then(|()| match sink.open.keys().next() {
            Some(path) => Err(Error::Refused(format!("the stream ended inside the file {path}"))),
            None => Ok(()),
        });
        filled.unwrap_or_else(fail);
    });
    match failure.into_inner().unwrap_or_else(PoisonError::into_inner) {
        Some(error) => Err(error),
        None => list.order.finish(),
    }
}

impl FileSink<'_> {
    /// Adds a directory and its parents, unless they were added before.
    pub fn directory(&mut self, path: &str) -> Result<()> {
        if self.seen.contains(path) {
            return Ok(());
        }
        self.begin(path)?;
        self.list.add(Entry { path: path.to_owned(), mode: DIR_MODE, what: EntryContent::Dir })
    }

    /// Adds `bytes` from `source` at the end of a file, which must be at `offset`.
    pub fn append(
        &mut self,
        path: &str,
        offset: u64,
        source: &mut dyn Read,
        mut bytes: u64,
    ) -> Result<()> {
        let mut batch = self.take(path)?;
        if offset != batch.file.start + batch.offset + batch.data.len() as u64 {
            return Err(Error::Refused(format!("the stream does not write {path} in order")));
        }
        while bytes > 0 {
            if batch.offset == PART_BYTES && self.list.shared.may_split(path) {
                let start = batch.file.start + PART_BYTES;
                self.send(batch)?;
                batch = self.begin_part(path, start)?;
            }
            let part = bytes.min((BATCH_BYTES - batch.data.len()) as u64);
            let read = source.take(part).read_to_end(&mut batch.data);
            if read.map_err(Error::io("read", path))? as u64 != part {
                return Err(Error::Refused(format!("the stream ended inside the file {path}")));
            }
            bytes -= part;
            if batch.data.len() == BATCH_BYTES {
                let (file, offset) = (batch.file.clone(), batch.offset + BATCH_BYTES as u64);
                self.send(batch)?;
                batch = Batch { file, offset, data: self.list.buffer() };
            }
        }
        self.open.insert(path.to_owned(), batch);
        Ok(())
    }

    /// Ends a file, which may be empty.
    pub fn close(&mut self, path: &str) -> Result<()> {
        let batch = self.take(path)?;
        batch.file.is_last.store(true, Ordering::Relaxed);
        self.send(batch)
    }

    /// Waits until the rate limit allows that `bytes` more were read.
    pub fn throttle(&self, bytes: u64) {
        self.list.shared.throttle(bytes);
    }

    fn begin(&mut self, path: &str) -> Result<()> {
        if path.split('/').any(|word| ["", ".", ".."].contains(&word)) {
            return Err(Error::Refused(format!("the stream has the invalid path `{path}`")));
        }
        if let Some((parent, _)) = path.rsplit_once('/') {
            self.directory(parent)?;
        }
        match self.seen.insert(path.to_owned()) {
            true => Ok(()),
            false => Err(Error::Refused(format!("the stream has the file {path} twice"))),
        }
    }

    /// Removes the unfinished batch of a file, or begins the file.
    fn take(&mut self, path: &str) -> Result<Batch> {
        if let Some(batch) = self.open.remove(path) {
            return Ok(batch);
        }
        self.begin(path)?;
        self.begin_part(path, 0)
    }

    fn begin_part(&mut self, path: &str, start: u64) -> Result<Batch> {
        let position = (path.to_owned(), start);
        let file = OpenFile {
            path: path.to_owned(),
            start,
            is_last: AtomicBool::new(false),
            parent: self.parent.take(self.list.shared, &position)?,
            attempt: self.attempt.take(self.list.shared, &position)?.1,
            stored: Mutex::default(),
        };
        Ok(Batch { file: Arc::new(file), offset: 0, data: self.list.buffer() })
    }

    fn send(&self, batch: Batch) -> Result<()> {
        self.list.shared.progress.check()?;
        // A worker that has failed reports the reason.
        match self.list.shared.is_stopped() || self.batches.send(batch).is_err() {
            true => Err(Error::Refused("the backup was stopped".to_owned())),
            false => Ok(()),
        }
    }
}

impl List<'_> {
    fn buffer(&self) -> Vec<u8> {
        locked(&self.spare).pop().unwrap_or_else(|| Vec::with_capacity(BATCH_BYTES))
    }

    fn add(&self, entry: Entry) -> Result<()> {
        self.order.done(self.entries.fetch_add(1, Ordering::Relaxed), Some(entry))
    }

    /// Stores batches. After a failure it discards them, so that the sink never blocks.
    fn work(&self, queue: &Mutex<Receiver<Batch>>, fail: &impl Fn(Error)) {
        let mut packer = Packer::new(self.shared.clone());
        loop {
            let Ok(batch) = locked(queue).recv() else { break };
            if !self.shared.is_stopped() {
                self.store(batch, &mut packer).unwrap_or_else(fail);
            }
        }
        packer.close().unwrap_or_else(fail);
    }

    fn store(&self, batch: Batch, packer: &mut Packer) -> Result<()> {
        let Batch { file, offset, mut data } = batch;
        let first = (offset / u64::from(BLOCK_BYTES)) as usize;
        let mut blocks = Vec::new();
        for (index, block) in (first..).zip(data.chunks(BLOCK_BYTES as usize)) {
            let is_full = (index as u64 + 1) * u64::from(BLOCK_BYTES) <= file.parent.0;
            let parent = (file.parent.1.get(index), is_full);
            blocks.push(packer.store(block, parent, file.attempt.get(index))?);
        }
        let bytes = data.len() as u64;
        self.shared.progress.advance(bytes);
        self.shared.count(|stats| {
            stats.bytes += bytes;
            stats.read_bytes += bytes;
        });
        data.clear();
        locked(&self.spare).push(data);
        file.record(first, blocks, bytes);
        let Some(OpenFile { path, start, is_last, stored, .. }) = Arc::into_inner(file) else {
            return Ok(());
        };
        let (bytes, blocks) = stored.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.shared.count(|stats| stats.files += u64::from(start == 0));
        let part = Part { offset: start, is_last: is_last.into_inner() };
        let what = EntryContent::File { part, bytes, stamp: Stamp::default(), blocks };
        self.add(Entry { path, mode: FILE_MODE, what })
    }
}

impl OpenFile {
    /// Records the blocks of a batch. An earlier batch may follow.
    fn record(&self, first: usize, blocks: Vec<Block>, bytes: u64) {
        let (stored, end) = (&mut *locked(&self.stored), first + blocks.len());
        stored.0 += bytes;
        stored.1.resize(stored.1.len().max(end), Block::Zero);
        stored.1.splice(first..end, blocks);
    }
}

/// The file list of an earlier backup, for lookups in any order. It holds one segment at a time.
#[derive(Default)]
struct Earlier {
    backup: String,
    segment_of: HashMap<Position, u32>,
    loaded: Option<(u32, HashMap<Position, EntryContent>)>,
}

/// The path of a file, and the offset of a part.
type Position = (String, u64);

impl Earlier {
    /// Reads the paths in these segments of a backup. The files of a damaged segment are stored in
    /// full.
    fn read(shared: &Shared, list: Option<(String, Vec<u32>)>) -> Result<Self> {
        let Some((backup, numbers)) = list else { return Ok(Self::default()) };
        let mut earlier = Self { backup, ..Self::default() };
        for number in numbers {
            let paths: Vec<_> = earlier.load(shared, number)?.keys().cloned().collect();
            earlier.segment_of.extend(paths.into_iter().map(|path| (path, number)));
        }
        Ok(earlier)
    }

    fn load(
        &mut self,
        shared: &Shared,
        number: u32,
    ) -> Result<&mut HashMap<Position, EntryContent>> {
        let entries = match self.loaded.take().filter(|(loaded, _)| *loaded == number) {
            Some((_, entries)) => entries,
            None => {
                let read = shared.runtime.block_on(shared.repository.segment(&self.backup, number));
                let entries = unless_damaged(read)?.map(|read| read.entries).unwrap_or_default();
                let parts =
                    entries.into_iter().flat_map(|entry| match shared.may_split(&entry.path) {
                        true => entry.into_parts(),
                        false => vec![entry],
                    });
                parts.map(|entry| ((entry.path.clone(), entry.position().1), entry.what)).collect()
            }
        };
        Ok(&mut self.loaded.insert((number, entries)).1)
    }

    /// The size and the blocks of a part. Both are empty if the list lacks it.
    fn take(&mut self, shared: &Shared, position: &Position) -> Result<(u64, Vec<Block>)> {
        let Some(number) = self.segment_of.remove(position) else { return Ok((0, Vec::new())) };
        Ok(match self.load(shared, number)?.remove(position) {
            Some(EntryContent::File { bytes, blocks, .. }) => (bytes, blocks),
            _ => (0, Vec::new()),
        })
    }
}
