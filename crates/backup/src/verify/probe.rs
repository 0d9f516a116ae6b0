//! A quick check of the parent of a new backup: all its packs must exist, and a random sample must
//! be intact. Only [`Repository::verify`] reads all of them.

use super::{pack::check_pack, references::BlockRefs};
use crate::{Backup, Error, PackRef, Repository, Result, blocking, concurrently, names};
use std::collections::{BTreeSet, HashSet};

/// The number of packs in the sample.
const READ: usize = 4;

impl Repository {
    /// The keys of the packs that a backup uses. It fails if one is missing.
    pub(crate) async fn existing_packs(&self, backup: &Backup) -> Result<BTreeSet<String>> {
        let lists = backup.file_lists();
        let used = concurrently(lists.iter().map(|list| self.packs_of(list))).await?.concat();
        let prefix = |pack: &PackRef| format!("{}{}/", names::PACKS, pack.backup);
        let prefixes = BTreeSet::from_iter(used.iter().map(prefix));
        let listed = concurrently(prefixes.iter().map(|prefix| self.store.list(prefix))).await?;
        let there: HashSet<&str> = listed.iter().flatten().map(|l| l.key.as_str()).collect();
        let used: BTreeSet<String> = used.iter().map(PackRef::name).collect();
        match used.iter().find(|name| !there.contains(name.as_str())) {
            Some(key) => Err(self.missing(key)),
            None => Ok(used),
        }
    }

    /// Returns the first damage that a quick check of this backup finds. An error means that the
    /// store is unavailable.
    pub async fn probe(&self, backup: &Backup) -> Result<Option<String>> {
        let used = match self.existing_packs(backup).await {
            Ok(used) => used,
            Err(Error::Missing { key, .. }) => return Ok(Some(format!("{key} is missing"))),
            Err(error) => return wrong(error),
        };
        let mut left: Vec<String> = used.into_iter().collect();
        for _ in 0..READ.min(left.len()) {
            let name = left.swap_remove(rand::random::<u64>() as usize % left.len());
            let object = match self.store.get(&name).await {
                Ok(object) => object,
                Err(error) => return wrong(error),
            };
            let repository = self.clone();
            let check = move || check_pack(&repository, &name, &object, &BlockRefs::default());
            if let Some(bad) = blocking(check).await {
                return Ok(Some(bad.why));
            }
        }
        Ok(None)
    }
}

fn wrong(error: Error) -> Result<Option<String>> {
    if error.is_damage() { Ok(Some(error.to_string())) } else { Err(error) }
}
