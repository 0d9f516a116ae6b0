//! Restores the data of a member: for a new standby, or for an in-place restore.

use crate::restore::Restore;
use sempre_backup::Progress;
use sempre_backup_jobs::{
    EngineData, Error, Job, RepositoryLocation, RestoreRequest, Result, Seeded, Task, worker,
};
use sempre_model::{
    Engine, MemberId, Topology,
    backup::{RecoveryTarget, TargetPoint},
};
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, sync::Arc};

/// A request to restore into a member's staging directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Seed {
    /// The repository.
    pub location: RepositoryLocation,
    /// The member.
    pub member: MemberId,
    /// The cluster's system identifier.
    pub system_identifier: u64,
    /// The cluster's topology.
    pub topology: Topology,
    /// The `bin_dir` of the member's config file.
    pub bin_dir: Option<PathBuf>,
    /// The staging directory.
    pub target: PathBuf,
    /// The number of threads that restore files.
    pub threads: usize,
    /// The recovery target of an in-place restore. Without it, the member gets as much of the log
    /// as the repository has, and fetches the rest from the other members.
    pub to: Option<RecoveryTarget>,
    /// No member serves until this restore ends, so it accepts values that the replay generates.
    pub is_last_resort: bool,
    /// A standby that only needs the log. `target` is then its data directory.
    pub catch_up: Option<crate::CatchUp>,
}

impl Seed {
    /// The job that runs this in a worker process.
    pub fn job(&self, engine: Engine) -> Result<Job> {
        Ok(Job { engine, task: Task::Seed(EngineData::encode(self)?) })
    }

    pub(crate) async fn run(&self, progress: Arc<Progress>) -> Result<Seeded> {
        let repository = self.location.open().await?;
        repository.expect_cluster(self.member.as_str(), self.system_identifier)?;
        if let Some(standby) = &self.catch_up {
            return standby.run(&repository, &self.target).await;
        }
        // Only the files have a position in a Galera group. Applying the log does not advance it.
        let is_galera =
            (repository.identity().engine, self.topology) == (Engine::Mariadb, Topology::Group);
        let goal = if is_galera { TargetPoint::Backup } else { TargetPoint::Latest };
        let latest = RecoveryTarget { stop_at_gap: true, ..goal.into() };
        let request = RestoreRequest {
            bin_dir: self.bin_dir.as_deref(),
            moment: self.to.clone().unwrap_or(latest),
            ..RestoreRequest::new(&repository, &self.target, self.threads, worker::program())
        };
        let restore = Restore::plan(&request).await?.of_member();
        // An in-place restore was checked before any server stopped.
        if self.to.is_none() {
            crate::omissions::expect_durable_rows(&restore.plan.backup)?;
        }
        let restored = restore.run(progress).await?;
        match restored.expect_exact() {
            Err(why) if self.is_last_resort => tracing::warn!("{why}"),
            exact => exact?,
        }
        let backup = &restored.backup;
        if is_galera && self.to.is_none() && backup.start != backup.stop {
            let why = format!("backup {} has no exact position in the group", backup.id);
            return Err(Error::Refused(why));
        }
        Ok(restored.seeded())
    }
}
