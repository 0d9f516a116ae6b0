//! Collects the blocks that backups reference in each pack.

use super::Run;
use crate::{
    Backup, Result,
    manifest::{Block, EntryContent, PackRef},
};
use std::collections::BTreeMap;

/// The expected block IDs by offset and length. There is one ID each, unless two backups disagree.
pub(super) type BlockRefs = BTreeMap<(u64, u32), Vec<[u8; 32]>>;

#[derive(Default)]
pub(super) struct References {
    pub(super) places: BTreeMap<PackRef, BlockRefs>,
    /// The first pack that was left for the next pass because of the memory limit.
    pub(super) next: Option<PackRef>,
    count: usize,
}

impl References {
    /// Reads the file lists of `backups`, and collects the references to packs from `from` on. It
    /// covers as many packs as fit in `places_max` references, and at least one.
    pub(super) async fn gather(
        run: &mut Run,
        backups: &[Backup],
        from: Option<PackRef>,
        places_max: usize,
    ) -> Result<Self> {
        let mut references = Self::default();
        for backup in backups {
            for key in backup.file_lists() {
                run.progress.check()?;
                let segment = match run.repository.segment_at(&key).await {
                    Ok(segment) => segment,
                    Err(error) => {
                        let error = run.count_failure(error)?;
                        run.damaged(&key, &error, Some(&backup.id));
                        continue;
                    }
                };
                if from.is_none() {
                    run.count(0);
                }
                for entry in segment.entries {
                    let EntryContent::File { blocks, .. } = entry.what else { continue };
                    for block in blocks {
                        references.add(block, from.as_ref(), places_max);
                    }
                }
            }
        }
        Ok(references)
    }

    fn add(&mut self, block: Block, from: Option<&PackRef>, places_max: usize) {
        let Block::Stored { id, pack, offset, bytes } = block else { return };
        let before = from.is_some_and(|from| pack < *from);
        if before || self.next.as_ref().is_some_and(|next| pack >= *next) {
            return;
        }
        let ids = self.places.entry(pack).or_default().entry((offset, bytes)).or_default();
        if ids.contains(&id) {
            return;
        }
        ids.push(id);
        self.count += 1;
        while self.count > places_max && self.places.len() > 1 {
            let Some((pack, places)) = self.places.pop_last() else { break };
            self.count -= places.values().map(Vec::len).sum::<usize>();
            self.next = Some(pack);
        }
    }
}
