//! Verification: reads every pack, and names the files that cannot be restored. It never writes.

use crate::{
    Files, Result, Snapshots,
    findings::Findings,
    format::{
        BlobKey, BlobType, FileType, Health, Id, Index, Listing, Objects, directory, hash, key,
    },
    keys::Keys,
};
use sempre_backup::{KnownDamage, Progress, share};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// The number of packs that are read concurrently.
const THREADS: usize = 2;

/// Result of a repository check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Number of snapshots checked.
    pub snapshots: usize,
    /// Descriptions of the damage that needs a repair.
    pub damages: Vec<String>,
    /// The objects that no backup may reuse, and the snapshots that lack data.
    pub known: KnownDamage,
}

impl Files {
    /// Reads every object and reports the damage found.
    pub async fn check(&self, progress: Arc<Progress>) -> Result<Checked> {
        if !self.exist().await? {
            return Ok(Checked::default());
        }
        self.run("verify the file backups", move |files, objects| check(files, objects, &progress))
            .await
    }
}

fn check(files: &Files, objects: &Objects, progress: &Progress) -> Result<Checked> {
    let snapshots = Snapshots::read(objects, &files.forgotten)?;
    let index = Index::load(objects, &files.damaged)?;
    let bad = read_packs(&index, progress)?;
    let mut run = Run { index: &index, bad, visited: HashMap::new(), lacks_index: false };
    let mut checked = Checked { snapshots: snapshots.readable.len(), ..Checked::default() };
    for snapshot in &snapshots.readable {
        let mut lost = Findings::default();
        lost.add_below("", run.lost_in(snapshot.tree)?);
        if let Some(text) = lost.describe(&format!("snapshot {} has lost", &snapshot.id[..8])) {
            checked.damages.push(text);
            checked.known.backups.insert(snapshot.id.clone());
        }
    }
    for id in snapshots.unreadable {
        checked.damages.push(format!("snapshot {id} is unreadable"));
        checked.known.backups.insert(id);
    }
    let mut damaged = Findings::default();
    Keys::read(files, &objects.runtime)?.damage(&objects.cipher).for_each(|key| damaged.add(key));
    for pack in run.bad.keys().map(|number| &index.packs[*number]) {
        let name = key(FileType::Pack, &pack.entry.id);
        if pack.listing == Listing::Live {
            damaged.add(&name);
        }
        checked.known.objects.insert(name);
    }
    // A concurrent collection replaces index files.
    if objects.list(FileType::Index)?.keys().eq(&index.files) {
        index.unreadable.iter().for_each(|id| damaged.add(key(FileType::Index, id)));
        if run.lacks_index && index.unreadable.is_empty() && damaged.count == 0 {
            damaged.add(format!("a file in {}", directory(FileType::Index)));
        }
    }
    checked.damages.extend(damaged.describe("objects are damaged or missing"));
    Ok(checked)
}

/// For each damaged pack by number, the offsets of its damaged blobs.
type BadPacks = BTreeMap<usize, BTreeSet<u32>>;

fn read_packs(index: &Index, progress: &Progress) -> Result<BadPacks> {
    progress.expect(index.packs.iter().map(|pack| pack.entry.bytes()).sum());
    let mut found = vec![BadPacks::new(); THREADS];
    share(&mut found, index.packs.iter().enumerate().map(Result::Ok), |bad, (number, pack)| {
        progress.check()?;
        let whole = match pack.health {
            Health::Missing => None,
            _ => index.objects.read(FileType::Pack, &pack.entry.id, None)?,
        };
        if whole.as_ref().is_none_or(|whole| hash(whole) != pack.entry.id) {
            bad.entry(number).or_default();
        }
        for blob in &pack.entry.blobs {
            let range = blob.range().start as usize..blob.range().end as usize;
            let content = match &whole {
                Some(whole) => whole.get(range).and_then(|b| blob.decode(&index.objects.cipher, b)),
                // A bad sector fails the read of the whole pack.
                None => index.read_copy(number, blob)?,
            };
            if content.is_none() {
                bad.entry(number).or_default().insert(blob.offset);
            }
        }
        progress.advance(pack.entry.bytes());
        Ok(())
    })?;
    Ok(found.into_iter().flatten().collect())
}

/// The search for lost files.
struct Run<'a> {
    index: &'a Index<'a>,
    bad: BadPacks,
    /// The lost entries of each tree that was visited. Snapshots share most trees.
    visited: HashMap<Id, Findings>,
    /// Whether a needed blob is only in a pack that no index file lists. `restic` cannot find it.
    lacks_index: bool,
}

impl Run<'_> {
    fn is_intact(&mut self, key: BlobKey) -> bool {
        let mut best = None;
        for (pack, blob) in self.index.copies(key) {
            if !self.bad.get(&pack).is_some_and(|bad| bad.contains(&blob.offset)) {
                best = best.or(Some(self.index.packs[pack].listing));
            }
        }
        self.lacks_index |= best == Some(Listing::Unlisted);
        best.is_some()
    }

    fn lost_in(&mut self, id: Id) -> Result<&Findings> {
        if !self.visited.contains_key(&id) {
            let mut lost = Findings::default();
            let tree = self.index.tree(id)?.filter(|_| self.is_intact((BlobType::Tree, id)));
            if tree.is_none() {
                lost.add("*");
            }
            for entry in tree.unwrap_or_default().nodes {
                if let Some(subtree) = entry.subtree {
                    lost.add_below(entry.name().display(), self.lost_in(subtree)?);
                } else if !entry.chunks().all(|id| self.is_intact((BlobType::Data, id))) {
                    lost.add(entry.name().display());
                }
            }
            self.visited.insert(id, lost);
        }
        Ok(&self.visited[&id])
    }
}
