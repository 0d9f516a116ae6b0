//! The worker tasks that back up and drill the database, a file set or an image.

use super::{BackupSupervisor, jobs::JobKey};
use sempre_backup_jobs::{
    BaseBackupTask, ClusterSettings, FileSet, FilesTask, SourceDrill, Task, drill_dir,
    images::ImageTask, retention,
};
use sempre_engine::AgentSnapshot;
use sempre_model::{
    ClusterState,
    backup::{PendingBackup, SourceId, SourceState, StoreAt},
};

impl BackupSupervisor {
    /// The backups and drills that this member should run now. [`Self::with_current_cluster`] sets
    /// the fields that may change without restarting a worker.
    pub(super) fn source_tasks(&self, snapshot: &AgentSnapshot) -> Vec<(JobKey, Task)> {
        let (state, mut tasks) = (&snapshot.record, Vec::new());
        for source in state.backups.sources() {
            if let Some(request) = source.request.as_ref().filter(|it| it.member == snapshot.me)
                && let Some(task) = self.backup_task(state, &source, request.clone())
            {
                tasks.push((JobKey::Backup(source.id.clone(), request.version), task));
            }
            if let Some(request) = source.drill.as_ref().filter(|it| it.member == snapshot.me)
                && let Some(task) = self.drill_task(snapshot, &source)
            {
                tasks.push((JobKey::Drill(source.id.clone(), request.version), task));
            }
        }
        tasks
    }

    fn backup_task(
        &self,
        state: &ClusterState,
        source: &SourceState,
        request: PendingBackup,
    ) -> Option<Task> {
        let location = self.access.location(state, &source.repository)?;
        let max_bytes_per_s = Some(state.policy.backup_max_bytes_per_s).filter(|rate| *rate > 0);
        let retention = retention(&state.policy, &source.id, &source.repository);
        let writer = super::machine::writer(&self.host, &location);
        // The device helper knows the directories that this member serves.
        let local = state.backups.repositories_and_copies().filter_map(|(_, it)| match &it.store {
            StoreAt::Folder(directory) => Some(directory.clone()),
            _ => None,
        });
        Some(match &source.id {
            SourceId::Database(_) => Task::BaseBackup(BaseBackupTask {
                server: self.server.as_ref()?.backup_spec(state, None, true)?,
                location,
                owner: format!("{}/{}", state.cluster.as_ref()?.id, self.access.me),
                full: request.full,
                threads: 0,
                verifies_first: false,
                max_bytes_per_s,
                refuse_wrong_pages: state.policy.backup_refuse_wrong_pages,
                retention,
                mass_deletion_confirmed: request.may_forget_many,
                previous_count: request.there,
                settings: ClusterSettings::default(),
                primary_saves_configuration: false,
            }),
            SourceId::Files(name) => {
                let set = state.backups.files.get(name)?.set.clone();
                let (name, member) = (name.clone(), set.member.to_string());
                Task::Files(FilesTask {
                    set: FileSet { name, member, paths: set.paths, excludes: set.excludes },
                    location,
                    request,
                    verifies_first: false,
                    newest: None,
                    writer,
                    local_repositories: local.collect(),
                    threads: 0,
                    max_bytes_per_s,
                    retention,
                })
            }
            SourceId::Image(name) => Task::Image(ImageTask {
                name: name.clone(),
                image: state.backups.images.get(name)?.image.clone(),
                request,
                location,
                local_repositories: local.collect(),
                max_bytes_per_s,
                retention,
                writer,
                threads: None,
                verifies_first: false,
            }),
        })
    }

    fn drill_task(&self, snapshot: &AgentSnapshot, source: &SourceState) -> Option<Task> {
        let config = &self.host.config.drill;
        let (checks, boots) = match &source.id {
            SourceId::Database(name) => return self.drill(snapshot, name).map(Task::Drill),
            SourceId::Files(name) => {
                config.boot_checks.get(name).map_or((Vec::new(), false), |it| (it.clone(), true))
            }
            SourceId::Image(name) => {
                (Vec::from_iter(config.image_checks.get(name).cloned()), false)
            }
        };
        Some(Task::SourceDrill(SourceDrill {
            source: source.id.clone(),
            expects_backup: true,
            location: self.access.location(&snapshot.record, &source.repository)?,
            directory: drill_dir(&self.host.dir.data()),
            threads: 0,
            checks,
            boots,
            snapshot: None,
            keep: false,
        }))
    }
}
