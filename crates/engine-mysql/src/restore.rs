//! The steps that take a member's data from a repository: seeding, and the in-place restore.
//!
//! A worker restores into a staging directory, so a failure leaves the old data as they were.

use crate::{MysqlJob, driver::MysqlDriver};
use anyhow::{Context, Result, bail};
use sempre_backup_jobs::{Error, Seeded};
use sempre_backup_mysql::Seed;
use sempre_engine::{Outcome, RestoredCluster};
use sempre_guard::StopMode;
use sempre_member::{Applied, Config, MemberDir};
use sempre_model::{
    Generation, Lsn, MemberId, Timeline, Topology,
    backup::{BackupChange, InPlace, InPlaceChange, RecoveryTarget, Restored, Stage},
    command::Change,
};
use sempre_mysql::{Flavour, History, Recovery, SCHEDULER, Staged};

/// The number of attempts if the worker dies, which does not indicate a fault of the repository.
const ATTEMPTS: u32 = 3;

/// Data that were restored, and have not replaced the old ones yet.
struct Prepared {
    staged: Staged,
    seeded: Seeded,
    history: History,
}

impl MysqlJob {
    /// Seeds a standby from a repository. If that fails, it is cloned, and an event says why.
    pub(crate) async fn seed_standby(
        &mut self,
        repository: &str,
        from: &MemberId,
        discard: bool,
    ) -> Result<Outcome> {
        // A base backup is a clone too.
        if self.server.instance.flavour() == Flavour::Mysql {
            self.refuse_incomplete_clone(from).await?;
        }
        match self.seed(repository, discard, None).await {
            Ok(done) => Ok(done),
            Err(error) => {
                let failure = self.seeding_failed(&error, from.as_str());
                let mut done = self.clone_best(from, discard).await?;
                done.propose.push(failure);
                Ok(done)
            }
        }
    }

    /// Replaces the data with the newest backup and the log after it. The server stays stopped.
    /// Fails if the repository ends at or before the position `known`.
    pub(crate) async fn seed(
        &mut self,
        repository: &str,
        discard: bool,
        known: Option<Lsn>,
    ) -> Result<Outcome> {
        self.refuse_other_history(repository)?;
        let saved = match self.record.followed_primary().cloned() {
            Some(primary) => self.save_before_automatic_clone(&primary).await?,
            None => None,
        };
        self.require_intact_copy().await?;
        let Prepared { staged, seeded, history } = self.prepare(repository, None).await?;
        if Some(history.end().1) <= known {
            bail!("the repository has no transaction that this member lacks");
        }
        let is_group = self.record.topology() == Topology::Group;
        // A group compares the histories itself.
        if !is_group {
            let primary =
                self.record.followed_primary().context("there is no primary to follow")?;
            let surplus = history.beyond(&self.history_of(primary).await?);
            if !surplus.is_empty() {
                bail!("the repository has transactions that {primary} lacks: {surplus}");
            }
        }
        self.install(staged).await?;
        if !is_group {
            let generation = self.record.generation;
            self.update(|applied| applied.checked_for = generation)?;
        }
        let (fetched, log) =
            (seeded.fetched_bytes >> 20, self.record.engine().position_text(seeded.end));
        let text = format!("backup {}, {fetched} MB fetched, up to {log}", seeded.backup);
        let mut changes = vec![self.seeding_result(Ok(text))];
        self.clone_succeeded();
        changes.extend(saved);
        changes.extend(discard.then(|| Change::ReinitDone(self.server.instance.me.clone())));
        let data = Some(self.server.inspect_data());
        Ok(Outcome { data, ..self.finished(vec![Change::Together(changes)]) })
    }

    /// The change that reports a failure of [`Self::seed`].
    pub(crate) fn seeding_failed(&self, error: &anyhow::Error, source: &str) -> Change {
        let why = format!("{error:#}");
        tracing::error!(why, "could not seed from the repository; cloning instead");
        self.seeding_result(Err(format!("{why}; copied from {source} instead")))
    }

    fn seeding_result(&self, outcome: Result<String, String>) -> Change {
        let member = self.server.instance.me.clone();
        Change::Backup(Box::new(BackupChange::Filled { member, outcome }))
    }

    /// Replaces the data with a restore to the recovery target. While the other members still have
    /// all data, a failure cancels the request and reports why.
    pub(crate) async fn restore_in_place(&mut self, order: &InPlace) -> Result<Outcome> {
        let propose = match self.restore_to_target(order).await {
            Ok(restored) => {
                self.update(|applied| applied.restored = Some(restored))?;
                Vec::new()
            }
            Err(error) if order.stage == Stage::Beside => {
                let why = format!("{error:#}");
                tracing::error!(why, "the in-place restore failed");
                let change = InPlaceChange::GiveUp { version: Some(order.version), why };
                vec![Change::Backup(Box::new(BackupChange::InPlace(change)))]
            }
            Err(error) => return Err(error),
        };
        Ok(Outcome { data: Some(self.server.inspect_data()), propose, ..self.done() })
    }

    async fn restore_to_target(&mut self, order: &InPlace) -> Result<Restored> {
        let Prepared { staged, seeded, history } =
            self.prepare(&order.repository, Some(order.moment.clone())).await?;
        let topology = self.record.topology();
        let flavour = self.server.instance.flavour();
        if (topology, flavour) == (Topology::Group, Flavour::Mariadb) {
            staged.mark_outside_group()?;
        }
        self.install(staged).await?;
        tracing::info!(%history, backup = seeded.backup, "restored in place");
        let version = order.version;
        if topology == Topology::Group {
            if flavour == Flavour::Mysql {
                self.settle_group_replication().await?;
            }
            let timeline = Timeline(u32::try_from(self.record.generation.0)?);
            return Ok(Restored { version, timeline, lsn: seeded.end });
        }
        // The server starts now, so that the cluster does not wait for it without a primary.
        let session = self.start_to_follow(None, Recovery::Keep).await?;
        let found = session.ok_or_else(|| self.start_failure())?.history().await?;
        if found != history {
            bail!("the data were restored up to {history}, but the server is at {found}");
        }
        let (timeline, lsn) = history.end();
        Ok(Restored { version, timeline, lsn })
    }

    /// Stops the server, and restores into a staging directory. Without a target, the result is for
    /// a member that fetches all later transactions from the others.
    async fn prepare(&mut self, repository: &str, to: Option<RecoveryTarget>) -> Result<Prepared> {
        self.refuse_foreign().await?;
        self.stop(StopMode::Fast).await?;
        self.write_adoption_settings(self.file_parameters()?)?;
        let mut attempt = 1;
        loop {
            let error = match self.prepare_once(repository, to.clone()).await {
                Ok(prepared) => return Ok(prepared),
                Err(error) => error,
            };
            if let Err(error) = self.server.instance.remove_staging() {
                tracing::warn!(%error, "could not remove the files of a failed restore");
            }
            if attempt == ATTEMPTS || !matches!(error.downcast_ref(), Some(Error::WorkerDied(_))) {
                return Err(error);
            }
            tracing::warn!(repository, attempt, %error, "the restore worker died; retrying");
            attempt += 1;
        }
    }

    /// A request for this member's data directory.
    pub(crate) fn seed_request(&self, repository: &str) -> Result<Seed> {
        let instance = &self.server.instance;
        let location = self.repository_location(repository)?;
        Ok(Seed {
            threads: sempre_backup_jobs::threads(&self.record.policy),
            location,
            member: instance.me.clone(),
            system_identifier: self.system_identifier()?,
            topology: self.record.topology(),
            bin_dir: self.server.config.mariadb.bin_dir.clone(),
            target: instance.layout.data_dir.clone(),
            to: None,
            is_last_resort: self.record.decisive_restore().is_some(),
            catch_up: None,
        })
    }

    async fn prepare_once(&self, repository: &str, to: Option<RecoveryTarget>) -> Result<Prepared> {
        let request = self.seed_request(repository)?;
        let staged = self.server.instance.begin_restore()?;
        let seed = Seed { target: staged.dir().to_owned(), to, ..request };
        let job = seed.job(self.record.engine())?;
        let seeded = self.run_restore(job, repository, "applying the binary log").await?;
        let history = staged.adopt(&self.password()?).await?;
        Ok(Prepared { staged, seeded, history })
    }

    /// Replaces the data. From here on they belong to no generation and to no group.
    async fn install(&mut self, staged: Staged) -> Result<()> {
        self.update(|applied| {
            applied.checked_for = Generation(0);
            (applied.restored, applied.upstream) = (None, None);
            (applied.resting, applied.admitted) = (false, false);
        })?;
        staged.install(&self.server.instance, self.system_identifier()?)?;
        self.server.traces.replaced().await;
        Ok(())
    }
}

impl MysqlDriver {
    /// Prepares the data of `init --from-backup`, which the bootstrap then adopts.
    pub(crate) fn prepare_first_member(
        &self,
        config: &Config,
        cluster: &RestoredCluster,
    ) -> Result<Vec<Change>> {
        let dir = MemberDir::new(config);
        let is_galera = (self.0, cluster.settings.topology) == (Flavour::Mariadb, Topology::Group);
        sempre_mysql::mark_restored(&dir.data(), cluster.system_identifier, is_galera)?;
        dir.create()?;
        dir.set_applied(&Applied { generation: cluster.generation, ..Applied::default() })?;
        let mut changes: Vec<_> = cluster.parameter_change().into_iter().collect();
        let saved = cluster.settings.parameters.get(SCHEDULER);
        if cluster.is_copy && !saved.is_some_and(|value| value.eq_ignore_ascii_case("DISABLED")) {
            let parameters = [(SCHEDULER.to_owned(), Some("OFF".to_owned()))].into();
            let text = format!(
                "this cluster is a copy, so scheduled events do not run; to run them, set the parameter `{SCHEDULER}` to ON"
            );
            changes.push(Change::SetParameters { parameters });
            changes.push(Change::Note { rule: "isolate".into(), text });
        }
        Ok(changes)
    }
}
