//! The tasks that copy, repair and verify whole repositories.

use super::{BackupSupervisor, jobs::JobKey};
use sempre_backup_jobs::{Task, copy::CopyTask, expected::Expected};
use sempre_model::{
    ClusterState,
    backup::{
        copies::{RepositoryJobs, RepositoryWork},
        files_scope, image_scope,
    },
};

/// The file sets and images that have a backup in a repository.
fn backed_up(state: &ClusterState, repository: &str) -> Vec<String> {
    let sets = state
        .backups
        .files
        .iter()
        .map(|(name, it)| (files_scope(name), &it.set.repository, it.newest_unix_ms));
    let images = state
        .backups
        .images
        .iter()
        .map(|(name, it)| (image_scope(name), &it.image.repository, it.newest_unix_ms));
    sets.chain(images)
        .filter(|(_, at, newest)| *at == repository && newest.is_some())
        .map(|(name, ..)| name)
        .collect()
}

/// The backups that a verification must find in a repository or a copy.
pub(super) fn expected(state: &ClusterState, repository: &str) -> Expected {
    let backups = &state.backups;
    let files = backups.files.iter().filter(|(_, it)| it.set.repository == repository);
    let images = backups.images.iter().filter(|(_, it)| it.image.repository == repository);
    let copy = backups.copies.get(repository);
    Expected {
        files: files.map(|(name, it)| (name.clone(), it.ended.clone())).collect(),
        images: images.map(|(name, it)| (name.clone(), it.ended.clone())).collect(),
        database: backups.ended.get(repository).cloned(),
        counts: sempre_api::status::backup_counts(backups, repository),
        copied: copy.map(|it| it.contents.newest_unix_ms.clone()).unwrap_or_default(),
    }
}

/// Whether a repair is writing to a repository.
pub(super) fn is_in_repair(state: &ClusterState, repository: &str) -> bool {
    let copies = state.backups.copies.iter().filter(|(_, it)| it.from == repository);
    copies
        .filter_map(|(name, _)| state.backups.jobs.get(name)?.running.as_ref())
        .any(|job| job.work == RepositoryWork::Repair)
}

impl BackupSupervisor {
    /// The tasks that this member should run now.
    pub(super) fn repository_tasks(&self, state: &ClusterState) -> Vec<(JobKey, Task)> {
        let task = |(name, jobs): (&String, &RepositoryJobs)| {
            let job = jobs.running.clone().filter(|job| job.member == self.access.me)?;
            let (key, mut to) =
                (JobKey::Repository(name.clone(), job.version), self.access.location(state, name)?);
            if job.work == RepositoryWork::Verify {
                return Some((key, Task::Verify(to, Expected::default())));
            }
            let copy = state.backups.copies.get(name)?;
            let mut from = self.access.location(state, &copy.from)?;
            if job.work == RepositoryWork::Repair {
                std::mem::swap(&mut from, &mut to);
            }
            Some((
                key,
                Task::Copy(CopyTask {
                    from,
                    to,
                    job,
                    policy: state.policy.clone().into(),
                    previous: copy.contents.clone(),
                    expected: backed_up(state, &copy.from),
                }),
            ))
        };
        state.backups.jobs.iter().filter_map(task).collect()
    }
}
