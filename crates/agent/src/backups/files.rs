//! The tasks of file sets. The leader requests a backup or a drill when it is due, and the member
//! that has the files runs it.

use super::{BackupSupervisor, jobs::JobKey};
use sempre_backup_jobs::{FileSet, FilesTask, SourceDrill, Task, drill_dir, retention};
use sempre_model::{ClusterState, backup::SourceId};

impl BackupSupervisor {
    /// The backups and drills of file sets that this member should run now.
    pub(super) fn file_tasks(&self, state: &ClusterState) -> Vec<(JobKey, Task)> {
        let (me, mut tasks) = (&self.access.me, Vec::new());
        for (name, kept) in state.backups.files.iter().filter(|(_, kept)| kept.set.member == *me) {
            let location = || self.access.location(state, &kept.set.repository);
            if let Some(request) = &kept.order
                && let Some(location) = location()
            {
                let (paths, excludes) = (kept.set.paths.clone(), kept.set.excludes.clone());
                let task = FilesTask {
                    set: FileSet { name: name.clone(), member: me.to_string(), paths, excludes },
                    location,
                    request: request.clone(),
                    verifies_first: false,
                    needs_single_key: false,
                    threads: 0,
                    max_bytes_per_s: Some(state.policy.backup_max_bytes_per_s).filter(|r| *r > 0),
                    retention: retention(
                        &state.policy,
                        &SourceId::Files(name.clone()),
                        &kept.set.repository,
                    ),
                };
                tasks.push((JobKey::Files(name.clone(), request.version), Task::Files(task)));
            }
            if let Some(request) = &kept.drill
                && let Some(location) = location()
            {
                let task = Task::SourceDrill(SourceDrill {
                    source: SourceId::Files(name.clone()),
                    expects_backup: true,
                    keep: false,
                    threads: 0,
                    location,
                    directory: drill_dir(&self.host.dir.data()),
                    checks: Vec::new(),
                });
                tasks.push((JobKey::FilesDrill(name.clone(), request.version), task));
            }
        }
        tasks
    }
}
