//! Repositories without a database, and databases without an archived log.

use crate::{BackupEngine, Error, LogCoverage, RecoveryWindow, Result};
use async_trait::async_trait;
use sempre_backup::{Backup, Repository};
use sempre_model::{Generation, Lsn, Timeline, site::LogPosition};
use std::collections::{BTreeMap, BTreeSet};

/// The engine of a repository's database. A machine with `--engine none` has none.
#[derive(Clone, Copy)]
pub struct OptionalEngine(pub Option<&'static dyn BackupEngine>);

impl OptionalEngine {
    /// The engine, for work that needs a database.
    pub fn required(self) -> Result<&'static dyn BackupEngine> {
        let why = "the repository has no database; name a file set with --files, or an image with --images";
        self.0.ok_or_else(|| Error::Refused(why.into()))
    }

    /// See [`BackupEngine::coverage`].
    pub async fn coverage(
        self,
        repository: &Repository,
        backups: &[Backup],
    ) -> Result<Box<dyn LogCoverage>> {
        match self.0 {
            Some(engine) => engine.coverage(repository, backups).await,
            None => Ok(Box::new(NoLog)),
        }
    }
}

/// The coverage of a repository that has no log.
pub struct NoLog;

#[async_trait]
impl LogCoverage for NoLog {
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
