//! Restores a backup of an image. Threads take one page at a time.

use crate::{
    Error, ImageBackup, Result, Target,
    catalog::{PAGE_BYTES, block_range, page_range},
    threads::{blocking, share},
};
use sempre_backup::{Block, Fetcher, Progress};
use std::{ops::Range, sync::Arc};
use tokio::runtime::Handle;

/// The limit on threads, each of which holds up to 16 MB. S3 always gets as many, because they wait
/// for their requests most of the time.
const THREADS_MAX: usize = 8;

/// Writes the image to `target`, durably. After an error, a new file does not exist, and a device
/// may be partly overwritten ([`Target::is_touched`]).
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
        return Err(Error::Refused(format!("backup {} is damaged: {why}", backup.id())));
    }
    progress.expect(backup.bytes());
    backup.repository.store.begin_transfer(&progress);
    let threads = if backup.repository.store.as_s3().is_some() { THREADS_MAX } else { threads };
    let (backup, runtime) = (backup.clone(), Handle::current());
    blocking(move || {
        let fetcher = |_| Fetcher::new(backup.repository.clone(), runtime.clone());
        let mut fetchers: Vec<Fetcher> = (0..threads.clamp(1, THREADS_MAX)).map(fetcher).collect();
        let mut list = backup.block_list(runtime.clone());
        let jobs = (0..backup.bytes().div_ceil(PAGE_BYTES)).map(|number| {
            let page = list.page(number)?.ok_or_else(|| backup.wrong_length())?;
            Ok((page_range(number, backup.bytes()), page.blocks))
        });
        share(&mut fetchers, jobs, |fetcher, (range, blocks)| {
            restore_page(&backup, &target, fetcher, &range, blocks)?;
            progress.advance(range.end - range.start);
            Ok(progress.check()?)
        })?;
        target.finish()
    })
    .await
}

fn restore_page(
    backup: &ImageBackup,
    target: &Target,
    fetcher: &mut Fetcher,
    page: &Range<u64>,
    blocks: Vec<Block>,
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
        let (range, content) = (block_range(page, index), fetcher.block(&stored, at)?);
        if content.len() as u64 != range.end - range.start {
            return Err(backup.wrong_length());
        }
        target.write(range.start, content)?;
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
