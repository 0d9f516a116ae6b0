//! Writes a backup. Files are copied concurrently. Each block is compared with the parent's block
//! at the same offset, and new blocks go into packs. The backup is published once its packs and its
//! file list are durable.
//!
//! Memory is bounded. A thread holds one block, one pack and the block list of up to 1 GiB. Uploads in
//! flight are limited, and so are files that finish before an earlier one.

mod copy;
mod image;
mod order;
mod packer;
mod rules;
mod stream;

use crate::{
    Adopted, Backup, Error, Repository, Result, Throttle, blocking,
    manifest::{Files, Outcome, SegmentBuilder, Stats},
    names,
    progress::Progress,
    seal::Kind,
    serve::Keeps,
    share,
    source::Source,
    writer::Writer,
};
use copy::Copier;
pub use copy::is_zero;
pub use image::BlockWriter;
use order::{Jobs, Order};
use packer::Uploads;
pub use rules::{FileInspector, FileRules};
use sempre_fs_util::locked;
use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
pub use stream::FileSink;
use tokio::runtime::Handle;

/// The size of a block. Relation pages do not shift, so blocks of a fixed size find the unchanged
/// data. Smaller blocks would find more of it, but need more entries.
pub const BLOCK_BYTES: u32 = 128 << 10;

/// The most work that a failed attempt loses.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// The options of a backup.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of threads that copy.
    pub threads: usize,
    /// Whether large files are stored in parts.
    pub splits_files: bool,
    /// zstd level.
    pub level: i32,
    /// The limit of the read rate.
    pub max_bytes_per_s: Option<u64>,
    /// Whether a file with the parent's stamp counts as unchanged. This is valid only on the member
    /// that the parent was taken from.
    pub trust_stamps: bool,
    /// The interval at which progress is saved for the next attempt.
    pub save_every: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            threads: 2,
            splits_files: false,
            level: 1,
            max_bytes_per_s: None,
            trust_stamps: true,
            save_every: SAVE_EVERY,
        }
    }
}

/// The state that the threads of a backup share.
struct Shared {
    repository: Repository,
    id: Arc<str>,
    options: Options,
    parent: Option<Backup>,
    rules: OnceLock<Arc<dyn FileRules>>,
    adopted: Adopted,
    progress: Arc<Progress>,
    uploads: Uploads,
    throttle: Throttle,
    next_pack: AtomicU32,
    /// Set when a thread has failed, to stop all others.
    stopped: AtomicBool,
    stats: Mutex<Stats>,
    /// Packs of older backups that this one uses.
    keeps: Mutex<Keeps>,
    began: Instant,
    runtime: Handle,
}

/// A backup in progress.
pub struct Writing {
    writer: Writer,
    shared: Arc<Shared>,
    segments: u32,
}

impl Writing {
    /// Begins a backup with an announced writer.
    pub fn begin(writer: Writer, options: Options, progress: Arc<Progress>) -> Self {
        let repository = writer.repository.clone();
        repository.store.begin_transfer(&progress);
        let uploads = Uploads::new(repository.store.clone(), Handle::current(), options.threads);
        let shared = Shared {
            id: writer.id.as_str().into(),
            throttle: Throttle::new(options.max_bytes_per_s),
            options,
            parent: writer.parent.clone(),
            rules: OnceLock::new(),
            adopted: writer.adopted.clone(),
            progress,
            uploads,
            next_pack: AtomicU32::new(0),
            stopped: AtomicBool::new(false),
            stats: Mutex::default(),
            keeps: Mutex::default(),
            began: Instant::now(),
            runtime: Handle::current(),
            repository,
        };
        Self { writer, shared: Arc::new(shared), segments: 0 }
    }

    /// Sets the engine's rules for file contents. Call it once, before anything is copied.
    pub fn set_rules(&self, rules: Arc<dyn FileRules>) {
        let _ = self.shared.rules.set(rules);
    }

    /// Copies `sources`, which are sorted by path. Returns the number of file list segments
    /// written. Any read error fails the backup.
    pub async fn copy(&mut self, sources: Vec<Source>) -> Result<u32> {
        let (shared, first) = (self.shared.clone(), self.segments);
        let copied = blocking(move || copy_all(&shared, sources, first)).await?;
        self.segments += copied;
        Ok(copied)
    }

    /// The backup's ID.
    pub fn id(&self) -> &str {
        &self.writer.id
    }

    /// The statistics so far.
    pub fn stats(&self) -> Stats {
        let mut stats = *locked(&self.shared.stats);
        stats.took_ms = u64::try_from(self.shared.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        stats
    }

    /// Publishes the backup, which makes it restorable. All objects that it references are made
    /// durable first.
    pub async fn publish(self, backup: Backup) -> Result<Backup> {
        if self.shared.is_stopped() {
            let why = "it is incomplete because it failed or was cancelled";
            return Err(Error::Refused(format!("backup {} was not published: {why}", self.id())));
        }
        self.shared.uploads.finish().await?;
        self.shared.renew().await?;
        let repository = &self.writer.repository;
        repository.store.barrier().await?;
        repository.expect_owner().await?;
        let name = names::backup(&self.writer.id);
        let outcome = Outcome::Published(Box::new(backup.clone()));
        match repository.put(Kind::Backup, &name, &outcome).await {
            Err(Error::Exists { .. }) => match repository.outcome(&self.writer.id).await? {
                // The store executed this write, but its response was lost.
                ours if ours == outcome => {}
                _ => return Err(self.writer.revoked()),
            },
            put => put?,
        }
        repository.store.barrier().await?;
        // A backup is lost without its manifest, so store a second copy for repairs.
        if let Err(error) = repository.copy_description(&self.writer.id, &outcome).await {
            tracing::warn!(
                "could not store the second copy of the manifest of backup {}: {error}",
                self.writer.id
            );
        }
        Ok(backup)
    }
}

fn copy_all(shared: &Arc<Shared>, sources: Vec<Source>, first_segment: u32) -> Result<u32> {
    let parent = shared.parent.as_ref().map(|p| Files::of(shared.repository.clone(), p));
    let attempt = shared.adopted.files(&shared.repository);
    let jobs = Mutex::new(Jobs::new(sources, parent, attempt));
    let order = Order::new(shared.clone(), first_segment);
    let threads = shared.options.threads.max(1);
    share(&mut vec![(); threads], (0..threads).map(Ok), |(), _| {
        Copier::new(shared.clone()).run(&jobs, &order).inspect_err(|_| {
            shared.stopped.store(true, Ordering::Relaxed);
            order.wake();
        })
    })?;
    order.finish()
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed) || self.progress.is_cancelled()
    }

    /// Waits until the rate limit allows that `bytes` more were read.
    fn throttle(&self, bytes: u64) {
        self.throttle.wait(bytes, || self.is_stopped());
    }

    /// Whether a file is stored in parts if it is large.
    fn may_split(&self, path: &str) -> bool {
        self.options.splits_files && self.rules.get().is_none_or(|rules| rules.may_split(path))
    }

    fn count(&self, add: impl FnOnce(&mut Stats)) {
        add(&mut locked(&self.stats));
    }

    /// Stores the pack references, if the store needs them to retain older packs for this backup.
    async fn renew(&self) -> Result<()> {
        let text = {
            let keeps = locked(&self.keeps);
            let is_wanted = self.repository.store.wants_renewals() && !keeps.is_empty();
            is_wanted.then(|| keeps.to_text())
        };
        match text {
            Some(text) => self.repository.store.put_new(&names::keeps(&self.id), text.into()).await,
            None => Ok(()),
        }
    }

    /// Starts the upload of a finished file list segment.
    fn close_segment(&self, builder: &SegmentBuilder, number: u32) -> Result<()> {
        let mut keeps = locked(&self.keeps);
        for pack in builder.packs().iter().filter(|pack| pack.backup != self.id) {
            keeps.add(&pack.backup, pack.number);
        }
        drop(keeps);
        let name = names::segment(&self.id, number);
        let object = builder.seal(&self.repository, &name);
        self.count(|stats| stats.stored_bytes += object.len() as u64);
        self.uploads.put(name, object)
    }
}
