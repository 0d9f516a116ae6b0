//! Restore drills of the database, with a comparison of the restored copy and the primary.
//!
//! The primary is read in short statements before the restore, so no snapshot or lock is held. An
//! item of the copy that differs is read again. If it has changed meanwhile, it cannot be judged. If
//! not, it is suspect, because it may have changed and changed back. Suspects are then watched during
//! a second restore. One differs if the primary's value was constant, and both copies have the same
//! other value or end at the same point.

mod baseline;
mod comparison;
mod verdict;

use crate::compare::drill_socket::Primary;
use comparison::Comparison;
use sempre_backup::{Progress, check_target};
use sempre_backup_jobs::{
    BackupEngine, DrillTask, Error, Recovered, RestoreRequest, Result, ScratchServer,
    drill_data_dir, expect_room, run_drill, worker,
};
use sempre_engine::{Driver, NO_DATABASE, OptionalDriver};
use sempre_model::{Lsn, backup::DrillReport, legacy::stored::NEW_BACKUP};
use std::{fs, path::Path, sync::Arc};

/// One drill.
pub struct Drill<'a> {
    /// The database's driver.
    pub driver: &'a dyn Driver,
    /// Its backups.
    pub engine: &'a dyn BackupEngine,
    /// The restore. Its target must be empty.
    pub request: &'a RestoreRequest<'a>,
    /// The name of the repository in the cluster.
    pub repository: &'a str,
    /// The directory of the sockets of this host's agent.
    pub run_dir: &'a Path,
    /// The primary's position and the archive's lag in ms, in case the agent does not answer.
    pub primary: Option<(Lsn, u64)>,
    /// The user's checks, as shell commands.
    pub checks: &'a [String],
    /// Whether the restored files are kept.
    pub keep: bool,
}

/// Runs a scheduled drill, if the disk has enough free space.
pub async fn run_scheduled(driver: OptionalDriver, task: &DrillTask) -> Result<DrillReport> {
    let driver = driver.0.ok_or_else(|| Error::Refused(NO_DATABASE.into()))?;
    let engine = driver.backup();
    let repository = task.location.open().await?;
    expect_room(&repository, &task.directory).await?;
    let bin_dir = engine.bin_dir(&task.server)?;
    let target = drill_data_dir(&task.directory);
    let request = &RestoreRequest {
        bin_dir: bin_dir.as_deref(),
        ..RestoreRequest::new(&repository, &target, task.threads, worker::program())
    };
    let DrillTask { location, run_dir, primary, checks, .. } = task;
    let drill = Drill {
        driver,
        engine,
        request,
        repository: &location.name,
        run_dir,
        primary: *primary,
        checks,
        keep: false,
    };
    drill.run(Arc::default()).await.map(|(_, report)| report)
}

impl Drill<'_> {
    /// Restores, compares and checks.
    pub async fn run(&self, progress: Arc<Progress>) -> Result<(Recovered, DrillReport)> {
        let target = self.request.target;
        check_target(target, false)?;
        if !self.driver.engine().capabilities().log_archive {
            // The copy is older than the primary, so the engine compares it with its backup's counts.
            let result =
                run_drill(target, self.start(progress), async |_, _| {}, self.checks, self.keep)
                    .await?;
            let report = result.summary(self.driver.engine(), None);
            return Ok((result.recovered, report));
        }
        let file = fs::create_dir_all(target).and_then(|()| tempfile::tempfile_in(target));
        let file = file.map_err(Error::io("write to", target))?;
        let mut comparison = Comparison::begin(Primary::connect(self.run_dir).await, file).await;
        let archived = comparison.wait_for_archive(self.repository).await;

        let inspect = async |recovered: &Recovered, server: &dyn ScratchServer| {
            comparison
                .compare(&|| self.driver.restored_reader(server, recovered.backup.version_num))
                .await;
        };
        let mut result =
            run_drill(target, self.start(progress), inspect, self.checks, self.keep).await?;
        if comparison.needs_second_copy(self.repository).await {
            // The user may be unable to remove the directory itself.
            let _ = fs::remove_dir_all(target);
            let confirmed = self.confirm(&mut comparison, result.recovered.end).await;
            if !self.keep {
                let _ = fs::remove_dir_all(target);
            }
            confirmed?;
        }
        let comparison = comparison.conclude().map_err(|objects| {
            let notes =
                result.recovered.notes.iter().fold(String::new(), |all, note| all + "; " + note);
            Error::Refused(format!(
                "the restored data differ from the primary's in {objects}{notes}. Run `sempre \
                 compare` to check the standbys, from which backups are taken. {NEW_BACKUP}"
            ))
        })?;

        // A disaster would not have waited for the archiver.
        if let Some(view) = archived.view.filter(|_| archived.has_waited) {
            result.recovered.end = result.recovered.end.min(view.flushed);
        }
        let primary = archived.view.map(|view| (view.server, view.behind_ms)).or(self.primary);
        let report = result.summary(self.driver.engine(), primary);
        Ok((result.recovered, DrillReport { comparison: Some(comparison), ..report }))
    }

    async fn confirm(&self, comparison: &mut Comparison, first_end: Lsn) -> Result<()> {
        let (recovered, server) = comparison.watch_during(self.start(Arc::default())).await?;
        let reader = || self.driver.restored_reader(&*server, recovered.backup.version_num);
        comparison.confirm(&reader, recovered.end == first_end).await;
        server.stop().await
    }

    /// Restores and starts a server. The repository records whether the log could be replayed.
    async fn start(&self, progress: Arc<Progress>) -> Result<(Recovered, Box<dyn ScratchServer>)> {
        let repository = self.request.repository;
        let (backups, damaged) = (repository.backups().await?, repository.known_damage().await?);
        let started = self.engine.start_scratch(self.request, progress).await;
        // A restore avoids damaged backups, and then also replays the log that follows them.
        let first = match &started {
            Ok((recovered, _)) => Some(&recovered.backup),
            Err(Error::Replay(_)) => {
                backups.iter().rfind(|it| !damaged.backups.contains(&it.id)).or(backups.last())
            }
            Err(_) => None,
        };
        for backup in backups.iter().filter(|it| first.is_some_and(|first| it.id >= first.id)) {
            if let Err(error) = repository.record_replay(&backup.id, started.is_err()).await {
                tracing::warn!("could not record the outcome of the replay: {error}");
            }
        }
        started.map_err(|error| match error {
            Error::Replay(why) => Error::Refused(format!("{why}. {NEW_BACKUP}")),
            error => error,
        })
    }
}
