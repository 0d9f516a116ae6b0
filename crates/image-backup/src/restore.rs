//! Restores a backup of an image. Threads take one page at a time.

use crate::{
    Error, ImageBackup, Result, Target,
    catalog::{PAGE_BYTES, block_range, page_range},
};
use sempre_backup::{Block, Fetcher, Progress, blocking, share};
use std::{ops::Range, sync::Arc};
use tokio::runtime::Handle;

/// The limit on threads, each of which holds up to 16 MB. S3 always gets as many, because they wait
/// for their requests most of the time.
const THREADS_MAX: usize = 8;

/// Writes the image to `target`, durably. Damaged blocks become zeros, and give
/// [`Error::Incomplete`]. After an error, a new file does not have its name, and a device may be
/// partly overwritten ([`Target::is_touched`]).
pub async fn restore(
    backup: &ImageBackup,
    target: Arc<Target>,
    threads: usize,
    progress: Arc<Progress>,
) -> Result<()> {
    // A device keeps its content if a quick check already shows that the restore would fail.
    if target.is_device()
        && let Some(why) = backup.repository.probe(&backup.manifest).await?
    {
        return Err(Error::Refused(format!(
            "backup {} is damaged: {why}. A restore to a file brings back its intact parts",
            backup.id()
        )));
    }
    progress.expect(backup.bytes());
    backup.repository.store.begin_transfer(&progress);
    let threads = if backup.repository.store.as_s3().is_some() { THREADS_MAX } else { threads };
    let (backup, runtime) = (backup.clone(), Handle::current());
    blocking(move || {
        let worker =
            |_| (Fetcher::new(backup.repository.clone(), runtime.clone()), Lost::default());
        let mut workers = Vec::from_iter((0..threads.clamp(1, THREADS_MAX)).map(worker));
        let mut list = backup.block_list(runtime.clone());
        let pages = 0..backup.bytes().div_ceil(PAGE_BYTES);
        let jobs = pages.map(|n| Result::Ok((page_range(n, backup.bytes()), list.page(n))));
        share(&mut workers, jobs, |(fetcher, lost), (range, page)| {
            let mut lose = |range: Range<u64>, error: sempre_backup::Error| {
                // A bad sector gives the same errors as a store that is unavailable.
                if !error.is_damage() {
                    runtime.block_on(backup.repository.expect_available())?;
                }
                lost.add(range.clone(), error.to_string());
                target.zero(range)
            };
            match page {
                Ok(page) => {
                    let blocks = page.ok_or_else(|| backup.wrong_length())?.blocks;
                    restore_page(&backup, &target, fetcher, &range, blocks, lose)?;
                }
                Err(error) => lose(range.clone(), error)?,
            }
            progress.advance(range.end - range.start);
            Ok(progress.check()?)
        })?;
        let mut parts = Vec::from_iter(workers.into_iter().flat_map(|(_, lost)| lost.0));
        parts.sort_by_key(|(range, _)| range.start);
        let mut lost = Lost::default();
        parts.into_iter().for_each(|(range, why)| lost.add(range, why));
        let Some((_, why)) = lost.0.first().cloned() else { return target.finish() };
        let ranges = lost.0.into_iter().map(|(range, _)| range).collect();
        Err(Error::Incomplete { kept: target.finish_damaged()?, ranges, why })
    })
    .await
}

/// The ranges that could not be restored, each with the first cause.
#[derive(Default)]
struct Lost(Vec<(Range<u64>, String)>);

impl Lost {
    fn add(&mut self, range: Range<u64>, why: String) {
        match self.0.last_mut() {
            Some((last, _)) if last.end == range.start => last.end = range.end,
            _ => self.0.push((range, why)),
        }
    }
}

fn restore_page(
    backup: &ImageBackup,
    target: &Target,
    fetcher: &mut Fetcher,
    page: &Range<u64>,
    blocks: Vec<Block>,
    mut lose: impl FnMut(Range<u64>, sempre_backup::Error) -> Result<()>,
) -> Result<()> {
    let (zeros, mut stored): (Vec<_>, Vec<_>) =
        blocks.into_iter().enumerate().partition(|(_, block)| *block == Block::Zero);
    // In the order of the packs, so that the blocks of each backup need one request.
    stored.sort_by_cached_key(|(_, block)| match block {
        Block::Stored { pack, offset, .. } => Some((pack.clone(), *offset)),
        Block::Zero => None,
    });
    let (indexes, stored): (Vec<usize>, Vec<Block>) = stored.into_iter().unzip();
    for (at, index) in indexes.into_iter().enumerate() {
        let range = block_range(page, index);
        let write = |content: &[u8]| match content.len() as u64 == range.end - range.start {
            true => target.write(range.start, content),
            false => Err(backup.wrong_length()),
        };
        let written = match fetcher.block(&stored, at).map(write) {
            // The read may have failed at a later block.
            Err(error) if !error.is_damage() => fetcher.block(&stored[at..=at], 0).map(write),
            written => written,
        };
        written.unwrap_or_else(|error| lose(range.clone(), error))?;
    }
    for run in zeros.chunk_by(|a, b| a.0 + 1 == b.0) {
        let (first, last) = (run[0].0, run[run.len() - 1].0);
        target.zero(block_range(page, first).start..block_range(page, last).end)?;
    }
    if !stored.is_empty() {
        target.start_writeback(page);
    }
    Ok(())
}
