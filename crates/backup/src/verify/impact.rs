//! Finds the backups affected by corrupt packs.

use super::{AffectedBackup, Bad, Damage, Run};
use crate::{
    Backup, Result,
    manifest::{Block, EntryContent, Part},
};
use std::collections::{BTreeMap, BTreeSet};

impl Run {
    /// If any pack is damaged, reads the file lists again and counts the files with a bad block.
    pub(super) async fn find_affected_backups(
        &mut self,
        backups: &[Backup],
        bad: BTreeMap<String, Bad>,
    ) -> Result<()> {
        if bad.is_empty() {
            return Ok(());
        }
        let mut harmed: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
        for backup in backups {
            // A file counts once, also if several of its parts are affected.
            let mut large = std::collections::BTreeSet::new();
            for key in backup.file_lists() {
                // An unreadable segment has already been reported.
                let Ok(segment) = self.repository.segment_at(&key).await else { continue };
                for entry in segment.entries {
                    let EntryContent::File { blocks, part, .. } = entry.what else { continue };
                    for key in packs_harming(&blocks, &bad) {
                        if part == Part::WHOLE || large.insert((key, entry.path.clone())) {
                            *harmed.entry(key).or_default().entry(&backup.id).or_default() += 1;
                        }
                    }
                }
            }
        }
        for (key, Bad { why, .. }) in &bad {
            let affected = harmed.get(key.as_str()).into_iter().flatten();
            let affected = affected.map(|(id, files)| AffectedBackup {
                backup: (*id).to_owned(),
                files: Some(*files),
            });
            let (key, why) = (key.clone(), why.clone());
            self.found.damages.push(Damage { key, why, affected: affected.collect() });
        }
        Ok(())
    }
}

fn packs_harming<'a>(blocks: &[Block], bad: &'a BTreeMap<String, Bad>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    for block in blocks {
        let Block::Stored { pack, offset, .. } = block else { continue };
        if let Some((key, Bad { places, .. })) = bad.get_key_value(&pack.name())
            && places.as_ref().is_none_or(|places| places.contains(offset))
        {
            found.insert(key.as_str());
        }
    }
    found
}
