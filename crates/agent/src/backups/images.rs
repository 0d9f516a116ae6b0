//! The tasks of disk images. The leader requests a backup or a drill when it is due, and the image's
//! member runs it.

use super::{BackupSupervisor, jobs::JobKey};
use sempre_backup_jobs::{JobResult, SourceDrill, Task, drill_dir, images::ImageTask, retention};
use sempre_model::{
    ClusterState,
    backup::{BackupChange, ImageChange, SourceId, StoreAt},
};

impl BackupSupervisor {
    /// The backups and drills of images that this member should run now.
    pub(super) fn image_tasks(&self, record: &ClusterState) -> Vec<(JobKey, Task)> {
        let mut tasks = Vec::new();
        let images = record.backups.images.iter();
        for (name, state) in images.filter(|(_, state)| state.image.member == self.access.me) {
            let location = || self.access.location(record, &state.image.repository);
            if let Some(request) = &state.order
                && let Some(location) = location()
            {
                let task = ImageTask {
                    name: name.clone(),
                    image: state.image.clone(),
                    request: request.clone(),
                    location,
                    local_repositories: Vec::from_iter(
                        record.backups.repositories.values().filter_map(|r| match &r.store {
                            StoreAt::Folder(folder) => Some(folder.clone()),
                            // The device helper knows the directories that this member serves.
                            _ => None,
                        }),
                    ),
                    max_bytes_per_s: Some(record.policy.backup_max_bytes_per_s).filter(|r| *r > 0),
                    retention: retention(
                        &record.policy,
                        &SourceId::Image(name.clone()),
                        &state.image.repository,
                    ),
                    threads: None,
                    verifies_first: false,
                };
                tasks.push((JobKey::Image(name.clone(), request.version), Task::Image(task)));
            }
            if let Some(request) = &state.drill
                && let Some(location) = location()
            {
                let task = SourceDrill {
                    source: SourceId::Image(name.clone()),
                    expects_backup: true,
                    keep: false,
                    location,
                    threads: 0,
                    directory: drill_dir(&self.host.dir.data()),
                    checks: Vec::from_iter(self.host.config.drill.image_checks.get(name).cloned()),
                };
                let key = JobKey::ImageDrill(name.clone(), request.version);
                tasks.push((key, Task::SourceDrill(task)));
            }
        }
        tasks
    }
}

/// The change that records the outcome of an image's job.
pub(super) fn outcome(key: &JobKey, outcome: Result<JobResult, String>) -> Option<BackupChange> {
    let (name, change) = match (key, outcome) {
        (JobKey::Image(name, version), Ok(JobResult::Image(made, notes))) => {
            (name, ImageChange::End { version: *version, outcome: Ok(made), notes })
        }
        (JobKey::Image(name, version), Err(why)) => {
            tracing::warn!(image = %name, %why, "the image backup failed");
            (name, ImageChange::End { version: *version, outcome: Err(why), notes: Vec::new() })
        }
        (JobKey::ImageDrill(name, _), Ok(JobResult::Drill(report))) => {
            (name, ImageChange::Prove(Ok(report)))
        }
        (JobKey::ImageDrill(name, _), Err(why)) => (name, ImageChange::Prove(Err(why))),
        _ => return None,
    };
    Some(BackupChange::Image { name: name.clone(), change })
}
