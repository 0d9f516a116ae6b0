//! Backs a cluster up to a directory, and restores it after the loss of all members.

use super::{Cluster, FIRST};
use crate::{
    dataset,
    rig::{self, Rig},
};
use anyhow::{Context, Result, ensure};
use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const REPOSITORY: &str = "repository";
/// Longer than the age of the positions in the status.
const STATUS_AGE: Duration = Duration::from_millis(1_500);
/// The number of differing tables that an error names.
const TABLES_SHOWN: usize = 5;

impl Cluster {
    /// The directory of the repository.
    pub fn repository(&self) -> PathBuf {
        self.base.root.join(REPOSITORY)
    }

    /// Creates the repository, and takes the first base backup.
    pub async fn back_up_to_new_repository(&self) -> Result<()> {
        if self.store.is_none() {
            let dir = self.base.folder(REPOSITORY, self.base.engine.user())?;
            self.operate(&["backup", "init", "main", "--dir", &dir.to_string_lossy()]).await?;
        }
        self.operate(&["backup", "run"]).await.map(drop)
    }

    /// The checksums of the idle cluster's tables, once its whole log is archived.
    pub async fn archived_checksums(
        &self,
        deadline: Duration,
    ) -> Result<BTreeSet<(String, String)>> {
        let primary = rig::wait_whole(self, deadline).await?;
        sleep(STATUS_AGE).await;
        let expected = dataset::checksums(self, &primary).await?;
        rig::wait_until("the log is archived", deadline, async || self.is_archived()).await?;
        Ok(expected)
    }

    /// Erases all members, and restores the first as a new cluster, which must have the same data.
    /// The application must have stopped writing. Returns the duration of the restore.
    pub async fn restore_after_total_loss(&mut self, deadline: Duration) -> Result<Duration> {
        let expected = self.archived_checksums(deadline).await?;
        let key = self.base.root.join("repository.key");
        fs::write(&key, self.operate(&["--json", "backup", "key"]).await?)?;
        let hosts = self.base.topology.hosts().to_vec();
        self.base.topology.power_off_together(&hosts)?;
        hosts.iter().try_for_each(|host| self.erase(host))?;

        let began = Instant::now();
        self.operate(&["init", "--from-backup", "--repository-file", &key.to_string_lossy()])
            .await?;
        self.start_agent(FIRST).await?;
        self.wait_writable(deadline).await?;
        let took = began.elapsed();

        let found = dataset::checksums(self, FIRST).await.context("after the restore")?;
        let differing: Vec<_> = expected.symmetric_difference(&found).take(TABLES_SHOWN).collect();
        ensure!(differing.is_empty(), "the restored data differ (table, checksum): {differing:?}");
        Ok(took)
    }

    fn is_archived(&self) -> bool {
        let repository = &self.json_status()["repositories"][0];
        let flushed = repository["archive"]["flushed"].as_u64();
        flushed.zip(repository["primary_position"].as_u64()).is_some_and(|(at, end)| at >= end)
    }
}
