//! The [`BackupEngine`] of MariaDB and MySQL.

use crate::{
    MysqlServer, base, options,
    restore::{self, Restore},
    scratch,
    source::BinlogSource,
    undo,
};
use async_trait::async_trait;
use sempre_backup::{Backup, Progress, Repository};
use sempre_backup_jobs::{
    ArchiveRequest, BackupEngine, BaseBackupTask, ClusterSettings, EngineData, Error, LogCoverage,
    Recovered, RestoreRequest, Result, ScratchServer, Seeded, ServerSpec,
    undo::{Extracted, Extraction, Search, SearchResult},
};
use sempre_backup_log::{Archiver, Configuration, Coverage, Plan};
use sempre_model::{Lsn, Timeline, backup::RecoveryTarget};
use std::{convert::Infallible, path::PathBuf, sync::Arc};

/// Backups of MariaDB and MySQL. The repository or the server's description names the flavour.
pub struct MysqlBackup;

#[async_trait]
impl BackupEngine for MysqlBackup {
    async fn archive(&self, request: ArchiveRequest<'_>) -> Result<Infallible> {
        let ArchiveRequest { task, repository, report, .. } = request;
        let mut source = BinlogSource::connect(task.server.decode()?, task.generation).await?;
        Archiver::of(task, repository).run(&mut source, report).await
    }

    async fn archived_end(&self, _: &Repository, _: Timeline) -> Result<Lsn> {
        Err(Error::Refused("commits of this engine do not wait for a repository".into()))
    }

    async fn newest_position(&self, repository: &Repository) -> Result<Option<(Timeline, Lsn)>> {
        sempre_backup_log::Missing::archive_end(repository).await.map(Some)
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
        EngineData::encode(&options::configuration(&server.decode()?, settings)?)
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

    async fn check_in_place_target(
        &self,
        repository: &Repository,
        target: &RecoveryTarget,
    ) -> Result<()> {
        crate::omissions::expect_durable_rows(&Plan::check(repository, target).await?)
    }

    async fn seed(&self, request: &EngineData, progress: Arc<Progress>) -> Result<Seeded> {
        request.decode::<crate::Seed>()?.run(progress).await
    }

    fn bin_dir(&self, server: &ServerSpec) -> Result<Option<PathBuf>> {
        Ok(server.decode::<MysqlServer>()?.bin_dir)
    }

    async fn check_binaries(&self, request: &RestoreRequest<'_>) -> Result<()> {
        restore::installation(request).map(drop)
    }

    async fn restore(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        Restore::plan(request).await?.run(progress).await
    }

    async fn restore_first_member(
        &self,
        request: &RestoreRequest<'_>,
        _: &sempre_model::Member,
        _: sempre_model::Generation,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        Restore::plan(request).await?.of_member().run(progress).await
    }

    async fn start_scratch(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<(Recovered, Box<dyn ScratchServer>)> {
        scratch::start(Restore::plan(request).await?, progress).await
    }

    async fn find_destructive(&self, from: &Repository, search: &Search) -> Result<SearchResult> {
        undo::find_destructive(from, search).await
    }

    async fn extract(&self, what: &Extraction<'_>, progress: Arc<Progress>) -> Result<Extracted> {
        undo::extract(what, progress).await
    }
}
