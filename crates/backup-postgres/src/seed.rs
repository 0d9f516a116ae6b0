//! Seeds a standby's data directory from a repository instead of from the primary. It restores the
//! newest backup on the primary's history and replays all archived WAL. The standby streams the
//! rest.

use crate::{
    Configuration, Error, Result,
    coverage::{Coverage, is_on},
    cut::cut_wal,
    extend::archived_history,
    plan::{RecoveryPlan, explain},
    replay::{Limits, Mode, Plan, Replay, Target},
    restore::restore_command,
    spool::Spool,
    work::Work,
};
use sempre_backup::{Backup, Progress, Repository, RestoreOptions, Restored};
use sempre_backup_jobs::{EngineData, Job, RepositoryLocation, Seeded, Task};
use sempre_model::{
    Engine, Lsn, Timeline,
    backup::{RecoveryTarget, TargetPoint},
};
use sempre_postgres::{History, Instance, write_rules};
use serde::{Deserialize, Serialize};
use std::{fs, sync::Arc};

/// A request to seed a data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Seed {
    /// The instance. Its server is stopped, and matching blocks in its data directory are reused.
    pub instance: Box<Instance>,
    /// The repository.
    pub location: RepositoryLocation,
    /// The cluster's system identifier.
    pub system_identifier: u64,
    /// The primary's history. Without a primary, the repository's current timeline is followed to
    /// its end.
    pub history: Option<History>,
    /// A recovery target, which then determines the history. Without it, all archived WAL is
    /// replayed.
    pub to: Option<RecoveryTarget>,
    /// The number of files to restore concurrently.
    pub threads: usize,
}

impl Seed {
    /// The job that runs this in a worker process.
    pub fn job(&self) -> sempre_backup_jobs::Result<Job> {
        Ok(Job { engine: Engine::Postgresql, task: Task::Seed(EngineData::encode(self)?) })
    }

    /// Seeds the directory. `fetch_command` is the program for `restore_command`, with its first
    /// arguments. After an error, the directory is useful only for another attempt.
    pub async fn run(&self, fetch_command: &[String], progress: Arc<Progress>) -> Result<Seeded> {
        let instance = &self.instance;
        let repository = self.location.open().await?;
        repository.expect_cluster(instance.me.as_str(), self.system_identifier)?;
        if let Some(moment) = self.to.as_ref().filter(|moment| moment.goal != TargetPoint::Latest) {
            return self.to_moment(moment, &repository, fetch_command, progress).await;
        }
        let backups = repository.backups().await?;
        let coverage = Coverage::for_backups(&repository, &backups).await?;
        let major = instance.installation.major;
        let usable = |backup: &&Backup| backup.version_num / 10_000 == major;
        let usable: Vec<_> = backups.iter().filter(usable).cloned().collect();
        let history = match (self.to.as_ref().and_then(|moment| moment.timeline), &self.history) {
            (Some(timeline), _) => archived_history(&repository, timeline).await?,
            (None, Some(history)) => history.clone(),
            (None, None) => archived_history(&repository, coverage.newest()?.timeline).await?,
        };
        let archived = crate::coverage::attached(&coverage.list, history.clone());
        let (backup, reach) = newest(&usable, &coverage, &archived)?;
        let files = self.restore_files(&repository, &backup, progress).await?;
        self.replay(&repository, &backup, &history, reach, fetch_command).await?;
        let (timeline, end) = instance.end_of_seeded_wal().await?;
        Ok(Seeded {
            backup: backup.id,
            bytes: files.bytes,
            fetched_bytes: files.fetched_bytes,
            timeline,
            end,
        })
    }

    async fn restore_files(
        &self,
        repository: &Repository,
        backup: &Backup,
        progress: Arc<Progress>,
    ) -> Result<Restored> {
        let data_dir = &self.instance.layout.data_dir;
        let tablespaces = self.instance.claim_tablespaces(&backup.tablespaces)?;
        let options = RestoreOptions { threads: self.threads, delta: true, tablespaces };
        let files = repository.restore_files(backup, data_dir, options, progress).await?;
        self.instance.link_wal()?;
        // The backup's files may have wider access rules than the cluster has now.
        if let Some(Configuration { server, cluster }) = Configuration::newest(repository).await? {
            let own_hba = cluster.hba.is_empty().then_some(&server.hba[..]);
            write_rules(data_dir, own_hba, &server.ident)?;
        }
        let label = data_dir.join("backup_label");
        fs::write(&label, &backup.label).map_err(Error::io("write", &label))?;
        Ok(files)
    }

    /// Recovers to a target: the server pauses there and is stopped, and its later WAL is removed.
    async fn to_moment(
        &self,
        moment: &RecoveryTarget,
        repository: &Repository,
        fetch_command: &[String],
        progress: Arc<Progress>,
    ) -> Result<Seeded> {
        let instance = &self.instance;
        let (installation, data_dir) = (&instance.installation, &instance.layout.data_dir);
        let RecoveryPlan { backup, history, goal, .. } =
            RecoveryPlan::to(moment, repository, installation, data_dir).await?;
        let files = self.restore_files(repository, &backup, progress).await?;
        let mut limits = Limits::read(installation, data_dir)?;
        let (timeline, end) = loop {
            let work = Work::make(data_dir)?;
            let mut spool =
                Spool::new(&work.spool(), repository.clone(), backup.wal_segment_bytes)?;
            let restore_command = &restore_command(fetch_command, &work.spool());
            let target = Some(Target { goal: &goal, timeline: history.timeline, restore_command });
            let plan = Plan { target, mode: Mode::Pause, limits: &limits.values };
            let mut server = Replay::start(installation, data_dir, &work, &plan)?;
            let paused = spool.serve_during(server.paused()).await?;
            // It also stops for settings that the old primary had raised meanwhile.
            let raised = limits.raise()?;
            match paused {
                Ok(at) if !raised => {
                    spool.serve_during(server.stop()).await??;
                    break at;
                }
                Err(error) if !raised => return Err(explain(error, &moment.goal, &backup)),
                _ => drop(server),
            }
        };
        let history = history.up_to(timeline);
        cut_wal(&instance.wal_dir(), backup.wal_segment_bytes, &history, end)?;
        let found = instance.end_of_seeded_wal().await?;
        if found != (timeline, end) {
            return Err(Error::Unreachable(format!(
                "the data were recovered to {end} on timeline {timeline}, but their WAL ends at {} on timeline {}",
                found.1, found.0
            )));
        }
        let (bytes, fetched_bytes) = (files.bytes, files.fetched_bytes);
        Ok(Seeded { backup: backup.id, bytes, fetched_bytes, timeline, end })
    }

    async fn replay(
        &self,
        repository: &Repository,
        backup: &Backup,
        history: &History,
        reach: Lsn,
        fetch_command: &[String],
    ) -> Result<()> {
        let data_dir = &self.instance.layout.data_dir;
        // It may not be in the repository yet: the primary has only just been promoted.
        let known = data_dir.join("pg_wal").join(format!("{:08X}.history", history.timeline.0));
        fs::write(&known, text(history)).map_err(Error::io("write", &known))?;
        let work = Work::make(data_dir)?;
        let mut spool = Spool::new(&work.spool(), repository.clone(), backup.wal_segment_bytes)?;
        let restore_command = &restore_command(fetch_command, &work.spool());
        let target = Some(Target {
            goal: &TargetPoint::Latest,
            timeline: history.timeline,
            restore_command,
        });
        let installation = &self.instance.installation;
        let mut limits = Limits::read(installation, data_dir)?;
        let server = loop {
            let plan = Plan { target, mode: Mode::Follow, limits: &limits.values };
            let mut server = Replay::start(installation, data_dir, &work, &plan)?;
            let error = tokio::select! {
                biased;
                served = spool.serve_to_end(reach.0.saturating_sub(1) / backup.wal_segment_bytes) => {
                    served?;
                    break server;
                }
                error = server.fails() => error,
            };
            if !limits.raise()? {
                return Err(error);
            }
        };
        // Keep answering `restore_command`, so that the server can shut down.
        spool.serve_during(server.stop()).await?
    }
}

/// The newest backup on this history that has the WAL it needs, and the end of that WAL.
fn newest(backups: &[Backup], coverage: &Coverage, history: &History) -> Result<(Backup, Lsn)> {
    let fits = |backup: &Backup| {
        let reach = coverage.reach(backup.start, history);
        (is_on(backup, history) && reach >= backup.stop).then(|| (backup.clone(), reach))
    };
    backups.iter().rev().find_map(fits).ok_or_else(|| {
        Error::Unreachable(format!(
            "none of the {} backups of this PostgreSQL version is on timeline {} or an ancestor and has the WAL that it needs",
            backups.len(),
            history.timeline
        ))
    })
}

/// The content of a timeline history file.
fn text(history: &History) -> String {
    let line = |(timeline, end): &(Timeline, Lsn)| format!("{timeline}\t{end}\tsempre\n");
    history.ancestors.iter().map(line).collect()
}
