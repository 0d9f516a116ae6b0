//! Copies snapshots to another repository with the same master key. Packs are sent as they are, the
//! target gets its own index, and a snapshot follows only if all its blobs are there.

use crate::{
    Files, Result, Snapshot, Snapshots,
    format::{
        BlobKey, BlobType, FileType, Health, Id, Index, IndexFile, Listing, Objects, Tree, hash,
        key,
    },
    keys::Keys,
};
use sempre_backup::{
    Error as StoreError,
    copy::{Check, Transfer},
    share,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// The number of packs whose trees are read concurrently.
const THREADS: usize = 8;

/// The pack in which the target finds a blob.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Target(usize),
    Source(usize),
    Lost,
}

/// The subtrees of a tree, and the packs of the tree and of its files.
type Needs = (Vec<Id>, BTreeSet<Need>);

impl Files {
    /// Copies snapshots. Those that `target` has are completed if it has lost data.
    pub async fn copy_to(
        &self,
        mut target: Files,
        mut wanted: Vec<Snapshot>,
        transfer: Arc<Transfer>,
    ) -> Result<()> {
        if wanted.is_empty() {
            return Ok(());
        }
        self.run("copy the file backups", move |files, source| {
            let (runtime, store) = (source.runtime.clone(), target.store.clone());
            Keys::read(&target, &runtime)?.adopt(&Keys::read(files, &runtime)?.open()?.master)?;
            if transfer.options.reads_target {
                target.damaged = runtime.block_on(target.check(Arc::default()))?.known.objects;
            }
            let objects =
                Objects { store, runtime, cipher: source.cipher, written: Default::default() };
            let mut run = Run {
                from: Index::load(source, &files.damaged)?,
                to: Index::load(&objects, &target.damaged)?,
            };
            wanted.retain(|it| !target.forgotten.contains(&it.id));
            let (old, new): (Vec<_>, Vec<_>) =
                wanted.into_iter().partition(|it| transfer.has(&it.key()));
            if !new.is_empty() {
                run.copy(&new, &transfer)?;
            }
            if old.is_empty() {
                return Ok(());
            }
            run.to = Index::load(&objects, &target.damaged)?;
            if run.lacks_packs() { run.copy(&old, &transfer) } else { Ok(()) }
        })
        .await
    }
}

struct Run<'a> {
    from: Index<'a>,
    to: Index<'a>,
}

impl Run<'_> {
    fn lacks_packs(&self) -> bool {
        let intact: HashSet<_> = self
            .to
            .packs
            .iter()
            .filter(|it| it.listing == Listing::Live && it.health == Health::Intact)
            .map(|it| it.entry.id)
            .collect();
        self.from
            .packs
            .iter()
            .chain(&self.to.packs)
            .any(|it| !matches!(it.listing, Listing::Retired(_)) && !intact.contains(&it.entry.id))
    }

    fn copy(&self, wanted: &[Snapshot], transfer: &Transfer) -> Result<()> {
        let (trees, runtime) =
            (self.walk(wanted.iter().map(|it| it.tree).collect())?, &self.to.objects.runtime);
        let check: Check = Arc::new(|key, object| match key.ends_with(&hash(object).to_string()) {
            true => Ok(()),
            false => Err(StoreError::damaged(key, "its checksum is wrong")),
        });
        let all = BTreeSet::from_iter(trees.values().flat_map(|(_, needs)| needs));
        let sent = |need: &Need| match need {
            Need::Source(number) => Some(key(FileType::Pack, &self.from.packs[*number].entry.id)),
            _ => None,
        };
        let failed = runtime.block_on(
            transfer.send_or_verify(all.iter().copied().filter_map(sent).collect(), &check),
        )?;
        let failure = |need: &Need| match need {
            Need::Lost => Some("some of its data are missing or damaged".to_owned()),
            _ => failed.get(&sent(need)?).map(ToString::to_string),
        };
        let listed =
            all.into_iter().filter(|need| failure(need).is_none()).filter_map(|need| match need {
                Need::Source(number) => Some(&self.from.packs[*number]),
                Need::Target(number) => {
                    Some(&self.to.packs[*number]).filter(|it| it.listing != Listing::Live)
                }
                Need::Lost => None,
            });
        IndexFile {
            packs: listed.map(|pack| pack.entry.clone()).collect(),
            ..IndexFile::default()
        }
        .save(self.to.objects)?;
        let mut complete = Vec::new();
        for snapshot in wanted {
            match needs_of(&trees, snapshot.tree).iter().find_map(failure) {
                None => complete.push(snapshot.key()),
                // Retention has removed it meanwhile.
                Some(_)
                    if !Snapshots::read(self.from.objects, &BTreeSet::new())?
                        .readable
                        .contains(snapshot) => {}
                Some(why) => {
                    transfer.problem(format!("snapshot {} is incomplete: {why}", &snapshot.id[..8]))
                }
            }
        }
        Ok(runtime.block_on(transfer.send_remaining(complete, &check))?)
    }

    fn need(&self, blob: BlobKey) -> Need {
        let intact = |index: &Index| {
            index
                .copies(blob)
                .map(|(pack, _)| pack)
                .find(|pack| index.packs[*pack].health == Health::Intact)
        };
        intact(&self.to)
            .map(Need::Target)
            .or_else(|| intact(&self.from).map(Need::Source))
            .unwrap_or(Need::Lost)
    }

    /// Reads all trees below these, with one request for each level and pack.
    fn walk(&self, mut level: HashSet<Id>) -> Result<HashMap<Id, Needs>> {
        let mut trees = HashMap::new();
        while !level.is_empty() {
            let mut by_pack = BTreeMap::<_, Vec<_>>::new();
            for id in &level {
                by_pack
                    .entry(self.from.copies((BlobType::Tree, *id)).next().map(|(pack, _)| pack))
                    .or_default()
                    .push(*id);
            }
            let mut found = vec![Vec::new(); THREADS];
            share(&mut found, by_pack.into_iter().map(Ok), |found, (pack, ids)| {
                self.read_trees(pack, &ids).map(|it| found.extend(it))
            })?;
            trees.extend(found.into_iter().flatten());
            level = level
                .iter()
                .flat_map(|id| &trees[id].0)
                .filter(|id| !trees.contains_key(id))
                .copied()
                .collect();
        }
        Ok(trees)
    }

    fn read_trees(&self, pack: Option<usize>, ids: &[Id]) -> Result<Vec<(Id, Needs)>> {
        let blob = |id: &Id| self.from.copies((BlobType::Tree, *id)).next().map(|(_, blob)| blob);
        let span = ids
            .iter()
            .filter_map(blob)
            .map(|it| it.range())
            .reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
            .unwrap_or_default();
        let objects = self.from.objects;
        let bytes = pack
            .map(|it| {
                objects.read(FileType::Pack, &self.from.packs[it].entry.id, Some(span.clone()))
            })
            .transpose()?
            .flatten();
        let decode = |id: &Id| -> Option<Tree> {
            let blob = blob(id)?;
            let sealed = bytes
                .as_ref()?
                .get((blob.range().start - span.start) as usize..)?
                .get(..blob.length as usize)?;
            serde_json::from_slice(&blob.decode(&objects.cipher, sealed)?).ok()
        };
        let needs = |id: &Id| {
            let Some(tree) = decode(id).map_or_else(|| self.to.tree(*id), |tree| Ok(Some(tree)))?
            else {
                return Ok((*id, (Vec::new(), [Need::Lost].into())));
            };
            let chunks =
                tree.nodes.iter().flat_map(|entry| entry.chunks()).map(|id| (BlobType::Data, id));
            let needs = chunks.chain([(BlobType::Tree, *id)]).map(|blob| self.need(blob)).collect();
            Ok((*id, (tree.nodes.iter().filter_map(|entry| entry.subtree).collect(), needs)))
        };
        ids.iter().map(needs).collect()
    }
}

fn needs_of(trees: &HashMap<Id, Needs>, root: Id) -> BTreeSet<Need> {
    let (mut left, mut seen, mut all) = (vec![root], HashSet::new(), BTreeSet::new());
    while let Some((below, needs)) = left.pop().map(|id| &trees[&id]) {
        left.extend(below.iter().filter(|id| seen.insert(**id)));
        all.extend(needs);
    }
    all
}
