//! Audits a repository while its log is archived, because other programs can remove objects from
//! it.

use crate::{BackupEngine, Error, RepositoryLocation, Result, engine::newest, unix_ms};
use sempre_backup::{Backup, Repository};
use sempre_model::{Lsn, Timeline, backup::ArchiveView};
use std::time::{Duration, Instant};
use tokio::{runtime::Handle, sync::watch};

/// The minimum time between two checks.
const EVERY: Duration = Duration::from_secs(5);
/// The same for S3, where listing is billed.
const EVERY_ON_S3: Duration = Duration::from_secs(600);
/// The pause is at least this many times as long as a check took.
const PAUSE_FACTOR: u32 = 200;

/// Runs until it finds a gap that the archiver does not report. The archiver must then start again,
/// because no commit may wait for it any more. `unprotected` gets the number of backups whose Object
/// Lock retention has ended.
pub(crate) async fn audit(
    engine: &'static dyn BackupEngine,
    location: RepositoryLocation,
    mut views: watch::Receiver<Option<ArchiveView>>,
    unprotected: watch::Sender<u32>,
) -> Error {
    let closed = unprotected.clone();
    let checks = async move {
        loop {
            let view = views.wait_for(Option::is_some).await.ok().and_then(|view| *view)?;
            let began = Instant::now();
            let found = async { check(engine, &location.open().await?, view.timeline).await };
            match found.await {
                Ok((Some((from, to)), _)) if view.gap.is_none() => {
                    return Some(Error::Gap { from, to });
                }
                Ok((_, count)) => drop(unprotected.send_replace(count)),
                Err(error) => tracing::info!("could not audit the repository: {error}"),
            }
            let least = if location.is_s3() { EVERY_ON_S3 } else { EVERY };
            tokio::time::sleep(least.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    };
    // On a thread of its own, so that no commit waits for a check.
    let runtime = Handle::current();
    let thread = tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                found = checks => found,
                () = closed.closed() => None,
            }
        })
    });
    match thread.await {
        Ok(Some(error)) => error,
        _ => std::future::pending().await,
    }
}

/// The gap after the newest backup, and the number of backups that are no longer protected.
async fn check(
    engine: &dyn BackupEngine,
    repository: &Repository,
    timeline: Timeline,
) -> Result<(Option<(Lsn, Lsn)>, u32)> {
    let backups = repository.backups().await?;
    let mut unprotected = 0;
    // Listing is billed, so the images are listed only in a bucket with Object Lock.
    if let Some(s3) = repository.store.as_s3()
        && s3.object_lock().await?.is_some()
    {
        for name in repository.image_names().await? {
            let image = repository.image(&name)?;
            unprotected += count_unprotected(&image, &image.backups().await?).await?;
        }
    }
    if backups.is_empty() {
        return Ok((None, unprotected));
    }
    let mut coverage = engine.coverage(repository, newest(&backups)).await?;
    if !coverage.abandoned(newest(&backups), None).is_ok_and(|abandoned| abandoned.is_empty()) {
        coverage = engine.coverage(repository, &backups).await?;
    }
    let gap = coverage.current_gap(&backups, timeline);
    Ok((gap, unprotected + count_unprotected(repository, &backups).await?))
}

async fn count_unprotected(repository: &Repository, backups: &[Backup]) -> Result<u32> {
    let protection = repository.protection(backups).await?;
    let until = protection.iter().flat_map(|protection| protection.until_unix_ms.values());
    Ok(u32::try_from(until.filter(|until| **until < unix_ms()).count()).unwrap_or(u32::MAX))
}
