//! Restores from a repository into the member's staging directory, and seeds a member from it.

use crate::{
    MongoJob,
    backup::{
        MongoServer, has, last_entry,
        seed::{Seed, put_config},
    },
    data_dir::Marker,
    observe::configuration,
    private::Private,
};
use anyhow::{Context, Result, bail, ensure};
use bson::Document;
use sempre_backup_jobs::{EngineData, Error, Job, Seeded, Task};
use sempre_backup_log::Commit;
use sempre_engine::{Instance, Outcome};
use sempre_fs_util::create_private_dir;
use sempre_guard::kill_orphans;
use sempre_model::{
    Engine,
    backup::{BackupChange, RecoveryTarget, TargetPoint},
    command::Change,
};
use std::{fs, path::PathBuf, time::Duration};
use tokio::time::sleep;

/// The number of attempts if the worker dies, which does not indicate a fault of the repository.
const ATTEMPTS: u32 = 3;
/// The timeout for killing a server that a dead agent left in the staging directory.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks for a primary.
const POLL: Duration = Duration::from_millis(100);

impl MongoJob {
    pub fn staging_dir(&self) -> PathBuf {
        sempre_fs_util::beside(&self.server.dir.data(), "restore")
    }

    /// Seeds the empty data directory. If that fails, the server clones, and an event says why.
    pub async fn seed(&mut self, repository: &str) -> Result<Outcome> {
        match self.try_to_seed(repository).await {
            Ok(text) => {
                let (data, propose) = (self.server.inspect().await, self.seeding_result(Ok(text)));
                Ok(Outcome { data: Some(data), propose: vec![propose], ..self.context.done() })
            }
            Err(error) => {
                let why = format!("{error:#}");
                tracing::error!(why, "could not seed from the repository; cloning instead");
                self.remove_staged().await?;
                let propose = vec![self.seeding_failed(&why)];
                Ok(Outcome { propose, ..self.start_server().await? })
            }
        }
    }

    /// The change that reports a clone in place of the requested seeding.
    pub fn seeding_failed(&self, why: &str) -> Change {
        self.seeding_result(Err(format!("{why}; it clones another member instead")))
    }

    fn seeding_result(&self, outcome: Result<String, String>) -> Change {
        let member = self.server.config.name.clone();
        Change::Backup(Box::new(BackupChange::Filled { member, outcome }))
    }

    async fn try_to_seed(&mut self, repository: &str) -> Result<String> {
        let latest = RecoveryTarget { stop_at_gap: true, ..TargetPoint::Latest.into() };
        let seeded = self.stage(repository, latest, false).await?;
        let server = self.server.clone();
        let private = server.private.lock().await;
        let mut staged = self.open_staged().await?;
        let last = last_entry(&mut staged.connection).await?;
        // The backup's configuration may list servers that are no longer members.
        put_config(&mut staged.connection, self.config_after(&last).await?).await?;
        staged.stop().await?;
        drop(private);
        self.mark_staged(self.context.record.replica_set.restores.current)?;
        self.context.refuse_foreign().await?;
        self.refuse_unadopted()?;
        sempre_fs_util::replace(&server.dir.data(), &self.staging_dir())?;
        self.context.update(|applied| applied.set_data.is_staged = false)?;
        let fetched = seeded.fetched_bytes >> 20;
        Ok(format!("backup {}, {fetched} MB fetched, oplog up to {}", seeded.backup, last.id))
    }

    /// The primary's configuration. Fails unless a member can replicate from this entry on. Shortly
    /// after an in-place restore, the repository may still end with discarded entries.
    async fn config_after(&self, entry: &Commit) -> Result<Document> {
        let spec = loop {
            let record = self.server.record();
            let primary = record.primary.as_ref();
            match primary.and_then(|name| MongoServer::of(&self.server, &record, Some(name), true))
            {
                Some(spec) => break spec,
                None => sleep(POLL).await,
            }
        };
        let mut primary = spec.primary().await?;
        ensure!(
            has(&mut primary, entry).await? == Some(true),
            "the repository ends with the oplog entry {}, which the primary's oplog does not have",
            entry.id
        );
        configuration(&mut primary).await?.context("the primary has no configuration")
    }

    /// Restores into the staging directory. The data directory is not touched.
    pub async fn stage(
        &mut self,
        repository: &str,
        moment: RecoveryTarget,
        shares_disk: bool,
    ) -> Result<Seeded> {
        let seed = Seed {
            threads: sempre_backup_jobs::threads(&self.context.record.policy),
            location: self.context.repository_location(repository)?,
            member: self.server.config.name.clone(),
            system_identifier: self.context.system_identifier()?,
            bin_dir: self.server.installation.program.parent().map(PathBuf::from),
            target: self.staging_dir(),
            moment,
            shares_disk,
        };
        self.context.refuse_foreign().await?;
        self.refuse_unadopted()?;
        for attempt in 1..ATTEMPTS {
            match self.run_worker(repository, &seed).await {
                Err(error) if matches!(error.downcast_ref(), Some(Error::WorkerDied(_))) => {
                    tracing::warn!(repository, attempt, %error, "the restore worker died; retrying");
                }
                seeded => return seeded,
            }
        }
        self.run_worker(repository, &seed).await
    }

    async fn run_worker(&mut self, repository: &str, seed: &Seed) -> Result<Seeded> {
        self.remove_staged().await?;
        self.context.update(|applied| applied.set_data.is_staged = true)?;
        create_private_dir(&seed.target)
            .with_context(|| format!("cannot create {}", seed.target.display()))?;
        let job = Job { engine: Engine::Mongodb, task: Task::Seed(EngineData::encode(seed)?) };
        self.context.run_restore(job, repository, "applying the oplog").await
    }

    /// Starts a private server on the staged data. It has the member's own settings, which proves
    /// that they suit the files. The caller holds [`crate::Server::private`].
    pub async fn open_staged(&self) -> Result<Private> {
        let server = &self.server;
        let settings = server.settings(&server.own_settings().await?, &self.parameters());
        let started = Private::start(server, &self.staging_dir(), settings).await;
        started.context("MongoDB does not open the restored files with this member's settings")
    }

    /// Marks the staged data as complete, and as descending from this in-place restore.
    pub fn mark_staged(&self, restore: u64) -> Result<()> {
        let name = &self.context.record.replica_set.name;
        Marker::new(self.server.cluster_id()?, name, restore).write(&self.staging_dir())
    }

    pub async fn remove_staged(&mut self) -> Result<Outcome> {
        self.context.update(|applied| applied.restored = None)?;
        let dir = self.staging_dir();
        sempre_fs_util::run_blocking(|| {
            if let Err(left) = kill_orphans(&dir, KILL_TIMEOUT) {
                bail!("processes {left:?} of an earlier restore attempt did not exit");
            }
            if fs::exists(&dir)? {
                sempre_fs_util::remove_entry(&dir)?;
            }
            Ok(())
        })?;
        self.context.update(|applied| applied.set_data.is_staged = false)
    }
}
