//! The tasks that copy, repair and verify whole repositories.

use super::{BackupSupervisor, jobs::JobKey};
use sempre_backup_jobs::{Task, copy::CopyTask};
use sempre_model::{
    ClusterState,
    backup::copies::{RepositoryJobs, RepositoryWork},
};

impl BackupSupervisor {
    /// The tasks that this member should run now.
    pub(super) fn repository_tasks(&self, state: &ClusterState) -> Vec<(JobKey, Task)> {
        let task = |(name, jobs): (&String, &RepositoryJobs)| {
            let job = jobs.running.clone().filter(|job| job.member == self.access.me)?;
            let (key, mut to) =
                (JobKey::Repository(name.clone(), job.version), self.access.location(state, name)?);
            if job.work == RepositoryWork::Verify {
                return Some((key, Task::Verify(to)));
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
                }),
            ))
        };
        state.backups.jobs.iter().filter_map(task).collect()
    }
}
