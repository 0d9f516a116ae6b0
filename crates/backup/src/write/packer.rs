//! Packs: each thread appends its new blocks to a pack until that is large enough to upload.

use super::{Shared, is_zero};
use crate::{
    Block, Error, Result, Store,
    alarm::{compresses_well, is_incompressible},
    manifest::PackRef,
    seal::{Compressor, Kind, Sealer},
};
use bytes::Bytes;
use sempre_fs_util::locked;
use std::{
    sync::{Arc, Mutex, atomic::Ordering},
    time::Instant,
};
use tokio::{runtime::Handle, sync::Semaphore, task::JoinSet};

/// A pack is closed at this size, at which disks and object stores reach their full throughput.
const PACK_BYTES: usize = 16 << 20;
/// The number of uploads in flight, which are held in memory, is at least this.
const UPLOADS_MIN: usize = 3;

/// The uploads in flight.
pub(super) struct Uploads {
    store: Arc<dyn Store>,
    runtime: Handle,
    permits: Arc<Semaphore>,
    running: Mutex<JoinSet<Result<()>>>,
}

impl Uploads {
    pub(super) fn new(store: Arc<dyn Store>, runtime: Handle, threads: usize) -> Self {
        let permits = Arc::new(Semaphore::new(threads.max(UPLOADS_MIN)));
        Self { store, runtime, permits, running: Mutex::default() }
    }

    /// Starts an upload, and blocks while too many are in flight. Fails if an earlier upload
    /// failed.
    pub(super) fn put(&self, name: String, object: Bytes) -> Result<()> {
        let permit = self.runtime.block_on(self.permits.clone().acquire_owned());
        let store = self.store.clone();
        let mut running = locked(&self.running);
        while let Some(done) = running.try_join_next() {
            joined(done)?;
        }
        running.spawn_on(
            async move {
                let _permit = permit;
                store.put_new(&name, object).await
            },
            &self.runtime,
        );
        Ok(())
    }

    /// Waits for all uploads.
    pub(super) async fn finish(&self) -> Result<()> {
        let mut running = std::mem::take(&mut *locked(&self.running));
        while let Some(done) = running.join_next().await {
            joined(done)?;
        }
        Ok(())
    }

    /// Waits for all uploads, even if some fail.
    pub(super) async fn drain(&self) {
        let mut running = std::mem::take(&mut *locked(&self.running));
        while running.join_next().await.is_some() {}
    }
}

fn joined(done: std::result::Result<Result<()>, tokio::task::JoinError>) -> Result<()> {
    done.unwrap_or_else(|e| Err(Error::Refused(format!("an upload ended early: {e}"))))
}

/// Fills packs.
pub(super) struct Packer {
    shared: Arc<Shared>,
    compressor: Compressor,
    open: Option<(PackRef, Sealer)>,
    opened: Instant,
    /// The size at which a pack is closed.
    limit: usize,
}

impl Packer {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let compressor = Compressor::new(shared.options.level);
        Self { shared, compressor, open: None, opened: Instant::now(), limit: PACK_BYTES }
    }

    /// Closes packs at this size, if it is less than the usual one.
    pub(super) fn limit(self, bytes: usize) -> Self {
        Self { limit: bytes.min(PACK_BYTES), ..self }
    }

    /// Stores a block, unless it is zero, or equal to the block at the same offset in the parent or
    /// in an adopted pack of a failed attempt. The parent's last block may have been a partial one,
    /// so `is_full` says whether their sizes can be compared.
    pub(super) fn store(
        &mut self,
        block: &[u8],
        (parent, is_full): (Option<&Block>, bool),
        attempt: Option<&Block>,
    ) -> Result<Block> {
        if is_zero(block) {
            return Ok(Block::Zero);
        }
        let id = self.shared.repository.block_id(block);
        let is_it = |known: &&Block| matches!(known, Block::Stored { id: of, .. } if *of == id);
        if let Some(known) = parent.filter(is_it) {
            return Ok(known.clone());
        }
        let (pack, offset, bytes) = match attempt.filter(is_it) {
            Some(Block::Stored { pack, offset, bytes, .. }) if self.shared.adopted.has(pack) => {
                self.shared.count(|stats| stats.adopted_bytes += block.len() as u64);
                (pack.clone(), *offset, *bytes)
            }
            _ => self.push(block)?,
        };
        let (length, is_noise) = (block.len() as u64, is_incompressible(block.len(), bytes));
        self.shared.count(|stats| {
            stats.new_bytes += length;
            stats.noise_bytes += if is_noise { length } else { 0 };
            if let Some(Block::Stored { bytes: before, .. }) = parent.filter(|_| is_full) {
                let has_turned = is_noise && compresses_well(block.len(), *before);
                stats.rewritten_bytes += length;
                stats.turned_bytes += if has_turned { length } else { 0 };
            }
        });
        Ok(Block::Stored { id, pack, offset, bytes })
    }

    /// Adds a block. Returns its pack, and its offset and size there.
    pub(super) fn push(&mut self, block: &[u8]) -> Result<(PackRef, u64, u32)> {
        let shared = &self.shared;
        let (pack, sealer) = self.open.get_or_insert_with(|| {
            let number = shared.next_pack.fetch_add(1, Ordering::Relaxed);
            let pack = PackRef { backup: shared.id.clone(), number };
            let sealer = Sealer::new(&shared.repository.keys, Kind::Pack, &pack.name());
            (pack, sealer)
        });
        let place = sealer.push(block, &mut self.compressor);
        let pack = pack.clone();
        if sealer.bytes() >= self.limit || self.opened.elapsed() >= shared.options.save_every {
            self.close()?;
        }
        Ok((pack, place.offset, place.bytes))
    }

    /// Starts the upload of the current pack.
    pub(super) fn close(&mut self) -> Result<()> {
        self.opened = Instant::now();
        let Some((pack, sealer)) = self.open.take() else { return Ok(()) };
        let object = sealer.finish();
        self.shared.count(|stats| stats.stored_bytes += object.len() as u64);
        self.shared.uploads.put(pack.name(), object)
    }
}
