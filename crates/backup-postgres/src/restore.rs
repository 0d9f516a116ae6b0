//! Point-in-time recovery: restores a base backup, replays WAL up to the target, and shuts down
//! cleanly. The result is a data directory that can be started, or adopted as the first member of a
//! cluster.

use crate::{
    Configuration, Error, Result,
    plan::{RecoveryPlan, explain},
    replay::{Limits, Mode, Plan, Replay, Target},
    spool::Spool,
    tablespaces::Tablespaces,
    work::Work,
};
use sempre_backup::{Progress, Repository, RestoreOptions, check_target};
use sempre_backup_jobs::{Recovered, RestoreRequest};
use sempre_model::{
    Timeline,
    backup::{RecoveryTarget, TargetPoint},
};
use sempre_postgres::{
    ISOLATION_FILE, Installation, SavedConfiguration, Session, check_wal_disk, clear_wal_disk,
};
use std::{fs, path::Path, sync::Arc, time::Instant};

const UNLOGGED_NOTE: &str = "unlogged tables are empty, because backups do not contain their rows";

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct Restore<'a> {
    /// The repository.
    pub repository: &'a Repository,
    /// The PostgreSQL binaries.
    pub installation: &'a Installation,
    /// The target directory.
    pub target: &'a Path,
    /// The recovery target.
    pub moment: RecoveryTarget,
    /// The options for restoring files.
    pub options: RestoreOptions,
    /// Whether tablespaces without a directory in `options` go to their original directories
    /// instead of into the target.
    pub original_tablespaces: bool,
    /// The program for `restore_command`, with its first arguments. `SPOOL FILE TARGET` are
    /// appended.
    pub fetch_command: Vec<String>,
}

/// The decisions that a restore makes before it writes anything.
pub(crate) struct Prepared {
    pub plan: RecoveryPlan,
    pub tablespaces: Arc<Tablespaces>,
    pub options: RestoreOptions,
    configuration: Option<Configuration>,
    pub notes: Vec<String>,
    isolation_note: Option<String>,
}

/// The binaries for the major version of the backup that leads to the recovery target.
pub async fn installation_for(request: &RestoreRequest<'_>) -> Result<Installation> {
    let (backups, moment) = (request.repository.backups().await?, &request.moment);
    let fitting = backups.iter().rfind(|backup| match (moment.backup.as_deref(), &moment.goal) {
        (Some(name), _) if name != "latest" => backup.id == name,
        (_, TargetPoint::Time(at)) => backup.ended_unix_ms <= *at,
        (_, TargetPoint::Lsn(at)) => backup.stop <= *at,
        _ => moment.timeline.is_none_or(|timeline| backup.timeline <= timeline),
    });
    let major = fitting.or(backups.last()).map(|backup| backup.version_num / 10_000);
    Ok(Installation::find(request.bin_dir, major)?)
}

/// The `restore_command` that runs this `sempre` binary, without its last arguments.
pub(crate) fn fetch_command(program: &Path) -> Vec<String> {
    vec![program.to_string_lossy().into_owned(), "restore-wal".to_owned()]
}

impl<'a> Restore<'a> {
    /// The restore that a request describes.
    pub fn of(request: &RestoreRequest<'a>, installation: &'a Installation) -> Self {
        Self {
            repository: request.repository,
            installation,
            target: request.target,
            moment: request.moment.clone(),
            options: request.options.clone(),
            original_tablespaces: request.original_tablespaces,
            fetch_command: fetch_command(&request.program),
        }
    }

    /// Runs the restore. After an error, the target is useful only for another attempt with
    /// `delta`.
    pub async fn run(&self, progress: Arc<Progress>) -> Result<Recovered> {
        check_target(self.target, self.options.delta)?;
        check_wal_disk(self.target)?;
        let mut prepared = self.prepare().await?;
        let (began, backup) = (Instant::now(), prepared.plan.backup.clone());
        let options = prepared.options.clone();
        let files = self.repository.restore_files(&backup, self.target, options, progress).await?;
        clear_wal_disk(self.target)?;
        self.configure(&prepared).await?;
        let (files_took, began) = (began.elapsed(), Instant::now());
        let work = Work::make(self.target)?;
        let (server, session) = self.recover(&mut prepared, &work, Mode::Promote).await?;
        let history = session.history().await?;
        drop(session);
        server.stop().await?;
        // Only an unlogged relation has an init fork.
        let restored = sempre_fs_util::run_blocking(|| sempre_backup::list(self.target));
        if restored.is_ok_and(|all| all.iter().any(|file| file.path.ends_with("_init"))) {
            prepared.notes.push(UNLOGGED_NOTE.into());
        }
        Ok(Recovered {
            backup,
            files,
            files_took,
            replay_took: began.elapsed(),
            timeline: history.timeline,
            end: history.ancestors.last().map(|(_, end)| *end).unwrap_or_default(),
            settings: prepared.configuration.map(|saved| saved.cluster),
            notes: prepared.notes,
            inexact_note: None,
            isolation_note: prepared.isolation_note,
        })
    }

    /// Chooses the backup and the configuration, or refuses.
    pub(crate) async fn prepare(&self) -> Result<Prepared> {
        let plan =
            RecoveryPlan::to(&self.moment, self.repository, self.installation, self.target).await?;
        let tablespaces = Arc::new(Tablespaces {
            target: self.target.to_owned(),
            named: self.options.tablespaces.clone(),
            original: self.original_tablespaces,
            history: plan.history.clone(),
            created: Default::default(),
        });
        let places = tablespaces.of_backup(&plan.backup)?;
        let options = RestoreOptions { tablespaces: places, ..self.options.clone() };
        let configuration = Configuration::at(self.repository, &plan.located, &plan.backup).await?;
        let mut notes: Vec<String> =
            plan.shortfall.iter().chain(&plan.substitution).cloned().collect();
        let rules = |saved: &Configuration| (saved.server.hba.clone(), saved.server.ident.clone());
        let newest = Configuration::newest(self.repository).await.ok().flatten();
        if configuration.is_none() {
            notes.push(
                "the repository has no readable saved configuration, so the cluster's parameters \
                 are left out, and pg_hba.conf admits only local users; review \
                 pg_hba.conf.from-backup"
                    .to_owned(),
            );
        } else if newest.as_ref().map(rules) != configuration.as_ref().map(rules) {
            notes.push("pg_hba.conf and pg_ident.conf are those of the target; the cluster's rules were changed later".to_owned());
        }
        Ok(Prepared { plan, tablespaces, options, configuration, notes, isolation_note: None })
    }

    /// Makes the restored files safe to start, and ready for recovery.
    pub(crate) async fn configure(&self, prepared: &Prepared) -> Result<()> {
        SavedConfiguration::set_originals_aside(self.target)?;
        let server = self.server_configuration(prepared);
        server.write(self.target, &server.isolation(true))?;
        remove_directory_links(self.target)?;
        // The new timeline must differ from all that the repository knows.
        let next = self.repository.highest_generation().await? + 1;
        let instance = Replay::instance(self.installation, self.target, self.target);
        instance.reserve_timelines(Timeline(u32::try_from(next).unwrap_or(u32::MAX)))?;
        let label = self.target.join("backup_label");
        fs::write(&label, &prepared.plan.backup.label).map_err(Error::io("write", &label))
    }

    fn server_configuration(&self, prepared: &Prepared) -> SavedConfiguration {
        match &prepared.configuration {
            Some(configuration) => configuration.server.clone(),
            None => SavedConfiguration::of_originals(self.target),
        }
    }

    /// Replays the WAL, and returns the server once it accepts writes.
    pub(crate) async fn recover(
        &self,
        prepared: &mut Prepared,
        work: &Work,
        mode: Mode<'_>,
    ) -> Result<(Replay, Session)> {
        let RecoveryPlan { backup, history, goal, last_record, .. } = &prepared.plan;
        let mut spool =
            Spool::new(&work.spool(), self.repository.clone(), backup.wal_segment_bytes)?;
        spool.tablespaces = Some(prepared.tablespaces.clone());
        let restore_command = &restore_command(&self.fetch_command, &work.spool());
        let target = Some(Target { goal, timeline: history.timeline, restore_command });
        let mut limits = Limits::read(self.installation, self.target)?;
        let (server, session) = loop {
            let plan = Plan { target, mode, limits: &limits.values };
            let mut server = Replay::start(self.installation, self.target, work, &plan)?;
            let recovered = spool.serve_during(server.recovered()).await?;
            match recovered {
                Ok(session) => break (server, session),
                Err(_) if limits.raise()? => {}
                Err(error) => return Err(explain(error, goal, backup)),
            }
        };
        spool.close().await;
        prepared.tablespaces.remove_unused();
        let end = session.history().await?.ancestors.last().map(|(_, end)| *end);
        if let (Some(end), Some(last)) = (end, *last_record)
            && end <= last
        {
            return Err(Error::Unreachable(format!(
                "recovery ended at {end}, although the repository had WAL up to {last}: a segment \
                 is invalid, or was removed meanwhile. Run `sempre backup verify`"
            )));
        }
        let mut saved = self.server_configuration(prepared);
        saved.raise_limits(&limits.values);
        let isolation = saved.isolation(session.has_subscriptions().await?);
        saved.write(self.target, &isolation)?;
        if !isolation.is_empty() {
            let settings: Vec<_> = isolation.iter().map(|(n, v)| format!("{n}='{v}'")).collect();
            prepared.isolation_note = Some(format!(
                "archiving, subscriptions and background jobs are off in the copy: {ISOLATION_FILE} sets {}",
                settings.join(", ")
            ));
            prepared.notes.extend(prepared.isolation_note.clone());
        }
        Ok((server, session))
    }
}

/// Removes links to directories of the original server, such as its logs. A WAL disk stays.
fn remove_directory_links(target: &Path) -> Result<()> {
    for entry in fs::read_dir(target).map_err(Error::io("list", target))?.flatten() {
        let path = entry.path();
        if path.is_symlink() && path.is_dir() && entry.file_name() != "pg_wal" {
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
    }
    Ok(())
}

/// The `restore_command` that runs `program` on this spool directory.
pub(crate) fn restore_command(program: &[String], spool: &Path) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "'\\''")).replace('%', "%%");
    let mut words: Vec<String> = program.iter().map(|word| quoted(word)).collect();
    words.push(quoted(&spool.to_string_lossy()));
    // The server substitutes these placeholders.
    words.extend(["%f".to_owned(), "%p".to_owned()]);
    words.join(" ")
}
