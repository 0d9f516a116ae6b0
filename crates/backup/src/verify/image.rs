//! Verifies the backups of an image, in memory that depends only on the number of packs.
//!
//! Every frame of a pack is authenticated, so only a truncation can go unnoticed without the block
//! list. It is therefore enough to look for the last referenced block of each pack.

use super::{Run, Verified, VerifyOptions, references::References};
use crate::{Backup, Block, Error, PackRef, Pages, Progress, Repository, Result, blocking, names};
use std::{collections::BTreeMap, sync::Arc};
use tokio::runtime::Handle;

/// The offset, size and ID of the last referenced block of each pack.
type LastBlocks = BTreeMap<PackRef, (u64, u32, [u8; 32])>;

impl Repository {
    /// Verifies the backups of all images, and adds the findings to `verified`.
    pub async fn verify_images(
        &self,
        verified: &mut Verified,
        options: VerifyOptions,
        progress: &Arc<Progress>,
    ) -> Result<()> {
        for name in self.image_names().await? {
            let found = self.image(&name)?.verify(None, options, progress.clone()).await?;
            verified.backups += found.backups;
            verified.objects += found.objects;
            verified.bytes += found.bytes;
            verified.damages.extend(found.damages);
        }
        Ok(())
    }
}

impl Run {
    pub(super) async fn image(&mut self, backups: &[Backup], packs_at_once: usize) -> Result<()> {
        let mut last = LastBlocks::new();
        let mut unreadable = Vec::new();
        for backup in backups {
            for number in 0..backup.sorted_segments {
                self.progress.check()?;
                let mut pages = Pages::new(&self.repository, &backup.id, Handle::current());
                let read = blocking(move || {
                    let failure = gather(&mut pages, number, &mut last).err();
                    (last, failure)
                });
                let read = read.await;
                self.count(0);
                last = read.0;
                if let Some(error) = read.1 {
                    unreadable.push((&backup.id, number, self.count_failure(error)?));
                }
            }
        }
        let mut references = References::default();
        for (pack, (offset, bytes, id)) in last {
            references.places.insert(pack, [((offset, bytes), vec![id])].into());
        }
        let mut bad = BTreeMap::new();
        self.packs(references, packs_at_once, &mut bad).await?;
        for backup in backups.iter().filter(|_| !bad.is_empty()) {
            for number in 0..backup.sorted_segments {
                // An unreadable segment is reported below.
                let packs = self.repository.packs_of(&names::segment(&backup.id, number)).await;
                for key in packs.unwrap_or_default().iter().map(PackRef::name) {
                    if let Some(bad) = bad.get(&key) {
                        self.damaged(&key, &bad.why, Some(&backup.id));
                    }
                }
            }
        }
        for (backup, number, error) in unreadable {
            let key = match &error {
                Error::Damaged { key, .. } | Error::Missing { key, .. } => key.clone(),
                _ => names::segment(backup, number),
            };
            self.damaged(names::split_namespace(&key).1, &error, Some(backup));
        }
        Ok(())
    }
}

/// Adds the pages of a segment and their blocks. It continues after a damaged page, and returns the
/// first error.
fn gather(pages: &mut Pages, segment: u32, last: &mut LastBlocks) -> Result<()> {
    let mut add = |block| {
        if let Block::Stored { id, pack, offset, bytes } = block {
            let known = last.entry(pack).or_default();
            *known = (offset, bytes, id).max(*known);
        }
    };
    let mut result = Ok(());
    for (index, page) in pages.of_segment(segment)?.to_vec().into_iter().enumerate() {
        add(page);
        match pages.read(segment, index) {
            Ok((_, blocks)) => blocks.into_iter().for_each(&mut add),
            Err(error) if error.is_damage() => result = result.and(Err(error)),
            Err(error) => return Err(error),
        }
    }
    result
}
