//! Stores the blobs of a backup, unless the repository has an intact copy.

use crate::{
    Error, Result,
    format::{
        BlobKey, BlobType, FileType, Id, Index, IndexFile, Listing, PackBuilder, PackEntry, hash,
        key,
    },
};
use sempre_backup::{Stats, is_incompressible};
use sempre_fs_util::locked;
use std::{
    collections::{BTreeSet, HashSet},
    sync::{
        Arc, Mutex, OnceLock,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
};

/// The number of chunks that wait for each thread.
const QUEUED: usize = 2;

/// The ID of a chunk that a thread will hash.
#[derive(Clone, Default)]
pub(super) struct Pending(Arc<OnceLock<Option<Id>>>);

impl Pending {
    pub(super) fn wait(&self) -> Result<Id> {
        self.0.wait().ok_or_else(stopped)
    }
}

/// The walk's error after a thread has failed. The thread's own error replaces it.
fn stopped() -> Error {
    Error::Refused("a thread of the backup has stopped".into())
}

struct Chunk {
    content: Vec<u8>,
    id: Pending,
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.id.0.get_or_init(|| None);
    }
}

/// The input of the threads.
pub(crate) struct Queue(SyncSender<Chunk>);

impl Queue {
    pub(super) fn push(&self, content: Vec<u8>) -> Result<Pending> {
        let id = Pending::default();
        self.0.send(Chunk { content, id: id.clone() }).map(|()| id).map_err(|_| stopped())
    }
}

/// The state that the threads of a backup share.
pub(crate) struct Sink<'a> {
    pub(super) index: &'a Index<'a>,
    is_full: bool,
    /// The blobs that this backup stores.
    new_blobs: Mutex<HashSet<BlobKey>>,
    new_packs: Mutex<Vec<PackEntry>>,
    /// The numbers of the older packs to which it refers.
    reused: Mutex<BTreeSet<usize>>,
    failure: Mutex<Option<Error>>,
}

impl<'a> Sink<'a> {
    pub(crate) fn new(index: &'a Index<'a>, is_full: bool) -> Self {
        let (new_blobs, new_packs, reused, failure) = Default::default();
        Self { index, is_full, new_blobs, new_packs, reused, failure }
    }

    /// Whether the snapshot can refer to an older copy of a blob.
    pub(super) fn reuse(&self, key: BlobKey) -> bool {
        let best = self.index.copies(key).next().map(|(pack, _)| pack);
        let best = best.filter(|pack| !self.is_full && self.index.packs[*pack].is_reusable());
        locked(&self.reused).extend(best);
        best.is_some()
    }

    /// Whether the caller is the first of this backup to store a blob.
    pub(super) fn claim(&self, key: BlobKey) -> bool {
        locked(&self.new_blobs).insert(key)
    }

    pub(super) fn finish(&self, builder: PackBuilder) -> Result<()> {
        builder.finish().map(|packs| locked(&self.new_packs).extend(packs))
    }

    /// Runs `walk`, while threads store the chunks that it queues.
    pub(crate) fn with_threads<T>(
        &self,
        threads: usize,
        walk: impl FnOnce(Queue) -> Result<T>,
    ) -> Result<T> {
        // One of them usually waits for the store.
        let threads = threads.max(1) + 1;
        let (queue, chunks) = sync_channel(QUEUED * threads);
        let walked = thread::scope(|scope| {
            // Only the threads own the receiver, so the walk cannot wait for threads that ended.
            for chunks in std::iter::repeat_n(Arc::new(Mutex::new(chunks)), threads) {
                scope.spawn(move || {
                    if let Err(error) = self.store_chunks(&chunks) {
                        locked(&self.failure).get_or_insert(error);
                    }
                });
            }
            walk(Queue(queue))
        });
        locked(&self.failure).take().map_or(walked, Err)
    }

    fn store_chunks(&self, chunks: &Mutex<Receiver<Chunk>>) -> Result<()> {
        let mut builder = PackBuilder::new(self.index.objects, BlobType::Data)?;
        let next = || locked(chunks).recv().ok().filter(|_| locked(&self.failure).is_none());
        while let Some(chunk) = next() {
            let key = (BlobType::Data, hash(&chunk.content));
            chunk.id.0.get_or_init(|| Some(key.1));
            if !self.reuse(key) && self.claim(key) {
                builder.add(key.1, &chunk.content)?;
            }
        }
        self.finish(builder)
    }

    /// Checks that all packs of the backup still exist, and stores their index. Returns the sizes
    /// of the new data.
    pub(crate) fn publish(&self) -> Result<Stats> {
        let (objects, mut packs) =
            (self.index.objects, std::mem::take(&mut *locked(&self.new_packs)));
        let mut stats = Stats::default();
        for blob in packs.iter().flat_map(|pack| &pack.blobs) {
            let bytes = blob.content_bytes();
            stats.stored_bytes += u64::from(blob.length);
            // A full backup stores old data again, which says nothing about a change of the files.
            if self.index.copies(blob.key()).next().is_none() {
                stats.new_bytes += bytes;
                let is_noise = is_incompressible(bytes as usize, blob.length);
                stats.noise_bytes += if is_noise { bytes } else { 0 };
            }
        }
        let reused = Vec::from_iter(locked(&self.reused).iter().map(|n| &self.index.packs[*n]));
        let needed = packs.iter().chain(reused.iter().map(|pack| &pack.entry));
        let needed = Vec::from_iter(needed.map(|pack| pack.id));
        let expect_stored = || {
            let stored = objects.list(FileType::Pack)?;
            let Some(lost) = needed.iter().find(|id| !stored.contains_key(id)) else {
                return Ok(());
            };
            let lost = key(FileType::Pack, lost);
            Err(Error::Refused(format!("{lost} was removed during the backup; repeat it")))
        };
        let files = objects.list(FileType::Index)?;
        expect_stored()?;
        // A concurrent backup that has failed removes its packs, until an index file lists them.
        let adopts = reused.iter().any(|pack| pack.listing == Listing::Unlisted);
        // A concurrent collection may have retired the packs of the index files that it replaced.
        let unlisted = reused.into_iter().filter(|pack| {
            pack.listing != Listing::Live || !pack.files.iter().all(|id| files.contains_key(id))
        });
        packs.extend(unlisted.map(|pack| pack.entry.clone()));
        IndexFile { packs, ..IndexFile::default() }.save(objects)?;
        if adopts { expect_stored().map(|()| stats) } else { Ok(stats) }
    }
}
