//! Backups of an NDB Cluster. A backup is NDB's own, which has one part for each data node, with a
//! manifest. Its label has the cluster's settings. No log is archived.

mod collect;
mod load;
mod manifest;
mod restorable;
mod scratch;
mod store;

pub use collect::{PART, serve_part, serve_workers};
pub use load::{Target, load};

use crate::{
    config,
    member::{BACKUP_DIR, NdbMember, RESTORE_DIR, create_private_dir, foreign_content},
    programs::Programs,
};
use async_trait::async_trait;
use manifest::Manifest;
use sempre_api::units::show_bytes;
use sempre_backup::{Backup, Progress, Repository};
use sempre_backup_jobs::{
    ArchiveRequest, BackupEngine, BaseBackupTask, ClusterSettings, EngineData, Error, LogCoverage,
    NoLog, Recovered, RestoreRequest, Result, ScratchServer, Seeded, ServerSpec,
};
use sempre_engine::RestoredCluster;
use sempre_member::{Config, MemberDir};
use sempre_model::{
    Engine, Generation, Lsn, Member, MemberId, Timeline, backup::RecoveryTarget, command::Change,
    ndb::NdbChange,
};
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// A worker's description of its member.
#[derive(Serialize, Deserialize)]
pub struct Spec {
    me: MemberId,
    socket: PathBuf,
    staging: PathBuf,
    programs: PathBuf,
}

impl Spec {
    pub fn of(member: &NdbMember) -> Self {
        let dir = &member.dir;
        Self {
            me: member.config.name.clone(),
            socket: dir.run().join("parts.sock"),
            staging: dir.data().join(BACKUP_DIR),
            programs: dir.ndb_programs(),
        }
    }
}

fn job_error(error: anyhow::Error) -> Error {
    Error::engine(format!("{error:#}"))
}

fn no_log<T>() -> Result<T> {
    Err(Error::Refused("the log of an NDB Cluster is not archived".into()))
}

/// Checks that the restored backup fits the new cluster, and returns that cluster's first changes.
pub fn prepare_first_member(
    config: &Config,
    cluster: &RestoredCluster,
) -> anyhow::Result<Vec<Change>> {
    let (dir, (major, minor)) = (MemberDir::new(config), Programs::find(config)?.sql.release);
    let manifest = Manifest::open(&dir.data().join(RESTORE_DIR))?;
    let (needed, size) = (
        config::memory_for(manifest.used_bytes),
        config::data_memory_bytes(&cluster.settings.parameters),
    );
    let needs_two_groups = needed > size && manifest.node_groups == 2;
    anyhow::ensure!(
        needed <= size * manifest.node_groups as u64,
        "the backup needs {} of data memory, and `ndbd.DataMemory` is {}; raise it with `--set mysql.ndbd.DataMemory=SIZE`",
        show_bytes(needed / manifest.node_groups as u64),
        show_bytes(size)
    );

    let mut changes = vec![Change::Identify {
        system_identifier: cluster.system_identifier,
        major_version: major * 100 + minor,
    }];
    changes.extend(cluster.parameter_change());
    if cluster.is_copy
        && manifest.definitions.programs.iter().any(|it| it.name.starts_with("event "))
    {
        changes.push(Change::SetParameters {
            parameters: [(sempre_mysql::SCHEDULER.into(), Some("OFF".into()))].into(),
        });
    }
    changes.push(Change::Ndb(NdbChange::LoadBackup { needs_two_groups }));
    Ok(changes)
}

/// The named backup, or else the newest one without known damage.
async fn choose(
    repository: &Repository,
    target: &RecoveryTarget,
) -> Result<(Backup, Option<String>)> {
    target.goal.check_engine(Engine::Ndb).map_err(Error::Refused)?;
    let (all, damaged) = (repository.backups().await?, repository.known_damage().await?.backups);
    let missing = || {
        Error::Refused(
            "the repository has no such backup; `sempre backup list` shows those that it has"
                .into(),
        )
    };
    if let Some(id) = &target.backup {
        return Ok((all.into_iter().find(|it| it.id == *id).ok_or_else(missing)?, None));
    }
    let newest = all.last().ok_or_else(missing)?;
    let chosen = all.iter().rfind(|it| !damaged.contains(&it.id)).unwrap_or(newest);
    let note = (chosen.id != newest.id).then(|| {
        format!(
            "backup {} is damaged, so the older data of backup {} were restored",
            newest.id, chosen.id
        )
    });
    Ok((chosen.clone(), note))
}

/// Restores the files of a backup, and checks that they are complete.
async fn fetch(
    request: &RestoreRequest<'_>,
    dir: &Path,
    progress: Arc<Progress>,
) -> Result<Recovered> {
    let (began, (backup, note)) =
        (Instant::now(), choose(request.repository, &request.moment).await?);
    let files =
        request.repository.restore_files(&backup, dir, request.options.clone(), progress).await?;
    Manifest::open(dir).map_err(job_error)?;
    Ok(Recovered {
        files,
        files_took: began.elapsed(),
        replay_took: Duration::ZERO,
        timeline: backup.timeline,
        end: backup.stop,
        settings: Some(serde_json::from_str(&backup.label)?),
        notes: note.into_iter().chain(backup.notes.clone()).collect(),
        inexact_note: None,
        isolation_note: None,
        backup,
    })
}

fn programs(request: &RestoreRequest<'_>) -> Result<Programs> {
    let dir = request.bin_dir.filter(|dir| dir.exists());
    let dir = dir
        .ok_or_else(|| Error::Refused("a drill of an NDB Cluster runs on a data member".into()))?;
    Programs::in_dir(dir).map_err(job_error)
}

/// Backups of an NDB Cluster.
pub struct NdbBackup;

#[async_trait]
impl BackupEngine for NdbBackup {
    async fn archive(&self, _: ArchiveRequest<'_>) -> Result<Infallible> {
        no_log()
    }

    async fn archived_end(&self, _: &Repository, _: Timeline) -> Result<Lsn> {
        no_log()
    }

    async fn base_backup(
        &self,
        task: &BaseBackupTask,
        repository: &Repository,
        progress: Arc<Progress>,
    ) -> Result<Backup> {
        store::back_up(task, repository, progress).await
    }

    fn read_configuration(&self, _: &ServerSpec, _: ClusterSettings) -> Result<EngineData> {
        no_log()
    }

    async fn save_configuration(&self, _: &EngineData, _: &Repository, _: Lsn) -> Result<()> {
        no_log()
    }

    async fn coverage(&self, _: &Repository, _: &[Backup]) -> Result<Box<dyn LogCoverage>> {
        Ok(Box::new(NoLog))
    }

    async fn check_recovery_target(
        &self,
        repository: &Repository,
        target: &RecoveryTarget,
    ) -> Result<Option<Backup>> {
        Ok(Some(choose(repository, target).await?.0))
    }

    async fn check_in_place_target(&self, _: &Repository, _: &RecoveryTarget) -> Result<()> {
        Err(Error::Refused(
            "an NDB Cluster has no point-in-time recovery, and is not restored in place; create a \
             new cluster with `sempre init --from-backup`"
                .into(),
        ))
    }

    async fn seed(&self, _: &EngineData, _: Arc<Progress>) -> Result<Seeded> {
        no_log()
    }

    fn bin_dir(&self, server: &ServerSpec) -> Result<Option<PathBuf>> {
        Ok(Some(server.decode::<Spec>()?.programs))
    }

    async fn check_binaries(&self, request: &RestoreRequest<'_>) -> Result<()> {
        programs(request).map(drop)
    }

    async fn restore(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        fetch(request, request.target, progress).await
    }

    async fn restore_first_member(
        &self,
        request: &RestoreRequest<'_>,
        _: &Member,
        _: Generation,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        foreign_content(request.target, "").map_or(Ok(()), |why| Err(Error::Refused(why)))?;
        // A refused attempt has left its files there.
        let mut request = request.clone();
        request.options.delta = true;
        fetch(&request, &request.target.join(RESTORE_DIR), progress).await
    }

    async fn start_scratch(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<(Recovered, Box<dyn ScratchServer>)> {
        let (programs, dir) = (programs(request)?, request.target.join("nodes"));
        create_private_dir(&dir).map_err(job_error)?;
        let mut recovered = fetch(request, &dir.join(RESTORE_DIR), progress).await?;
        let (began, parameters) =
            (Instant::now(), recovered.settings.clone().unwrap_or_default().parameters);
        let scratch =
            scratch::Scratch::start(&dir, &programs, &recovered.backup.member, parameters)
                .await
                .map_err(job_error)?;
        recovered.replay_took = began.elapsed();
        Ok((recovered, Box::new(scratch)))
    }
}
