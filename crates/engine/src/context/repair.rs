//! The parts of a repair that the engines share: the wait for its turn, and the restore worker.

use crate::JobContext;
use anyhow::{Context, Result, bail};
use sempre_backup_jobs::{Job, JobResult, RepositoryLocation, Seeded, WorkerMessage, worker};
use sempre_decide::repair::Turn;
use sempre_model::MemberId;

impl JobContext {
    /// Fails if an automatic clone of `me` would replace data that a comparison found to differ.
    pub fn keep_differing_data(&self, me: &MemberId) -> Result<()> {
        let Some(objects) = self.record.differing_data(me) else { return Ok(()) };
        bail!(
            "{me} needs a clone, but may have the only correct copy of {objects}; save what you need, and run `sempre reinit {me}`"
        )
    }

    /// Fails if a member that is seeded from `repository` would get data of another history.
    pub fn refuse_other_history(&self, repository: &str) -> Result<()> {
        if self.forked_repositories.contains(repository) {
            bail!("the repository {repository} has another history than the database");
        }
        Ok(())
    }

    /// See [`sempre_decide::archive::replayable`].
    pub fn replayable_repositories(&self) -> Vec<String> {
        let snapshot = self.snapshot.borrow().clone();
        snapshot.with_view(sempre_decide::archive::replayable)
    }

    /// Waits until no other member is being repaired. An automatic clone or rewind calls this
    /// before it stops the server. The turn lasts until the member serves again.
    pub async fn wait_for_repair_turn(&self) {
        let mut changes = self.host.repair_turn.subscribe();
        self.host.repair_turn.send_modify(Turn::ask);
        loop {
            let turn = changes.borrow_and_update().clone();
            // The report also wakes the control loop.
            (self.progress)(match turn.behind.as_ref().filter(|_| !turn.is_granted()) {
                Some(other) => format!("waiting for the repair of {other}"),
                None => "rejoining".into(),
            });
            if turn.is_granted() || changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// The system identifier of the cluster's database.
    pub fn system_identifier(&self) -> Result<u64> {
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        cluster.system_identifier.context("the cluster has no database yet")
    }

    /// The location at which this member reaches a repository.
    pub fn repository_location(&self, name: &str) -> Result<RepositoryLocation> {
        let location = RepositoryLocation::in_cluster(&self.record, name, self.host.dir.tls())
            .with_context(|| format!("there is no repository {name}"))?;
        Ok(location.used_by(&self.host.config.name, &self.host.config.listen_addresses))
    }

    /// Runs a restore worker, and reports its progress. `last_stage` follows the restore of the files.
    pub async fn run_restore(
        &self,
        job: Job,
        repository: &str,
        last_stage: &str,
    ) -> Result<Seeded> {
        let what = format!("restoring from {repository}");
        let on_message = |message| {
            let WorkerMessage::Progress(now) = message else { return };
            let (done, total) = (now.done_bytes >> 20, now.total_bytes >> 20);
            (self.progress)(match now.total_bytes {
                0 => what.clone(),
                all if now.done_bytes < all => format!("{what}: {done} of {total} MB"),
                _ => format!("{what}: files restored, {last_stage}"),
            });
        };
        match worker::run_to_completion(job, on_message).await? {
            JobResult::Seeded(seeded) => Ok(seeded),
            other => bail!("the restore worker returned an unexpected result: {other:?}"),
        }
    }
}
