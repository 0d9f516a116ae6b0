//! Derives this member's backup jobs from the cluster state.

use super::{BackupSupervisor, copies::is_in_repair, fence, members::live_members};
use sempre_backup_jobs::{
    ArchiveTask, ClusterSettings, DrillTask, LiveHistory, Task, drill_dir, threads,
};
use sempre_decide::archive::archiver;
use sempre_engine::AgentSnapshot;
use sempre_model::{
    Phase,
    backup::{SourceId, archiver_of, copies::job_scope},
};
use std::collections::BTreeMap;

/// The default number of log segments that are uploaded to S3 concurrently.
const UPLOADS: usize = 4;

/// Identifies a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKey {
    /// The archiver of a repository.
    Archive(String),
    /// The fencing of a repository, with the generation.
    Fence(String, u64),
    /// The reading of a repository's end.
    End(String),
    /// A backup: its source, and the version of the request.
    Backup(SourceId, u64),
    /// A drill: its source, and the version of the request.
    Drill(SourceId, u64),
    /// The trial before an in-place restore, with the version of the request.
    Trial(u64),
    /// A copy or a verification: the repository, and the version of the request.
    Repository(String, u64),
}

impl JobKey {
    /// Whether the job uses the drill directory.
    pub(super) fn is_drill(&self) -> bool {
        matches!(self, JobKey::Drill(..) | JobKey::Trial(_))
    }

    /// The key under which the job's progress is reported, if it is.
    pub(super) fn progress_key(&self) -> Option<String> {
        match self {
            JobKey::Backup(source, _) => Some(source.key()),
            JobKey::Repository(name, _) => Some(job_scope(name)),
            _ => None,
        }
    }
}

impl BackupSupervisor {
    /// The tasks that this member should run now. Each comes with its JSON text, by which a change
    /// of the task is detected.
    pub(super) fn desired_tasks(
        &self,
        snapshot: &AgentSnapshot,
    ) -> BTreeMap<JobKey, (String, Task)> {
        let record = &snapshot.record;
        let mut desired = BTreeMap::new();
        let mut add = |key: JobKey, task: Task| {
            // A repair may replace the archiver's partial segment, so the archiver starts again.
            let is_in_repair = matches!(&key, JobKey::Archive(name) if is_in_repair(record, name));
            if let Ok(text) = serde_json::to_string(&(&task, is_in_repair)) {
                desired.insert(key, (text, task));
            }
        };
        for name in record.backups.repositories.keys().filter(|_| record.capabilities().log_archive)
        {
            if let Some(task) = self.archive(snapshot, name) {
                add(JobKey::Archive(name.clone()), task);
            }
            if let Some((key, task)) = self.end_task(snapshot, name) {
                add(key, task);
            }
            if let Some(task) = fence::task(snapshot, name, &self.access) {
                add(JobKey::Fence(name.clone(), record.generation.0), task);
            }
        }
        for (key, task) in
            self.source_tasks(snapshot).into_iter().chain(self.repository_tasks(record))
        {
            add(key, task);
        }
        if let Some(restore) = &record.backups.in_place
            && restore.needs_trial
            && restore.member == snapshot.me
            && let Some(task) = self.drill(snapshot, &restore.repository)
        {
            let (key, task) = (JobKey::Trial(restore.version), DrillTask { primary: None, ..task });
            add(key.clone(), Task::Trial(task, restore.moment.clone()));
            // Scheduled drills give up their directory, and start again afterwards.
            desired.retain(|other, _| !other.is_drill() || *other == key);
        }
        desired
    }

    fn archive(&self, snapshot: &AgentSnapshot, name: &str) -> Option<Task> {
        let record = &snapshot.record;
        // A primary that is being promoted may need the archiver's acknowledgement.
        let primary = match record.phase {
            // Until its promotion, a restored server is behind the archive on the same timeline.
            _ if record.promotes_restored_member() && !record.waits_for(name) => return None,
            Phase::Serving | Phase::Promoting { .. } => record.primary.as_ref()?,
            // No later primary has the last WAL of the old version.
            Phase::HandingOver { .. } => &record.upgrades.running()?.primary,
            _ => return None,
        };
        if archiver(record, name, &live_members(snapshot, name))? != snapshot.me {
            return None;
        }
        let remote = Some(primary).filter(|name| **name != snapshot.me);
        let server = self.server.as_ref()?.backup_spec(record, remote, remote.is_none())?;
        let archiver = archiver_of(name).ok()?;
        let location = self.access.location(record, name)?;
        // Only an archiver that checks for fences gets a name that commits may wait for. No
        // member's name contains a colon, so the other name is never mistaken for a standby's.
        let synchronous = record.policy.archive_in_sync_set && record.archive(&archiver).is_some();
        let connection_name = match synchronous {
            true => archiver.to_string(),
            false => format!("{name}:archive"),
        };
        let gap = self.view.archives.get(name).and_then(|view| view.gap);
        let is_s3 = location.is_s3();
        Some(Task::Archive(ArchiveTask {
            server,
            connection_name,
            slot: archiver.slot_name(),
            location,
            generation: record.generation.0,
            synchronous,
            intact_since: None,
            gap_after_backup: gap.and_then(|_| record.backups.newest_unix_ms.get(name).copied()),
            flush_interval_ms: if is_s3 { record.policy.archive_flush_interval_ms } else { 0 },
            partials_are_sealed: is_s3,
            uploads: match is_s3 {
                true if record.policy.backup_threads == 0 => UPLOADS,
                true => threads(&record.policy),
                false => 1,
            },
        }))
    }

    pub(super) fn drill(&self, snapshot: &AgentSnapshot, name: &str) -> Option<DrillTask> {
        let archives =
            |heard: &sempre_decide::LastHeartbeat| heard.observation.archives.get(name).copied();
        let archive = snapshot.heard.values().filter_map(archives).max_by_key(|a| a.server);
        Some(DrillTask {
            server: self.server.as_ref()?.backup_spec(&snapshot.record, None, false)?,
            directory: drill_dir(&self.host.dir.data()),
            location: self.access.location(&snapshot.record, name)?,
            run_dir: self.host.dir.run(),
            primary: archive.map(|archive| (archive.server, archive.behind_ms)),
            checks: self.host.config.drill.checks.clone(),
            threads: 0,
        })
    }

    /// Adds the current state of the cluster to a task that is about to start. It is not part of
    /// the desired task, so that a later change does not restart the worker.
    pub(super) fn with_current_cluster(
        &self,
        key: &JobKey,
        mut task: Task,
        snapshot: &AgentSnapshot,
    ) -> Task {
        let record = &snapshot.record;
        if let Task::Archive(archive) = &mut task {
            // The failover has fenced the repository, and the first commits wait for the archiver.
            let is_compared = matches!(&record.phase, Phase::Promoting { fenced, .. }
                if fenced.iter().any(|f| record.primary.as_ref() == Some(&f.member)))
                && record.waits_for(&archive.location.name)
                && record.pending_rollback().is_none();
            archive.intact_since = (!is_compared).then(|| record.archive_intact_since().0);
        }
        if let Task::Verify(location, expected) = &mut task {
            *expected = super::copies::expected(record, &location.name);
        }
        if let Task::Copy(copy) = &mut task {
            copy.expected = super::copies::expected(record, &copy.from.name);
            let primary = record.primary.as_ref().and_then(|name| snapshot.heard.get(name));
            let timeline = primary.and_then(|it| Some(it.observation.database.as_ref()?.timeline));
            copy.live = LiveHistory::new(timeline, &record.history);
        }
        if let Task::Drill(drill) | Task::Trial(drill, _) = &mut task {
            drill.threads = threads(&record.policy);
        }
        if let Task::SourceDrill(drill) = &mut task {
            drill.threads = threads(&record.policy);
        }
        let verifies_first = matches!(key, JobKey::Backup(id, _)
            if record.backups.source(id).is_some_and(|it| record.backups.may_be_damaged(&it)));
        if let Task::Files(files) = &mut task {
            let key = SourceId::Files(files.set.name.clone()).key();
            files.newest = record.backups.newest.get(&key).map(|it| it.id.clone());
            (files.threads, files.verifies_first) = (threads(&record.policy), verifies_first);
        }
        if let Task::Image(image) = &mut task {
            image.threads = (record.policy.backup_threads > 0).then(|| threads(&record.policy));
            image.verifies_first = verifies_first;
        }
        if let Task::BaseBackup(backup) = &mut task {
            (backup.threads, backup.verifies_first) = (threads(&record.policy), verifies_first);
            backup.full |= record.lacks_backup_after_rollback(&backup.location.name);
            let primary = record.primary.as_ref().filter(|primary| **primary != snapshot.me);
            let repository = record.backups.repositories.get(&backup.location.name);
            let has_access = primary.zip(repository).is_some_and(|(p, r)| r.is_reached_by(p));
            if let Some(server) =
                self.server.as_ref().and_then(|it| it.backup_spec(record, primary, true))
            {
                backup.server = server;
            }
            backup.settings = ClusterSettings::of(record);
            backup.primary_saves_configuration = has_access;
        }
        task
    }
}
