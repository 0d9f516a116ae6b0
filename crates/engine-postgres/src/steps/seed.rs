//! Seeds a standby from a backup, which puts no load on other members. If that fails, the standby
//! is cloned from a member, and the failure is reported.

use super::PostgresJob;
use anyhow::{Context, Result, bail};
use sempre_backup_jobs::{Error, Seeded};
use sempre_backup_postgres::Seed;
use sempre_engine::Outcome;
use sempre_guard::{StopMode, kill_orphans};
use sempre_model::{
    MemberId,
    backup::{BackupChange, RecoveryTarget},
    command::Change,
};
use sempre_postgres::History;
use std::time::Duration;

/// The number of attempts if the worker dies, which does not indicate a fault of the repository.
/// Each attempt reuses the files of the previous one.
const ATTEMPTS: u32 = 3;
/// The timeout for killing a server that a dead worker left behind.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

impl PostgresJob {
    /// Seeds the data directory as requested, so that the standby can stream from the primary.
    pub(crate) async fn seed(
        &mut self,
        repository: &str,
        from: &MemberId,
        discard: bool,
    ) -> Result<Outcome> {
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        let primary = self.record.followed_primary().context("there is no primary to follow")?;
        let primary = self.upstream(primary)?;
        let history = self.instance().history_of(&primary, &cluster.secrets.admin).await?;
        // The restore may overwrite the old data.
        self.keep_diverged_data().await?;
        self.require_intact_copy().await?;
        if self.has_usable_data().await {
            self.stop(StopMode::Fast).await?;
            self.instance().keep_data_from_seeding()?;
        }
        let seeded = async {
            let seeded = self.restore_data(repository, Some(history), None).await?;
            if self.record.is_remote(from) {
                // The primary site may not archive to this repository.
                self.require_wal(from, seeded.end).await?;
            }
            anyhow::Ok(seeded)
        };
        let seeded = seeded.await;
        let me = self.instance().me.clone();
        let result_change = |outcome| {
            let seeded = BackupChange::Filled { member: me.clone(), outcome };
            Change::Backup(Box::new(seeded))
        };
        match seeded {
            Ok(seeded) => {
                self.clone_succeeded();
                let mut propose = vec![result_change(Ok(describe(&seeded)))];
                propose.extend(discard.then(|| Change::ReinitDone(me.clone())));
                let propose = vec![Change::Together(propose)];
                let propose = propose.into_iter().chain(self.certificate_change().await).collect();
                self.checked(propose).await
            }
            Err(error) => {
                let why = format!("{error:#}");
                tracing::error!(
                    repository,
                    why,
                    "could not seed from the repository; cloning instead"
                );
                let mut done = self.clone_data(from, discard).await?;
                done.propose.push(result_change(Err(format!("{why}; copied from {from} instead"))));
                Ok(done)
            }
        }
    }

    /// Restores the data directory from a repository, as a standby.
    ///
    /// It uses the newest backup on `history`, or the newest of all without one. It replays all
    /// later WAL, or the WAL up to the target `to`. Existing data that match are reused. After an
    /// interruption or a failure, the data directory counts as missing.
    pub(crate) async fn restore_data(
        &mut self,
        repository: &str,
        history: Option<History>,
        to: Option<RecoveryTarget>,
    ) -> Result<Seeded> {
        for attempt in 1..ATTEMPTS {
            match self.restore_once(repository, history.clone(), to.clone()).await {
                Err(error) if matches!(error.downcast_ref(), Some(Error::WorkerDied(_))) => {
                    tracing::warn!(repository, attempt, %error, "the restore worker died; retrying");
                }
                seeded => return seeded,
            }
        }
        self.restore_once(repository, history, to).await
    }

    async fn restore_once(
        &mut self,
        repository: &str,
        history: Option<History>,
        to: Option<RecoveryTarget>,
    ) -> Result<Seeded> {
        let system_identifier = self.system_identifier()?;
        let location = self.repository_location(repository)?;
        self.refuse_foreign().await?;
        self.stop(StopMode::Fast).await?;
        let data_dir = self.instance().layout.data_dir.clone();
        let orphans = tokio::task::spawn_blocking(move || kill_orphans(&data_dir, KILL_TIMEOUT));
        if let Err(left) = orphans.await? {
            bail!("processes {left:?} of an earlier restore attempt did not exit");
        }
        self.instance().begin_seeding()?;
        let instance = Box::new(self.instance().clone());
        let threads = sempre_backup_jobs::threads(&self.record.policy);
        let seed = Seed { instance, location, system_identifier, history, to, threads };
        let seeded = self.run_restore(seed.job()?, repository, "replaying WAL").await?;
        self.instance().end_seeding()?;
        Ok(seeded)
    }
}

fn describe(seeded: &Seeded) -> String {
    format!(
        "backup {}, {} of {} MB fetched, WAL up to {} of timeline {}",
        seeded.backup,
        seeded.fetched_bytes >> 20,
        seeded.bytes >> 20,
        seeded.end,
        seeded.timeline
    )
}
