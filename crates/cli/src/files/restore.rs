//! `sempre restore --files` and `sempre drill restore --files`. Root keeps its privileges, so that
//! file ownership is restored.

use super::{named, short};
use crate::{
    arguments::RestoreArgs,
    backup_requests::REQUEST_TIMEOUT,
    connect::{self, GlobalOptions},
    damage::DamageReport,
    fail::Fail,
    images::cancel_on_signal,
    location,
    restore::{failed, with_progress_bar},
    show,
};
use nix::unistd::Uid;
use sempre_api::{
    BackupRequest,
    backup::FilesRequest,
    codes,
    units::{show_bytes, show_time},
};
use sempre_backup::Progress;
use sempre_backup_jobs::{
    FilesError,
    files::{FileBackups, RestoreSettings, make_drill_directory},
};
use sempre_model::backup::TargetPoint;
use serde_json::{Value, json};
use std::{fs, os::unix::fs::DirBuilderExt, path::Path, sync::Arc};

/// `sempre restore --files NAME`.
pub fn restore(global: &GlobalOptions, how: &RestoreArgs, name: &str) -> Result<(), Fail> {
    let time = match crate::restore::goal(&how.target_point)? {
        TargetPoint::Time(at) => Some(at),
        TargetPoint::Latest => None,
        other => {
            return Err(Fail::usage(
                "nothing was restored",
                format!("{} cannot be used with --files", other.option().0),
                "Use --to-time or --snapshot.",
            ));
        }
    };
    connect::block_on_threads(async {
        let place =
            super::browse::place(global, &how.location, how.repository.clone(), name).await?;
        let (files, snapshots) = match FileBackups::open(&place).await {
            Ok(backups) => (backups.files, backups.snapshots),
            // The directory `files/` alone is enough.
            Err(error) => {
                let files = place.files().map_err(failed)?;
                let snapshots = files.snapshots().await.ok().filter(|all| !all.readable.is_empty());
                (files, snapshots.ok_or_else(|| failed(error))?)
            }
        };
        let snapshot = time
            .map_or_else(
                || snapshots.select(name, how.snapshot.as_deref()),
                |at| snapshots.as_of(name, at),
            )
            .map_err(failed)?;
        snapshot
            .alarms
            .iter()
            .for_each(|text| eprintln!("note: the snapshot had an alarm: {text}"));
        snapshot.notes.iter().for_each(|note| eprintln!("note: {note}"));
        let (target, progress) = (how.target(), Arc::new(Progress::default()));
        cancel_on_signal(&progress);
        let settings = RestoreSettings { threads: how.threads(), contents_only: false };
        let work =
            files.restore_paths(snapshot, how.paths.clone(), target, settings, progress.clone());
        let what = format!("{name} → {}", target.display());
        let restored = with_progress_bar(what, &progress, work).await;
        if let Some(damage) = restored.as_ref().err().and_then(FilesError::damage) {
            DamageReport::new(global, how, &place.name).send(&damage).await;
        }
        let restored = restored.map_err(incomplete)?;
        match global.json {
            true => show::print_json(&json!({
                "target": target.to_string_lossy(),
                "snapshot": snapshot,
                "entries": restored.entries,
                "bytes": restored.bytes,
            })),
            false => show::print(&format!(
                "restored snapshot {} of {}: {} files and directories, {}, under {}\n",
                short(&snapshot.id),
                show_time(snapshot.at_unix_ms),
                restored.entries,
                show_bytes(restored.bytes),
                target.display()
            )),
        }
        restored.note.iter().for_each(|note| eprintln!("note: {note}"));
        if !Uid::effective().is_root() {
            eprintln!(
                "the files belong to the current user, because only root can restore ownership"
            );
        }
        Ok(())
    })
}

fn incomplete(error: FilesError) -> Fail {
    let next = match &error {
        FilesError::Incomplete { failures } => {
            failures.iter().for_each(|failure| eprintln!("not restored exactly: {failure}"));
            "After damage, `sempre backup verify` shows which snapshots have these files intact."
        }
        FilesError::Interrupted(_) => "Fix the cause, empty the target, and repeat the restore.",
        _ => return failed(error),
    };
    Fail::coded(codes::NOT_RESTORED, "the restore is incomplete", error.to_string()).next(next)
}

/// `sempre drill restore --files NAME`.
pub fn drill(
    global: &GlobalOptions,
    name: &str,
    repository: Option<String>,
    parent: &Path,
    threads: usize,
    checks: &[String],
    keep: bool,
) -> Result<(), Fail> {
    // These errors say nothing about the backups, so the cluster is not told.
    let not_run = |why: String| Fail::coded(codes::NOT_RESTORED, "no drill was run", why);
    connect::block_on_threads(async {
        let client = global.client()?;
        let known = named(client.status().await?, name).filter(|set| set.newest_unix_ms.is_some());
        let known = known.ok_or_else(|| {
            not_run(format!("no file set `{name}` has a backup"))
                .next("`sempre backup files list` shows the file sets.")
        })?;
        let own = known.set.repository;
        let place = location::from_cluster(global, repository.or(Some(own.clone()))).await?;
        let backups = FileBackups::open(&place).await.map_err(|e| not_run(e.to_string()))?;
        let outcome = match backups.snapshots.select(name, None) {
            Err(error) => Err(error.to_string()),
            Ok(snapshot) => {
                let directory = parent.join(format!("{name}.files"));
                fs::create_dir_all(parent)
                    .and_then(|()| fs::DirBuilder::new().mode(0o700).create(&directory))
                    .map_err(|e| {
                        not_run(format!("could not create {}: {e}", directory.display()))
                    })?;
                make_drill_directory(&directory, snapshot).map_err(|error| {
                    let _ = fs::remove_dir(&directory);
                    not_run(error.to_string()).next("Name another directory with --target.")
                })?;
                let progress = Arc::new(Progress::default());
                cancel_on_signal(&progress);
                let work = backups.drill(snapshot, &directory, threads, checks, progress.clone());
                let outcome = with_progress_bar(name.to_owned(), &progress, work).await;
                if !keep {
                    let _ = fs::remove_dir_all(&directory);
                }
                progress.check().map_err(|error| not_run(error.to_string()))?;
                outcome.map_err(|error| error.to_string())
            }
        };
        let request = FilesRequest::Prove { name: name.to_owned(), outcome: outcome.clone() };
        // The drill of a copy proves nothing about the original.
        let recorded = match place.name == own {
            true => client.backups(&BackupRequest::Files(request), REQUEST_TIMEOUT).await,
            false => Ok(Value::Null),
        };
        crate::images::print_drill(global, &place.name, ("files", "file set"), name, outcome)?;
        recorded.map(drop).map_err(Fail::from)
    })
}
