//! The index: all packs of the repository, and the copies of each blob.
//!
//! It is compared with the store's listing when it is loaded. A pack that no readable index file
//! lists is read by its header, so neither a lost index file nor an interrupted backup loses data.

use super::{Blob, BlobKey, BlobType, FileType, Id, Objects, PackEntry, Tree, key};
use crate::Result;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    mem,
};

/// An index file is stored when it lists this many blobs.
const FILE_BLOBS: usize = 30_000;

/// The content of an index file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Vec<PackEntry>,
    /// The retired packs. `restic` ignores this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) packs_to_delete: Vec<PackEntry>,
}

impl IndexFile {
    /// Each pack, with whether it is retired.
    fn entries(self) -> impl Iterator<Item = (PackEntry, bool)> {
        let retired = self.packs_to_delete.into_iter().map(|pack| (pack, true));
        self.packs.into_iter().map(|pack| (pack, false)).chain(retired)
    }

    /// Stores the content in as many files as it needs.
    pub(crate) fn save(self, objects: &Objects) -> Result<()> {
        let (mut entries, mut part, mut blobs) = (self.entries().peekable(), Self::default(), 0);
        while let Some((pack, is_retired)) = entries.next() {
            blobs += pack.blobs.len();
            (if is_retired { &mut part.packs_to_delete } else { &mut part.packs }).push(pack);
            if blobs >= FILE_BLOBS || entries.peek().is_none() {
                objects.write_json(FileType::Index, &mem::take(&mut part))?;
                blobs = 0;
            }
        }
        Ok(())
    }
}

/// What is known of a pack without reading it, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Intact,
    /// It has the wrong size, or a verification has found damage.
    Damaged,
    Missing,
}

/// How the index files list a pack, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Listing {
    Live,
    Unlisted,
    /// It is to be deleted. No backup that began after this time (ms since 1970) refers to it.
    Retired(u64),
}

/// A pack and its state.
pub(crate) struct Pack {
    pub(crate) entry: PackEntry,
    pub(crate) health: Health,
    pub(crate) listing: Listing,
    /// The index files that list it.
    pub(crate) files: Vec<Id>,
}

impl Pack {
    /// Whether a new snapshot may refer to it.
    pub(crate) fn is_reusable(&self) -> bool {
        self.health == Health::Intact && !self.is_retired()
    }

    pub(crate) fn is_retired(&self) -> bool {
        matches!(self.listing, Listing::Retired(_))
    }
}

/// See the module documentation.
pub(crate) struct Index<'a> {
    pub(crate) objects: &'a Objects,
    /// In the order of preference: intact before damaged, and new before old.
    pub(crate) packs: Vec<Pack>,
    /// All index files.
    pub(crate) files: BTreeSet<Id>,
    /// Those of them that could not be read.
    pub(crate) unreadable: BTreeSet<Id>,
    /// The numbers of each copy's pack and blob, sorted by the blob's key.
    copies: Vec<(u32, u32)>,
}

impl<'a> Index<'a> {
    /// `damaged` has the keys of the objects in which a verification has found damage.
    pub(crate) fn load(objects: &'a Objects, damaged: &BTreeSet<String>) -> Result<Self> {
        // A pack is stored before its index file, so it is listed afterwards.
        let files = BTreeSet::from_iter(objects.list(FileType::Index)?.into_keys());
        let stored = objects.list(FileType::Pack)?;
        let pack = |entry: PackEntry, listing| {
            let health = match stored.get(&entry.id) {
                None => Health::Missing,
                Some(object) if object.bytes != entry.bytes() => Health::Damaged,
                Some(_) if damaged.contains(&key(FileType::Pack, &entry.id)) => Health::Damaged,
                Some(_) => Health::Intact,
            };
            Pack { entry, health, listing, files: Vec::new() }
        };
        let (mut packs, mut unreadable) = (BTreeMap::<Id, Pack>::new(), BTreeSet::new());
        for (ref id, file) in
            objects.read_all::<IndexFile>(FileType::Index, &Vec::from_iter(files.clone()))?
        {
            let Some(file) = file else {
                unreadable.insert(*id);
                continue;
            };
            for (entry, is_retired) in file.entries() {
                let listing = if is_retired { retirement(&entry) } else { Listing::Live };
                let mut new = pack(entry, listing);
                if let Some(known) = packs.remove(&new.entry.id) {
                    new = merge(known, new);
                }
                new.files.push(*id);
                packs.insert(new.entry.id, new);
            }
        }
        let mut unlisted = Vec::new();
        for (id, object) in stored.iter().filter(|(id, _)| !packs.contains_key(id)) {
            let entry = PackEntry::from_header(objects, *id, object.bytes)?;
            unlisted.push(pack(entry, Listing::Unlisted));
        }
        let mut packs = Vec::from_iter(packs.into_values().chain(unlisted));
        let written = |pack: &Pack| stored.get(&pack.entry.id).map(|o| o.written_unix_ms);
        packs.sort_by_cached_key(|pack| (pack.health, pack.listing, Reverse(written(pack))));
        let mut copies = Vec::new();
        for (number, pack) in (0..).zip(&packs) {
            copies.extend((0..pack.entry.blobs.len() as u32).map(|blob| (number, blob)));
        }
        let mut index = Self { objects, packs, files, unreadable, copies: Vec::new() };
        copies.sort_unstable_by_key(|copy| (index.blob(*copy).id, *copy));
        index.copies = copies;
        Ok(index)
    }

    fn blob(&self, (pack, blob): (u32, u32)) -> &Blob {
        &self.packs[pack as usize].entry.blobs[blob as usize]
    }

    /// The copies of a blob with the numbers of their packs, the preferred one first.
    pub(crate) fn copies(&self, (kind, id): BlobKey) -> impl Iterator<Item = (usize, &Blob)> {
        let first = self.copies.partition_point(|copy| self.blob(*copy).id < id);
        let later = self.copies[first..].iter().map(|copy| (copy.0 as usize, self.blob(*copy)));
        later.take_while(move |(_, blob)| blob.id == id).filter(move |(_, blob)| blob.kind == kind)
    }

    /// Reads one copy. Returns `None` if it is damaged.
    pub(crate) fn read_copy(&self, pack: usize, blob: &Blob) -> Result<Option<Vec<u8>>> {
        let pack = &self.packs[pack];
        if pack.health == Health::Missing {
            return Ok(None);
        }
        let sealed = self.objects.read(FileType::Pack, &pack.entry.id, Some(blob.range()))?;
        Ok(sealed.and_then(|sealed| blob.decode(&self.objects.cipher, &sealed)))
    }

    /// Reads a blob. Returns `None` if it has no intact copy.
    pub(crate) fn read(&self, key: BlobKey) -> Result<Option<Vec<u8>>> {
        let mut copies = self.copies(key);
        copies.find_map(|(pack, blob)| self.read_copy(pack, blob).transpose()).transpose()
    }

    /// Reads a tree. Returns `None` if it has no intact copy.
    pub(crate) fn tree(&self, id: Id) -> Result<Option<Tree>> {
        Ok(self.read((BlobType::Tree, id))?.and_then(|json| serde_json::from_slice(&json).ok()))
    }
}

fn retirement(entry: &PackEntry) -> Listing {
    let time = entry.time.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
    let unix_ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    unix_ms.map_or(Listing::Unlisted, Listing::Retired)
}

/// Combines two listings of a pack. An intact pack stays live, because a concurrent backup may have
/// listed it again. A damaged one stays retired, because an immutable store keeps old index files.
fn merge(mut known: Pack, new: Pack) -> Pack {
    let (files, health) = (mem::take(&mut known.files), known.health.max(new.health));
    let listing = match health {
        Health::Intact => known.listing.min(new.listing),
        _ => known.listing.max(new.listing),
    };
    let entry = if known.entry.blobs.is_empty() { new.entry } else { known.entry };
    Pack { entry, health, listing, files }
}
