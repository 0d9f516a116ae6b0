//! Pages of an image's block list.

use crate::{Block, Entry, EntryContent, Error, Fetcher, Repository, Result, Segment, names};
use tokio::runtime::Handle;

/// Reads the pages of a backup of an image. It holds one segment, and reads ahead in it.
pub struct Pages {
    repository: Repository,
    backup: String,
    runtime: Handle,
    fetcher: Fetcher,
    /// The number of the segment that was used last, and its pages.
    segment: Option<(u32, Vec<Block>)>,
}

impl Pages {
    /// The methods block, so their thread must not be one that drives `runtime`.
    pub fn new(repository: &Repository, backup: &str, runtime: Handle) -> Self {
        let fetcher = Fetcher::new(repository.clone(), runtime.clone());
        let (repository, backup) = (repository.clone(), backup.to_owned());
        Self { repository, backup, runtime, fetcher, segment: None }
    }

    /// The locations of a segment's pages.
    pub fn of_segment(&mut self, number: u32) -> Result<&[Block]> {
        if self.segment.as_ref().is_none_or(|(known, _)| *known != number) {
            let name = names::segment(&self.backup, number);
            let segment = self.runtime.block_on(self.repository.segment_at(&name))?;
            self.segment = Some((number, only_file(&name, segment)?));
        }
        Ok(self.segment.as_ref().map_or(&[], |(_, pages)| pages))
    }

    /// The location of a page, and its blocks. A page of zeros has no blocks.
    pub fn read(&mut self, segment: u32, index: usize) -> Result<(Block, Vec<Block>)> {
        self.of_segment(segment)?;
        let pages = self.segment.as_ref().map_or(&[][..], |(_, pages)| pages);
        let blocks = match pages.get(index) {
            None => {
                let name = names::segment(&self.backup, segment);
                return Err(Error::damaged(&name, "it has too few pages"));
            }
            Some(Block::Zero) => Vec::new(),
            Some(Block::Stored { pack, .. }) => {
                let name = pack.name();
                only_file(&name, Segment::from_plain(&name, self.fetcher.block(pages, index)?)?)?
            }
        };
        Ok((pages[index].clone(), blocks))
    }
}

fn only_file(name: &str, segment: Segment) -> Result<Vec<Block>> {
    match <[Entry; 1]>::try_from(segment.entries) {
        Ok([Entry { what: EntryContent::File { blocks, .. }, .. }]) => Ok(blocks),
        _ => Err(Error::damaged(name, "it is not a part of an image")),
    }
}
