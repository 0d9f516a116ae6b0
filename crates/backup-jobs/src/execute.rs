//! Executes a task inside the worker process.

use crate::{
    ArchiveTask, BackupEngine, BaseBackupTask, FenceTask, JobResult, LiveHistory, OptionalEngine,
    Result, SourcePlan, Task, WorkerMessage, audit::audit, files, images, safeguards::conclude,
    trial,
};
use sempre_backup::Progress;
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
    /// Executes the task. `commits_wait` tells an archiver whether commits wait for it. `drill` runs
    /// the drill of a database, which needs the agent for its comparison.
    pub async fn execute(
        self,
        engine: OptionalEngine,
        commits_wait: watch::Receiver<bool>,
        send: Reporter,
        drill: impl AsyncFnOnce(&crate::DrillTask) -> Result<sempre_model::backup::DrillReport>,
    ) -> Result<JobResult> {
        Ok(match self {
            Task::Archive(task) => {
                match archive(engine.required()?, &task, commits_wait, send).await? {}
            }
            Task::Fence(task) => JobResult::Fenced(fence(engine.required()?, &task).await?),
            Task::ReadEnd(location) => JobResult::End(read_end(engine, &location, send).await?),
            Task::BaseBackup(task) => {
                JobResult::Backup(base_backup(engine.required()?, &task, send).await?)
            }
            Task::Seed(request) => {
                let engine = engine.required()?;
                JobResult::Seeded(
                    with_progress(send, |progress| engine.seed(&request, progress)).await?,
                )
            }
            Task::Drill(task) => JobResult::Drill(drill(&task).await?),
            Task::Trial(task, target) => {
                JobResult::Trial(trial::run(engine.required()?, &task, target).await?)
            }
            Task::Files(task) => {
                JobResult::Backup(with_progress(send, |p| files::back_up(&task, p)).await?)
            }
            Task::SourceDrill(task) => JobResult::Drill(task.run(Arc::default()).await??),
            Task::Copy(task) => JobResult::Repository(
                with_progress(send, |p| crate::copy::run(engine, &task, p)).await?,
            ),
            Task::Verify(location, expected) => JobResult::Repository(
                with_progress(send, |p| crate::verify::scheduled(engine, &location, &expected, p))
                    .await?,
            ),
            Task::Browse(location, request) => {
                crate::browse::answer(&location, request, send).await?
            }
            Task::Image(task) => with_progress(send, |p| images::back_up(&task, p)).await?,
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
    let request = crate::ArchiveRequest { task, repository, commits_wait, report: &mut report };
    tokio::select! {
        failed = engine.archive(request) => failed,
        error = audit(engine, task.location.clone(), views.1, unprotected.0) => Err(error),
    }
}

/// Reports progress as soon as the repository has answered, so that a start waits for the result.
async fn read_end(
    engine: OptionalEngine,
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
    repository.seal_partials().await?;
    engine.archived_end(&repository, task.timeline).await
}

async fn base_backup(
    engine: &'static dyn BackupEngine,
    task: &BaseBackupTask,
    send: Reporter,
) -> Result<BackupResult> {
    let repository = &task.location.open().await?.with_threads(task.threads);
    if task.verifies_first && !task.full {
        repository.verify_newest().await?;
    }
    let made =
        with_progress(send, |progress| engine.base_backup(task, repository, progress)).await?;
    let (name, rules, timeline) = (&task.location.name, &task.retention, Some(made.timeline));
    let prune = async |mass_deletion| {
        let plan = SourcePlan::of_database(
            OptionalEngine(Some(engine)),
            name,
            repository,
            rules,
            LiveHistory::new(timeline, &[]),
            timeline,
        );
        plan.await?.execute(mass_deletion).await
    };
    Ok(conclude(repository, made, task.previous_count, task.mass_deletion_confirmed, prune).await)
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
        send(WorkerMessage::Progress(progress.snapshot()));
    }
}
