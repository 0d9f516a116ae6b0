//! Finds the blocks that belong to WiredTiger's last checkpoint.
//!
//! `WiredTiger.turtle` has the checkpoint of the metadata file, which is a tree with the checkpoint
//! of every other file. A file's checkpoint has a list of the extents that its blocks occupy.

use super::block::{Address, BlockFile, HEADER, UNIT, u32_at};
use anyhow::{Context, Result, bail, ensure};
use sempre_engine::scrub::files::Part;
use sempre_fs_util::if_found;
use sempre_model::integrity::Damage;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    ops::Range,
    path::{Path, PathBuf},
};

const METADATA: &str = "WiredTiger.wt";
/// The first number of a list of extents.
const EXTENT_LIST_MARK: u64 = 71_002;
/// The types of the inner pages and the leaves of a tree.
const INNER_PAGE: u8 = 6;
const LEAF_PAGE: u8 = 7;
/// The page flags for compression and encryption, and the one for details of truncated pages.
const TRANSFORMED: u8 = 0x09;
const HAS_TRUNCATIONS: u8 = 0x20;

/// The error for files that cannot be interpreted, although no checksum fails.
#[derive(Debug)]
pub struct UnknownFormat;

impl fmt::Display for UnknownFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the format is unknown; sempre cannot verify encrypted files, or those of this version of MongoDB")
    }
}

/// Consumes packed values. Each method returns `None` for an unknown format.
struct Packed<'a>(&'a [u8]);

impl<'a> Packed<'a> {
    fn bytes(&mut self, count: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count.try_into().ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        Some(self.bytes(1)?[0])
    }

    /// The first byte gives the length, and each length continues the range of the shorter one.
    fn number(&mut self) -> Option<u64> {
        let first = u64::from(self.byte()?);
        match first {
            0x80..=0xbf => Some(first & 0x3f),
            0xc0..=0xdf => Some(((first & 0x1f) << 8) + u64::from(self.byte()?) + 64),
            0xe0..=0xe8 => {
                let bytes = self.bytes(first & 0x0f)?.iter();
                bytes.fold(0_u64, |all, byte| (all << 8) | u64::from(*byte)).checked_add(8256)
            }
            _ => None,
        }
    }

    /// An address. The inner `None` is the address of nothing.
    fn address(&mut self) -> Option<Option<Address>> {
        let offset = self.number()?.checked_add(1)?.checked_mul(UNIT)?;
        let (size, checksum) = (self.number()?.checked_mul(UNIT)?, self.number()?.try_into().ok()?);
        Some((size > 0).then_some(Address { offset, size, checksum }))
    }

    /// The next cell of a page of a tree.
    fn cell(&mut self, page_flags: u8) -> Option<Cell<'a>> {
        let first = self.byte()?;
        // A short cell has its length in the first byte.
        let short = u64::from(first >> 2);
        match first & 3 {
            1 => return Some(Cell::Key(0, self.bytes(short)?)),
            2 => return Some(Cell::Key(self.byte()?.into(), self.bytes(short)?)),
            3 => return Some(Cell::Value(self.bytes(short)?)),
            _ => {}
        }
        let (kind, has_times, has_count) = (first >> 4, first & 8 != 0, first & 4 != 0);
        let prefix = if kind == 7 { self.byte()?.into() } else { 0 };
        // One bit announces each timestamp or transaction ID.
        let times = if has_times { self.byte()? & 0x7e } else { 0 };
        let truncation = if kind == 0 && page_flags & HAS_TRUNCATIONS != 0 { 3 } else { 0 };
        for _ in 0..times.count_ones() + truncation + u32::from(has_count) {
            self.number()?;
        }
        let is_long = matches!(kind, 5 | 7) || (kind == 8 && !has_times && !has_count);
        let length = self.number()?.checked_add(if is_long { 64 } else { 0 })?;
        let (data, is_removed) = (self.bytes(length)?, times & 0x50 != 0);
        Some(match kind {
            1..=3 => Cell::Child(Packed(data).address()??),
            5 | 7 => Cell::Key(prefix, data),
            0 => Cell::Removed,
            8 | 10 if is_removed => Cell::Removed,
            8 => Cell::Value(data),
            10 => Cell::LargeValue(Packed(data).address()??),
            _ => return None,
        })
    }
}

enum Cell<'a> {
    /// The number of bytes that the key shares with the previous one, and the rest.
    Key(usize, &'a [u8]),
    Value(&'a [u8]),
    LargeValue(Address),
    Child(Address),
    Removed,
}

/// A checkpoint of one file.
struct FileCheckpoint {
    root: Option<Address>,
    /// The lists of the extents that are in use, and of those that are free.
    used: Option<Address>,
    free: Option<Address>,
    bytes: u64,
}

/// The checkpoints in the configuration of a file, oldest first. `None` for an unknown format.
fn checkpoints_in(configuration: &str) -> Option<Vec<FileCheckpoint>> {
    let parse = |rest: &str| {
        let bytes = hex::decode(rest.split('"').next()?).ok()?;
        let mut packed = Packed(&bytes);
        packed.byte().filter(|version| *version == 1)?;
        let (root, used, free) = (packed.address()?, packed.address()?, packed.address()?);
        let (_discarded, _file_bytes) = (packed.address()?, packed.number()?);
        Some(FileCheckpoint { root, used, free, bytes: packed.number()? })
    };
    // An empty file has a checkpoint without an address.
    let addresses = configuration.split("(addr=\"").skip(1);
    addresses.filter(|rest| !rest.starts_with('"')).map(parse).collect()
}

fn extents_in(block: &[u8]) -> Option<Vec<Range<u64>>> {
    let (mut packed, mut extents) = (Packed(&block[HEADER..]), Vec::new());
    if (packed.number()?, packed.number()?) != (EXTENT_LIST_MARK, 0) {
        return None;
    }
    loop {
        match (packed.number()?, packed.number()?) {
            (0, _) => return Some(extents),
            (offset, size) => extents.push(offset..offset.checked_add(size)?),
        }
    }
}

/// A checkpoint of all files. What it finds is valid only while it [is the last](Self::is_last),
/// because the server reuses its blocks afterwards.
pub struct Checkpoint {
    data_dir: PathBuf,
    turtle: String,
    files: BTreeMap<String, Vec<FileCheckpoint>>,
    /// The amount that each file has in use, bytes.
    pub sizes: BTreeMap<String, u64>,
    /// The blocks of the metadata that fail. The files that they describe are missing here.
    damaged_metadata: BTreeSet<u64>,
}

/// The text that names the last checkpoint. `None` if the directory has no database.
pub fn read_turtle(data_dir: &Path) -> Result<Option<String>> {
    let path = data_dir.join("WiredTiger.turtle");
    if_found(fs::read_to_string(&path)).with_context(|| format!("cannot read {}", path.display()))
}

impl Checkpoint {
    /// Reads the metadata of the checkpoint that `turtle` names.
    pub fn read(data_dir: &Path, turtle: &str) -> Result<Self> {
        let mut checkpoint = Self {
            data_dir: data_dir.to_owned(),
            turtle: turtle.to_owned(),
            files: BTreeMap::new(),
            sizes: BTreeMap::new(),
            damaged_metadata: BTreeSet::new(),
        };
        checkpoint.read_metadata().with_context(|| format!("cannot read {METADATA}"))?;
        Ok(checkpoint)
    }

    /// Whether this text of `WiredTiger.turtle` names it.
    pub fn is_last(&self, turtle: &str) -> bool {
        self.turtle == turtle
    }

    fn add(&mut self, file: &str, configuration: &str) -> Result<()> {
        // A user can create a collection with another unit.
        if configuration.contains("allocation_size=4KB,") {
            let checkpoints = checkpoints_in(configuration).context(UnknownFormat)?;
            self.sizes.insert(file.into(), UNIT + checkpoints.last().map_or(0, |it| it.bytes));
            self.files.insert(file.into(), checkpoints);
        }
        Ok(())
    }

    fn read_metadata(&mut self) -> Result<()> {
        self.add(METADATA, &self.turtle.clone())?;
        let last = self.files.get(METADATA).context(UnknownFormat)?.last();
        let mut pending = Vec::from_iter(last.and_then(|checkpoint| checkpoint.root));
        let mut file = BlockFile::open(&self.data_dir.join(METADATA))?.context("it is missing")?;
        while let Some(address) = pending.pop() {
            let Some(page) = self.metadata_block(&mut file, address)? else { continue };
            ensure!(matches!(page[24], INNER_PAGE | LEAF_PAGE), UnknownFormat);
            let (mut cells, mut key) = (Packed(&page[HEADER..]), Vec::new());
            for _ in 0..u32_at(&page, 20) {
                let value = match cells.cell(page[25]).context(UnknownFormat)? {
                    Cell::Key(prefix, rest) => {
                        key.truncate(prefix);
                        key.extend_from_slice(rest);
                        None
                    }
                    Cell::Child(child) => {
                        pending.push(child);
                        None
                    }
                    Cell::Value(value) => Some(value.to_vec()),
                    Cell::LargeValue(address) => {
                        self.metadata_block(&mut file, address)?.map(|it| it[HEADER..].to_vec())
                    }
                    Cell::Removed => None,
                };
                if let (Some(name), Some(value)) = (key.strip_prefix(b"file:"), value) {
                    let name = String::from_utf8_lossy(name);
                    self.add(name.trim_end_matches('\0'), &String::from_utf8_lossy(&value))?;
                }
            }
        }
        Ok(())
    }

    fn metadata_block(&mut self, file: &mut BlockFile, at: Address) -> Result<Option<Vec<u8>>> {
        let block = file.block(at)?;
        match &block {
            Some(block) => ensure!(block[25] & TRANSFORMED == 0, UnknownFormat),
            None => self.damaged_metadata.extend([at.offset]),
        }
        Ok(block)
    }

    /// `None` if the file is gone or not part of the checkpoint.
    fn open(&self, name: &str) -> Result<Option<Opened>> {
        let Some(checkpoints) = self.files.get(name) else { return Ok(None) };
        let Some(mut file) = BlockFile::open(&self.data_dir.join(name))? else { return Ok(None) };
        let (mut extents, mut damaged) = (Vec::new(), BTreeSet::new());
        if !file.has_intact_description()? {
            damaged.insert(0);
        }
        if name == METADATA {
            damaged.extend(&self.damaged_metadata);
        }
        for address in checkpoints.iter().filter_map(|checkpoint| checkpoint.used) {
            match file.block(address)? {
                Some(list) => extents.extend(extents_in(&list).context(UnknownFormat)?),
                None => damaged.extend([address.offset]),
            }
        }
        if let Some(last) = checkpoints.last() {
            for address in [last.root, last.free].into_iter().flatten() {
                damaged.extend(file.block(address)?.is_none().then_some(address.offset));
            }
        }
        extents.sort_by_key(|extent: &Range<u64>| extent.start);
        Ok(Some(Opened { file, extents, damaged }))
    }

    /// Verifies about `budget_bytes` of a file from `from` on, which may be inside a block.
    pub fn verify(&self, name: &str, from: u64, budget_bytes: u64) -> Result<Part> {
        let Some(Opened { mut file, extents, mut damaged }) = self.open(name)? else {
            return Ok(Part::default());
        };
        let mut part = Part::default();
        match from {
            0 => part.bytes = UNIT,
            _ => damaged.clear(),
        }
        'extents: for extent in extents.iter().filter(|extent| extent.end > from) {
            let mut offset = extent.start.max(from - from % UNIT);
            while offset < extent.end {
                if part.bytes >= budget_bytes.max(1) {
                    part.next = Some(offset);
                    break 'extents;
                }
                file.read_ahead_to(extent.end.min(offset.saturating_add(budget_bytes)));
                let end = match file.end_of_block(extent, offset)? {
                    Some(end) => end,
                    None => {
                        damaged.insert(offset);
                        file.skip_damage(extent, offset)?
                    }
                };
                part.bytes += end - offset;
                offset = end;
            }
        }
        part.damage = damaged.into_iter().map(|offset| Damage::new(name, Some(offset))).collect();
        Ok(part)
    }

    /// Whether the checkpoint has a damaged block at this offset of a file.
    pub fn is_damaged(&self, name: &str, offset: u64) -> Result<bool> {
        let Some(Opened { mut file, extents, damaged }) = self.open(name)? else {
            if !self.damaged_metadata.is_empty() && self.data_dir.join(name).exists() {
                bail!("cannot verify {name}, because {METADATA} is damaged");
            }
            return Ok(false);
        };
        Ok(damaged.contains(&offset)
            || match extents.iter().find(|extent| extent.contains(&offset)) {
                Some(extent) => file.end_of_block(extent, offset)?.is_none(),
                None => false,
            })
    }
}

/// A file of a checkpoint.
struct Opened {
    file: BlockFile,
    /// The ranges that are in use, in order.
    extents: Vec<Range<u64>>,
    /// The offsets of the blocks that describe the file, and fail.
    damaged: BTreeSet<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_format_is_told_from_other_errors() {
        let read = |turtle| Checkpoint::read(Path::new("/nonexistent"), turtle).err().unwrap();
        assert!(read("allocation_size=4KB,checkpoint=(C.1=(addr=\"02\"))").is::<UnknownFormat>());
        assert!(!read("allocation_size=4KB,").is::<UnknownFormat>());
    }

    #[test]
    fn checkpoint_of_mongodb_8_gives_its_blocks_and_another_version_is_refused() {
        let address = "8981e401d7064c9581e431cb0a309681e434426b60808080e3016fc0e26fc0";
        let configuration = |version| format!("checkpoint=(C.9=(addr=\"{version}{address}\"))");
        let checkpoints = checkpoints_in(&configuration("01")).unwrap();
        let root = Address { offset: 10 * UNIT, size: UNIT, checksum: 0x01d7_064c + 8256 };
        assert_eq!((checkpoints[0].root, checkpoints[0].bytes), (Some(root), 9 * UNIT));
        assert_eq!(checkpoints[0].used.map(|list| list.offset), Some(22 * UNIT));
        assert!(checkpoints_in(&configuration("02")).is_none());
        assert!(checkpoints_in("checkpoint=(C.1=(addr=\"\",order=1))").unwrap().is_empty());
    }
}
