//! The backup support of a machine without a database. It has no base backups and no log.

use crate::{
    ArchiveTask, BackupEngine, BaseBackupTask, ClusterSettings, EngineData, Error, LogCoverage,
    Recovered, RecoveryWindow, RestoreRequest, Result, ScratchServer, Seeded, ServerSpec,
};
use async_trait::async_trait;
use sempre_backup::{Backup, Progress, Repository};
use sempre_model::{
    Generation, Lsn, Timeline,
    backup::{ArchiveView, RecoveryTarget},
    site::LogPosition,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    path::PathBuf,
    sync::Arc,
};
use tokio::sync::watch;

/// The engine of `--engine none`.
pub struct NoDatabase;

fn refused<T>() -> Result<T> {
    Err(Error::Refused(
        "the repository has no database; name a file set with --files, or an image with --images"
            .into(),
    ))
}

#[async_trait]
impl BackupEngine for NoDatabase {
    async fn archive(
        &self,
        _: &ArchiveTask,
        _: Repository,
        _: watch::Receiver<bool>,
        _: &mut (dyn FnMut(ArchiveView) + Send),
    ) -> Result<Infallible> {
        refused()
    }

    async fn archived_end(&self, _: &Repository, _: Timeline) -> Result<Lsn> {
        refused()
    }

    async fn base_backup(
        &self,
        _: &BaseBackupTask,
        _: &Repository,
        _: Arc<Progress>,
    ) -> Result<Backup> {
        refused()
    }

    fn read_configuration(&self, _: &ServerSpec, _: ClusterSettings) -> Result<EngineData> {
        refused()
    }

    async fn save_configuration(&self, _: &EngineData, _: &Repository, _: Lsn) -> Result<()> {
        refused()
    }

    async fn check_recovery_target(
        &self,
        _: &Repository,
        _: &RecoveryTarget,
    ) -> Result<Option<Backup>> {
        refused()
    }

    async fn seed(&self, _: &EngineData, _: Arc<Progress>) -> Result<Seeded> {
        refused()
    }

    fn bin_dir(&self, _: &ServerSpec) -> Result<Option<PathBuf>> {
        refused()
    }

    async fn check_binaries(&self, _: &RestoreRequest<'_>) -> Result<()> {
        refused()
    }

    async fn restore(&self, _: &RestoreRequest<'_>, _: Arc<Progress>) -> Result<Recovered> {
        refused()
    }

    async fn start_scratch(
        &self,
        _: &RestoreRequest<'_>,
        _: Arc<Progress>,
    ) -> Result<(Recovered, Box<dyn ScratchServer>)> {
        refused()
    }

    async fn coverage(&self, _: &Repository, _: &[Backup]) -> Result<Box<dyn LogCoverage>> {
        Ok(Box::new(Self))
    }
}

#[async_trait]
impl LogCoverage for NoDatabase {
    fn end_after(&self, backup: &Backup) -> Lsn {
        backup.stop
    }

    async fn end(&self, _: &Repository) -> Result<(Generation, Option<LogPosition>)> {
        Ok((Generation(0), None))
    }

    fn stored_bytes(&self) -> u64 {
        0
    }

    fn gaps(&self, _: &[Backup]) -> BTreeMap<(Lsn, Lsn), Vec<String>> {
        BTreeMap::new()
    }

    fn current_gap(&self, _: &[Backup], _: Timeline) -> Option<(Lsn, Lsn)> {
        None
    }

    fn abandoned(&self, _: &[Backup], _: Option<Timeline>) -> Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }

    async fn windows(
        &self,
        _: &Repository,
        _: &[Backup],
        _: Option<u64>,
    ) -> Result<Vec<RecoveryWindow>> {
        Ok(Vec::new())
    }
}
