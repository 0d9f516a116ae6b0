//! Backup and restore of MongoDB.
//!
//! | module | purpose |
//! |---|---|
//! | `spec` | a worker's description of the servers, and its connections |
//! | `entry` | oplog entries and their positions (pure) |
//! | `source` | reads the oplog for the archiver |
//! | `checkpoint`, `base` | holds one checkpoint, and copies it |
//! | `scratch`, `replay`, `restore` | a private server, and the restore that runs on it |
//! | `seed` | restores the data of a member |
//! | `catalog`, `validate` | lists and checks the collections of a private server |
//! | `find`, `extract`, `import` | finds destructive operations, and restores single collections |

mod base;
pub mod catalog;
mod checkpoint;
pub mod entry;
mod extract;
mod find;
mod import;
mod replay;
pub mod restore;
mod scratch;
pub mod seed;
mod source;
mod spec;
mod validate;

pub use checkpoint::resume_abandoned;
pub use source::{has, last_entry};
pub use spec::MongoServer;
pub use validate::validate_server;

use async_trait::async_trait;
use sempre_backup::{Backup, Progress, Repository};
use sempre_backup_jobs::{
    ArchiveRequest, BackupEngine, BaseBackupTask, ClusterSettings, EngineData, Error, LogCoverage,
    Recovered, RestoreRequest, Result, ScratchServer, Seeded, ServerSpec,
    undo::{Extracted, Extraction, Search, SearchResult},
};
use sempre_backup_log::{Archiver, Configuration, Coverage, Plan};
use sempre_model::{Generation, Lsn, Member, Timeline, backup::RecoveryTarget};
use std::{convert::Infallible, path::PathBuf, sync::Arc};

/// Backups of MongoDB.
pub struct MongoBackup;

/// Converts an error. One of a repository keeps its type, because callers examine it.
pub fn job_error(error: anyhow::Error) -> Error {
    let error = match error.downcast::<Error>() {
        Ok(error) => return error,
        Err(error) => error,
    };
    match error.downcast::<sempre_backup::Error>() {
        Ok(error) => error.into(),
        Err(error) => Error::engine(format!("{error:#}")),
    }
}

#[async_trait]
impl BackupEngine for MongoBackup {
    async fn archive(&self, request: ArchiveRequest<'_>) -> Result<Infallible> {
        let ArchiveRequest { task, repository, report, .. } = request;
        let mut oplog = source::Oplog::open(&task.server.decode()?).await.map_err(job_error)?;
        Archiver::of(task, repository).run(&mut oplog, report).await
    }

    async fn archived_end(&self, _: &Repository, _: Timeline) -> Result<Lsn> {
        Err(Error::Refused("a write of MongoDB cannot wait for a repository".into()))
    }

    async fn base_backup(
        &self,
        task: &BaseBackupTask,
        repository: &Repository,
        progress: Arc<Progress>,
    ) -> Result<Backup> {
        base::back_up(task, repository, progress).await
    }

    fn read_configuration(
        &self,
        server: &ServerSpec,
        settings: ClusterSettings,
    ) -> Result<EngineData> {
        EngineData::encode(&server.decode::<MongoServer>()?.configuration(settings)?)
    }

    async fn save_configuration(
        &self,
        configuration: &EngineData,
        repository: &Repository,
        lsn: Lsn,
    ) -> Result<()> {
        configuration.decode::<Configuration>()?.save(repository, lsn).await
    }

    async fn coverage(
        &self,
        repository: &Repository,
        backups: &[Backup],
    ) -> Result<Box<dyn LogCoverage>> {
        Ok(Box::new(Coverage::read(repository, backups).await?))
    }

    async fn check_recovery_target(
        &self,
        repository: &Repository,
        target: &RecoveryTarget,
    ) -> Result<Option<Backup>> {
        Plan::check(repository, target).await.map(Some)
    }

    async fn seed(&self, request: &EngineData, progress: Arc<Progress>) -> Result<Seeded> {
        request.decode::<seed::Seed>()?.run(progress).await.map_err(job_error)
    }

    async fn restore_first_member(
        &self,
        request: &RestoreRequest<'_>,
        member: &Member,
        generation: Generation,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        seed::restore_first_member(request, member, generation, progress).await.map_err(job_error)
    }

    fn bin_dir(&self, server: &ServerSpec) -> Result<Option<PathBuf>> {
        Ok(server.decode::<MongoServer>()?.program.parent().map(PathBuf::from))
    }

    async fn check_binaries(&self, request: &RestoreRequest<'_>) -> Result<()> {
        restore::prepare(request).await.map(drop).map_err(job_error)
    }

    async fn restore(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        let restored = async {
            let mut replayed = restore::replay(request, progress).await?;
            replayed.leave_set().await?;
            replayed.finish().await
        };
        restored.await.map_err(job_error)
    }

    async fn start_scratch(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<(Recovered, Box<dyn ScratchServer>)> {
        let started = async {
            let mut replayed = restore::replay(request, progress).await?;
            replayed.leave_set().await?;
            replayed.keep_running()
        };
        let (recovered, server) = started.await.map_err(job_error)?;
        Ok((
            recovered,
            Box::new(validate::DrillServer { server, program: request.program.clone() }),
        ))
    }

    async fn find_destructive(
        &self,
        repository: &Repository,
        search: &Search,
    ) -> Result<SearchResult> {
        find::find(repository, search).await.map_err(job_error)
    }

    async fn extract(
        &self,
        request: &Extraction<'_>,
        progress: Arc<Progress>,
    ) -> Result<Extracted> {
        extract::extract(request, progress).await.map_err(job_error)
    }
}
