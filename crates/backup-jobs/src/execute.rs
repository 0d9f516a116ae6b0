//! Executes a task inside the worker process.

use crate::{
    ArchiveTask, BackupEngine, BaseBackupTask, FenceTask, FilesTask, JobResult, MassDeletion,
    Result, Task, WorkerMessage, audit::audit, drill, images, prune, unix_ms,
};
use sempre_backup::{Progress, Repository, mass_deletion_alarm};
use sempre_file_backup::SnapshotSettings;
use sempre_model::{
    Generation, Lsn,
    backup::{ArchiveView, BackupProgress, BackupResult},
    rollback::ArchivedEnd,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum interval between messages about the archive's position.
const ARCHIVED_INTERVAL: Duration = Duration::from_millis(50);

/// Sends a message to the agent.
type Reporter = fn(WorkerMessage);

impl Task {
    /// Executes the task. `commits_wait` tells an archiver whether commits wait for it.
    pub async fn execute(
        self,
        engine: &'static dyn BackupEngine,
        commits_wait: watch::Receiver<bool>,
        send: Reporter,
    ) -> Result<JobResult> {
        Ok(match self {
            Task::Archive(task) => match archive(engine, &task, commits_wait, send).await? {},
            Task::Fence(task) => JobResult::Fenced(fence(engine, &task).await?),
            Task::ReadEnd(location) => JobResult::End(read_end(engine, &location, send).await?),
            Task::BaseBackup(task) => JobResult::Backup(base_backup(engine, &task, send).await?),
            Task::Seed(request) => JobResult::Seeded(
                with_progress(send, |progress| engine.seed(&request, progress)).await?,
            ),
            Task::Drill(task) => JobResult::Drill(drill::run_scheduled(engine, &task).await?),
            Task::Files(task) => JobResult::Backup(back_up_files(&task, send).await?),
            Task::Image(task) => with_progress(send, |p| images::back_up(&task, p)).await?,
            Task::ImageDrill(task) => JobResult::Drill(images::scheduled_drill(&task).await?),
        })
    }
}

/// Runs the archiver and the audit until one of them fails.
async fn archive(
    engine: &'static dyn BackupEngine,
    task: &ArchiveTask,
    commits_wait: watch::Receiver<bool>,
    send: Reporter,
) -> Result<std::convert::Infallible> {
    let repository = task.location.open_inline().await?;
    // Only the primary site runs an archiver.
    repository.fence_earlier_sites().await?;
    let (views, unprotected) = (watch::channel(None), watch::channel(0));
    let mut last: Option<(Instant, ArchiveView)> = None;
    let mut report = |view: ArchiveView| {
        let now = Instant::now();
        if last.is_none_or(|(at, sent)| {
            sent.timeline != view.timeline || now - at >= ARCHIVED_INTERVAL
        }) {
            last = Some((now, view));
            views.0.send_replace(Some(view));
            let unprotected = *unprotected.1.borrow();
            send(WorkerMessage::Archived(ArchiveView { unprotected, ..view }));
        }
    };
    tokio::select! {
        failed = engine.archive(task, repository, commits_wait, &mut report) => failed,
        error = audit(engine, task.location.clone(), views.1, unprotected.0) => Err(error),
    }
}

/// Reports progress as soon as the repository has answered, so that a start waits for the result.
async fn read_end(
    engine: &dyn BackupEngine,
    location: &crate::RepositoryLocation,
    send: Reporter,
) -> Result<ArchivedEnd> {
    let repository = location.open().await?;
    let begun = BackupProgress { done_bytes: 0, total_bytes: 0, bytes_per_s: 0, left_ms: None };
    send(WorkerMessage::Progress(begun));
    repository.expect_owner().await?;
    let (generation, position) = engine.coverage(&repository, &[]).await?.end(&repository).await?;
    let highest = generation.max(Generation(repository.highest_generation().await?));
    Ok(ArchivedEnd { generation, position, highest })
}

async fn fence(engine: &dyn BackupEngine, task: &FenceTask) -> Result<Lsn> {
    let repository = task.location.open().await?;
    repository.expect_owner().await?;
    repository.fence(task.below).await?;
    if task.seal {
        repository.seal_partials().await?;
    }
    engine.archived_end(&repository, task.timeline).await
}

async fn base_backup(
    engine: &dyn BackupEngine,
    task: &BaseBackupTask,
    send: Reporter,
) -> Result<BackupResult> {
    let repository = &task.location.open().await?.with_threads(task.threads);
    let made =
        with_progress(send, |progress| engine.base_backup(task, repository, progress)).await?;
    let mut alarms = made.alarms;
    alarms.extend(missing_backups(repository, task.previous_count).await);
    let mass_deletion = match task.mass_deletion_confirmed {
        true => MassDeletion::Confirmed,
        false => MassDeletion::Refused,
    };
    // If pruning fails, it is repeated after the next backup.
    let pruned = prune(engine, repository, &task.retention, Some(made.timeline), mass_deletion);
    let (kept_from, there) = match pruned.await {
        Ok(pruned) => (pruned.refusal, Some(pruned.remaining)),
        Err(error) => {
            tracing::warn!("could not remove expired backups: {error}");
            (None, None)
        }
    };
    Ok(BackupResult {
        id: made.id,
        bytes: made.stats.bytes,
        stored_bytes: made.stats.stored_bytes,
        took_ms: made.stats.took_ms,
        alarms,
        kept_from,
        there,
    })
}

/// An alarm if many backups have disappeared since the last count. The new backup is not counted.
pub(crate) async fn missing_backups(
    repository: &Repository,
    previous: Option<u32>,
) -> Option<String> {
    let current = repository.backups().await.ok()?.len().saturating_sub(1);
    mass_deletion_alarm(usize::try_from(previous?).ok()?, current)
}

async fn back_up_files(task: &FilesTask, send: Reporter) -> Result<BackupResult> {
    task.location.open().await?.expect_owner().await?;
    let files = task.location.files()?;
    let how = SnapshotSettings { full: task.full, max_bytes_per_s: task.max_bytes_per_s };
    let made = with_progress(send, |progress| files.back_up(&task.set, how, progress)).await?;
    let (vanished, changed) = (made.vanished, made.changed);
    tracing::info!(files = %task.set.name, vanished, changed, "snapshot {}", made.id);
    if let Err(error) = files.prune(&task.retention, unix_ms()).await {
        tracing::warn!("could not remove expired snapshots: {error}");
    }
    Ok(BackupResult {
        id: made.id,
        bytes: made.bytes,
        stored_bytes: made.stored_bytes,
        took_ms: made.took_ms,
        alarms: Vec::new(),
        kept_from: None,
        there: None,
    })
}

/// Runs `work` and reports its progress meanwhile.
async fn with_progress<F: Future>(
    send: Reporter,
    work: impl FnOnce(Arc<Progress>) -> F,
) -> F::Output {
    let progress = Arc::new(Progress::default());
    let reporting = tokio::spawn(report_progress(progress.clone(), send));
    let output = work(progress).await;
    reporting.abort();
    output
}

async fn report_progress(progress: Arc<Progress>, send: Reporter) {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let now = progress.snapshot();
        send(WorkerMessage::Progress(BackupProgress {
            done_bytes: now.done_bytes,
            total_bytes: now.total_bytes,
            bytes_per_s: now.bytes_per_s,
            left_ms: now.left_ms,
        }));
    }
}
