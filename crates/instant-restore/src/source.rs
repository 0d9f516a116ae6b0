//! Block source: reads blocks from the repository, foreground requests first.

use crate::{Error, Result, parts::PartIndex, state::files::FileRecord};
use sempre_backup::{Backup, Block, Entry, EntryContent, Fetcher, Part, Repository, Segment};
use sempre_fs_util::locked;
use std::{
    collections::VecDeque,
    ops::Range,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::runtime::Handle;

/// Segments of the backup's file list that are cached in memory, about 3 MiB each.
const SEGMENTS_MAX: usize = 16;
/// Maximum time that a background run yields to foreground requests.
const YIELD_MAX: Duration = Duration::from_millis(200);
/// Attempts on a failing store before a foreground request gets the error.
const TRIES: u32 = 5;
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The priority of a block request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The database is waiting for the block.
    Foreground,
    /// A background fetch.
    Background,
}

type Slot = Arc<Mutex<Option<Arc<Segment>>>>;

/// The backup that is being served.
pub(crate) struct Source {
    pub(crate) repository: Repository,
    pub(crate) backup: Backup,
    pub(crate) runtime: Handle,
    /// Segment cache, most recently used last.
    segments: Mutex<VecDeque<(u32, Slot)>>,
    /// It is read when a large file is first needed.
    parts: Mutex<Option<Arc<PartIndex>>>,
    /// Idle fetchers.
    fetchers: Mutex<Vec<Fetcher>>,
    waiting: Mutex<usize>,
    none_waiting: Condvar,
    /// Bytes fetched for foreground requests.
    pub(crate) waited_for_bytes: AtomicU64,
}

impl Source {
    pub(crate) fn new(repository: Repository, backup: Backup, runtime: Handle) -> Self {
        Self {
            repository,
            backup,
            runtime,
            segments: Mutex::default(),
            parts: Mutex::default(),
            fetchers: Mutex::default(),
            waiting: Mutex::new(0),
            none_waiting: Condvar::new(),
            waited_for_bytes: AtomicU64::new(0),
        }
    }

    /// The block size.
    pub(crate) fn block_bytes(&self) -> u64 {
        u64::from(self.backup.block_bytes)
    }

    /// A segment of the file list.
    pub(crate) fn segment(&self, number: u32) -> Result<Arc<Segment>> {
        let slot = self.slot(number);
        let mut slot = locked(&slot);
        if let Some(segment) = &*slot {
            return Ok(segment.clone());
        }
        let loaded = self.repository.segment(&self.backup.id, number);
        let segment = Arc::new(self.runtime.block_on(loaded)?);
        *slot = Some(segment.clone());
        Ok(segment)
    }

    /// The entries of the parts of large files.
    pub(crate) fn part_index(&self) -> Result<Arc<PartIndex>> {
        let mut known = locked(&self.parts);
        match &*known {
            Some(index) => Ok(index.clone()),
            None => Ok(known.insert(Arc::new(self.index_parts()?)).clone()),
        }
    }

    fn slot(&self, number: u32) -> Slot {
        let mut segments = locked(&self.segments);
        let known = segments.iter().position(|(known, _)| *known == number);
        let entry = known.and_then(|at| segments.remove(at)).unwrap_or_else(|| {
            if segments.len() >= SEGMENTS_MAX {
                segments.pop_front();
            }
            (number, Slot::default())
        });
        let slot = entry.1.clone();
        segments.push_back(entry);
        slot
    }

    /// Reads consecutive blocks of a file and passes each to `take` as it arrives.
    pub(crate) fn read(
        &self,
        record: &FileRecord,
        blocks: Range<u32>,
        priority: Priority,
        mut take: impl FnMut(u32, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let _turn = self.prioritize(priority);
        let segment = self.segment(record.segment)?;
        let (path, all) = blocks_of(&segment, record)?;
        let run = match all {
            Some(all) => &all[blocks.start as usize..blocks.end as usize],
            None => &self.blocks_in_parts(path, blocks.clone())?,
        };
        let mut fetcher = locked(&self.fetchers)
            .pop()
            .unwrap_or_else(|| Fetcher::new(self.repository.clone(), self.runtime.clone()));
        for (at, number) in blocks.enumerate() {
            let offset = u64::from(number) * self.block_bytes();
            let length = record.bytes.saturating_sub(offset).min(self.block_bytes());
            let content = match &run[at] {
                Block::Zero => vec![0; usize::try_from(length).unwrap_or(0)],
                Block::Stored { .. } => {
                    with_retries(priority, || fetcher.block(run, at).map(<[u8]>::to_vec))?
                }
            };
            if content.len() as u64 != length {
                let why = format!("block {number} of {path} has the wrong length");
                return Err(sempre_backup::Error::Damaged { key: path.to_owned(), why }.into());
            }
            if priority == Priority::Foreground {
                self.waited_for_bytes.fetch_add(length, Ordering::Relaxed);
            }
            take(number, &content)?;
        }
        locked(&self.fetchers).push(fetcher);
        Ok(())
    }

    fn prioritize(&self, priority: Priority) -> Option<ForegroundRequest<'_>> {
        let mut waiting = locked(&self.waiting);
        if priority == Priority::Foreground {
            *waiting += 1;
            return Some(ForegroundRequest(self));
        }
        let gave_way =
            self.none_waiting.wait_timeout_while(waiting, YIELD_MAX, |waiting| *waiting > 0);
        drop(gave_way);
        None
    }
}

/// Counts as a pending foreground request until it is dropped.
struct ForegroundRequest<'a>(&'a Source);

impl Drop for ForegroundRequest<'_> {
    fn drop(&mut self) {
        let mut waiting = locked(&self.0.waiting);
        *waiting -= 1;
        if *waiting == 0 {
            self.0.none_waiting.notify_all();
        }
    }
}

/// The path of a file, and its blocks unless it has parts.
pub(crate) fn blocks_of<'a>(
    segment: &'a Segment,
    record: &FileRecord,
) -> Result<(&'a str, Option<&'a [Block]>)> {
    match segment.entries.get(record.entry as usize) {
        Some(Entry { path, what: EntryContent::File { blocks, bytes, .. }, .. })
            if blocks.len() == record.blocks as usize && *bytes == record.bytes =>
        {
            Ok((path, Some(blocks)))
        }
        Some(Entry {
            path,
            what: EntryContent::File { part: Part { offset: 0, is_last: false }, .. },
            ..
        }) => Ok((path, None)),
        _ => Err(Error::Refused(format!(
            "entry {} of segment {} of the backup does not match the restore state: check that the \
             restore was started from this repository",
            record.entry, record.segment
        ))),
    }
}

/// Retries after store errors. Corrupt data is not retried.
fn with_retries<T>(
    priority: Priority,
    mut ask: impl FnMut() -> sempre_backup::Result<T>,
) -> sempre_backup::Result<T> {
    let mut tries = 0;
    loop {
        tries += 1;
        match ask() {
            // Background requests are retried later anyway.
            Err(error @ sempre_backup::Error::Store { .. })
                if priority == Priority::Foreground && tries < TRIES =>
            {
                tracing::warn!("retrying a repository read: {error}");
                std::thread::sleep(RETRY_AFTER * tries);
            }
            answer => return answer,
        }
    }
}
