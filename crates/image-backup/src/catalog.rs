//! The backups of an image, and their geometry.
//!
//! A backup of an image has the manifest of a database backup. `start` is a sequence number that
//! orders the backups regardless of clocks, and `label` holds the [`Description`].

use crate::{Error, Result};
use sempre_backup::{Backup, Block, Pages, Repository};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use tokio::runtime::Handle;

/// The size of a block. It equals QEMU's default for clusters and dirty bitmaps. A scattered write
/// costs one block, and smaller blocks compress worse and need longer lists.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// The number of blocks in a page of the block list. A page is a thread's unit of work.
pub(crate) const PAGE_BLOCKS: usize = 256;
/// The part of an image that a page describes: 16 MiB.
pub(crate) const PAGE_BYTES: u64 = (PAGE_BLOCKS * BLOCK_BYTES) as u64;
/// The number of pages in a segment: 16 GiB of the image.
pub(crate) const SEGMENT_PAGES: u64 = 1024;
/// The version of the constants above and of [`Description`].
pub(crate) const FORMAT: u16 = 1;

/// The part of a manifest that is specific to images.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) format: u16,
    /// The device, file or NBD export that was read.
    pub(crate) path: String,
    /// The size of the blocks that are not zero.
    pub(crate) data_bytes: u64,
    /// The state of the dirty bitmap, from which the next backup continues.
    pub(crate) bitmap_state: Option<String>,
    /// If the backup relied on a dirty bitmap: the time of the last backup that did not (ms since
    /// 1970), and the number of backups since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_full_read: Option<(u64, u32)>,
}

/// A backup of an image.
#[derive(Clone, Debug)]
pub struct ImageBackup {
    /// The manifest. The content is that at `began_unix_ms`.
    pub manifest: Backup,
    /// The image's namespace in the repository.
    pub(crate) repository: Repository,
    pub(crate) description: Description,
}

impl ImageBackup {
    pub(crate) fn of(repository: &Repository, manifest: Backup) -> Result<Self> {
        let description = serde_json::from_str::<Description>(&manifest.label).ok();
        match description.filter(|description| description.format == FORMAT) {
            Some(description) => Ok(Self { manifest, repository: repository.clone(), description }),
            None => Err(Error::Refused(format!(
                "backup {} has a format that this version of sempre cannot read. Upgrade sempre",
                manifest.id
            ))),
        }
    }

    /// The backup's ID.
    pub fn id(&self) -> &str {
        &self.manifest.id
    }

    /// The size of the image.
    pub fn bytes(&self) -> u64 {
        self.manifest.stats.bytes
    }

    /// The size of the blocks that are not zero, which a sparse file needs.
    pub fn data_bytes(&self) -> u64 {
        self.description.data_bytes
    }

    /// The device, file or NBD export that was read.
    pub fn path(&self) -> &str {
        &self.description.path
    }

    pub(crate) fn block_list(&self, runtime: Handle) -> BlockList {
        BlockList { pages: Pages::new(&self.repository, self.id(), runtime), bytes: self.bytes() }
    }

    /// The error for a backup that contradicts its own manifest.
    pub(crate) fn wrong_length(&self) -> Error {
        Error::Refused(format!("backup {} is damaged: a block has the wrong length", self.id()))
    }
}

/// The range of an image of `bytes` that a page describes.
pub(crate) fn page_range(page: u64, bytes: u64) -> Range<u64> {
    (page * PAGE_BYTES).min(bytes)..((page + 1) * PAGE_BYTES).min(bytes)
}

/// The range of a block within the range of its page.
pub(crate) fn block_range(page: &Range<u64>, index: usize) -> Range<u64> {
    let start = page.start + (index * BLOCK_BYTES) as u64;
    start..page.end.min(start + BLOCK_BYTES as u64)
}

/// The number of blocks in a range.
pub(crate) fn block_count(range: &Range<u64>) -> usize {
    ((range.end - range.start) as usize).div_ceil(BLOCK_BYTES)
}

/// A page of a block list.
pub(crate) struct Page {
    /// Where the page itself is stored.
    pub(crate) location: Block,
    /// One entry for each block of the page's range.
    pub(crate) blocks: Vec<Block>,
}

/// Reads the block list of a backup, page by page.
pub(crate) struct BlockList {
    pages: Pages,
    bytes: u64,
}

impl BlockList {
    /// Reads a page, or returns None if the image ends before it. It blocks.
    pub(crate) fn page(&mut self, page: u64) -> sempre_backup::Result<Option<Page>> {
        let count = block_count(&page_range(page, self.bytes));
        if count == 0 {
            return Ok(None);
        }
        let (segment, index) = ((page / SEGMENT_PAGES) as u32, (page % SEGMENT_PAGES) as usize);
        let (location, mut blocks) = self.pages.read(segment, index)?;
        if location == Block::Zero {
            blocks = vec![Block::Zero; count];
        }
        if blocks.len() != count {
            let (key, why) = (format!("page {page}"), "it has the wrong length".to_owned());
            return Err(sempre_backup::Error::Damaged { key, why });
        }
        Ok(Some(Page { location, blocks }))
    }
}

/// The restorable backups of an image, oldest first.
pub async fn backups(repository: &Repository, name: &str) -> Result<Vec<ImageBackup>> {
    let image = repository.image(name)?;
    let manifests = image.backups().await?.into_iter();
    manifests.map(|manifest| ImageBackup::of(&image, manifest)).collect()
}

/// The backup with this ID or prefix. Without one, the newest that was taken by `to_unix_ms`.
pub async fn select(
    repository: &Repository,
    name: &str,
    wanted: Option<&str>,
    to_unix_ms: Option<u64>,
) -> Result<ImageBackup> {
    let image = repository.image(name)?;
    let catalog = image.catalog().await?;
    if let Some(wanted) = wanted.filter(|wanted| *wanted != "latest") {
        return ImageBackup::of(&image, image.backup(wanted).await?);
    }
    // The backup with the lost manifest may be the one that is meant.
    if let Some(id) = image.lost_manifests().await?.first().or(catalog.damaged_ids().next()) {
        return Err(Error::Refused(format!(
            "the manifest of backup {id} of image {name} is damaged or missing. Choose a backup \
             with --backup; `sempre backup list` shows the others"
        )));
    }
    if catalog.backups.is_empty() {
        let others = repository.image_names().await?.into_iter().filter(|other| other != name);
        let names = Vec::from_iter(others).join(", ");
        let known = if names.is_empty() { names } else { format!("; its images are {names}") };
        let store = repository.store.name();
        return Err(Error::Refused(format!("{store} has no backup of image `{name}`{known}")));
    }
    let first = catalog.backups[0].id.clone();
    let mut all = catalog.backups.into_iter();
    match all.rfind(|backup| to_unix_ms.is_none_or(|to| backup.began_unix_ms <= to)) {
        Some(manifest) => ImageBackup::of(&image, manifest),
        None => Err(Error::Refused(format!(
            "the time is before the first backup of image {name}, which is {first}"
        ))),
    }
}
