//! A quick check of the parent of a new backup: all its packs must exist, and a random sample must
//! be intact. Only [`Repository::verify`] reads all of them.

use super::{pack::check_pack, references::BlockRefs};
use crate::{Backup, Error, PackRef, Repository, Result, names};
use std::collections::{BTreeSet, HashSet};

/// The number of packs in the sample.
const READ: usize = 4;

impl Repository {
    /// Returns the first damage that a quick check of this backup finds. An error means that the
    /// store is unavailable.
    pub async fn probe(&self, backup: &Backup) -> Result<Option<String>> {
        let mut used: HashSet<PackRef> = HashSet::new();
        for number in 0..backup.sorted_segments.saturating_add(backup.late_segments) {
            match self.packs_of(&names::segment(&backup.id, number)).await {
                Ok(packs) => used.extend(packs),
                Err(error) => return wrong(error),
            }
        }
        let listed = self.store.list(names::PACKS).await?;
        let there: HashSet<&str> = listed.iter().map(|listed| listed.key.as_str()).collect();
        let used: BTreeSet<String> = used.iter().map(PackRef::name).collect();
        if let Some(lost) = used.iter().find(|name| !there.contains(name.as_str())) {
            return Ok(Some(format!("{lost} is missing")));
        }
        let mut left: Vec<String> = used.into_iter().collect();
        for _ in 0..READ.min(left.len()) {
            let name = left.swap_remove(rand::random::<u64>() as usize % left.len());
            let object = match self.store.get(&name).await {
                Ok(object) => object,
                Err(error) => return wrong(error),
            };
            let repository = self.clone();
            let checked = tokio::task::spawn_blocking(move || {
                check_pack(&repository, &name, &object, &BlockRefs::default())
            });
            let bad = checked.await.unwrap_or_else(crate::resume_panic);
            if let Some(bad) = bad {
                return Ok(Some(bad.why));
            }
        }
        Ok(None)
    }
}

fn wrong(error: Error) -> Result<Option<String>> {
    match error {
        Error::Damaged { .. } | Error::Missing { .. } | Error::Format { .. } => {
            Ok(Some(error.to_string()))
        }
        error => Err(error),
    }
}
