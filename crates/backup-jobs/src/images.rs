//! The backup of a disk image.

use crate::{JobResult, RepositoryLocation, Result, SourcePlan, safeguards::conclude, unix_ms};
use sempre_backup::{Progress, Retention};
use sempre_image_backup::{BackupSettings, SourceSettings, open_source};
use sempre_model::backup::{DiskImage, PendingBackup, SourceId};
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, sync::Arc};

pub use sempre_image_backup::{backups, check_container, check_source};

/// The limit on the threads of a backup.
const THREADS_MAX: usize = 16;

/// The parameters of [`Task::Image`](crate::Task::Image).
#[derive(Serialize, Deserialize)]
pub struct ImageTask {
    /// The image's name.
    pub name: String,
    /// The image.
    pub image: DiskImage,
    /// The request.
    pub request: PendingBackup,
    /// The repository.
    pub location: RepositoryLocation,
    /// The directories of the cluster's repositories on this host, which must not be frozen.
    pub local_repositories: Vec<PathBuf>,
    /// The limit of the read rate.
    pub max_bytes_per_s: Option<u64>,
    /// This member as the writer of the repository.
    pub writer: crate::machine::Writer,
    /// The retention rules to apply afterwards.
    pub retention: Retention,
    /// The number of threads, if the policy sets it.
    pub threads: Option<usize>,
    /// The stored data may be damaged.
    pub verifies_first: bool,
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |count| count.get().min(THREADS_MAX))
}

pub(crate) async fn back_up(task: &ImageTask, progress: Arc<Progress>) -> Result<JobResult> {
    let ImageTask { name, image, request, location, .. } = task;
    let repository = location.open().await?;
    task.writer.begin(&repository).await?;
    if task.verifies_first && !request.full {
        repository.image(name)?.verify_newest().await?;
    }
    let settings = BackupSettings {
        name: name.clone(),
        member: image.member.clone(),
        path: image.path.clone(),
        full: request.full,
        threads: task.threads.unwrap_or_else(threads),
        max_bytes_per_s: task.max_bytes_per_s,
        clock: unix_ms,
    };
    let needed = task.local_repositories.clone();
    let (path, bitmap) = (image.path.clone(), image.bitmap.clone());
    let open = |parent_state| open_source(&SourceSettings { path, bitmap, parent_state, needed });
    let (made, notes) =
        sempre_image_backup::back_up(&repository, &settings, open, progress).await?;
    let (made, repository) = (made.manifest, repository.image(name)?);
    let prune = async |mass_deletion| {
        let source = SourceId::Image(name.clone());
        let plan = SourcePlan::new(&source, repository.clone(), &task.retention).await?;
        plan.execute(mass_deletion).await
    };
    let result = conclude(&repository, made, request.there, request.may_forget_many, prune).await;
    Ok(JobResult::Image(result, notes))
}
