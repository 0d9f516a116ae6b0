//! `sempre restore --images` and `sempre drill restore --images`. Root keeps its privileges, because
//! writing a device or mounting an image needs them.

use super::named;
use crate::{
    act,
    arguments::RestoreArgs,
    backup_requests::REQUEST_TIMEOUT,
    connect::{self, GlobalOptions},
    damage::DamageReport,
    fail::Fail,
    location,
    restore::{failed, with_progress_bar},
    show, terminal,
};
use sempre_api::{
    BackupRequest,
    backup::ImagesRequest,
    codes,
    units::{show_bytes, show_ms, show_time},
};
use sempre_backup::Progress;
use sempre_backup_jobs::{RepositoryLocation, images};
use sempre_image_backup::{ImageBackup, Target, select};
use sempre_model::backup::DrillReport;
use serde_json::{Value, json};
use std::{path::Path, sync::Arc, time::Instant};
use tokio::signal::unix::{SignalKind, signal};

/// The repository that the options name, or else the one to which the image is backed up.
async fn place(
    global: &GlobalOptions,
    how: &RestoreArgs,
    name: &str,
) -> Result<RepositoryLocation, Fail> {
    if let Some(place) = how.location.read(global)? {
        return Ok(place);
    }
    let known = global.client()?.status().await.ok().and_then(|status| named(status, name));
    let repository = how.repository.clone().or(known.map(|status| status.image.repository));
    location::from_cluster(global, repository).await
}

/// `sempre restore --images NAME`.
pub fn restore(global: &GlobalOptions, how: &RestoreArgs, name: &str) -> Result<(), Fail> {
    let point = &how.target_point;
    let to_time = point.to_time.as_deref().map(|t| act::moment(t, "--to-time")).transpose()?;
    if to_time.is_some() && point.backup.is_some() {
        let why = "--backup and --to-time both select the backup of an image";
        return Err(Fail::usage("nothing was restored", why, "Remove one of them."));
    }
    let path = std::path::absolute(how.target()).unwrap_or_else(|_| how.target().to_owned());
    connect::block_on_threads(async {
        let place = place(global, how, name).await?;
        let repository = place.open().await.map_err(failed)?;
        let backup = select(&repository, name, point.backup.as_deref(), to_time).await;
        let backup = backup.map_err(failed)?;
        backup
            .manifest
            .alarms
            .iter()
            .for_each(|text| eprintln!("note: the backup had an alarm: {text}"));
        if how.instant {
            return super::instant::serve(global, backup, name, &path).await;
        }
        copy(global, &backup, (&place.name, name), &path, how).await
    })
}

async fn copy(
    global: &GlobalOptions,
    backup: &ImageBackup,
    (repository, name): (&str, &str),
    path: &Path,
    how: &RestoreArgs,
) -> Result<(), Fail> {
    let target = Arc::new(Target::open(path, backup.bytes(), backup.data_bytes()).map_err(failed)?);
    let (size, shown) = (show_bytes(backup.bytes()), path.display());
    let at = show_time(backup.manifest.began_unix_ms);
    if target.is_device() {
        let question = format!("Overwrite {size} of {shown} with image {name} as of {at}?");
        terminal::confirm(how.yes, &question)?;
    }
    let (progress, began) = (Arc::new(Progress::default()), Instant::now());
    cancel_on_signal(&progress);
    let work =
        sempre_image_backup::restore(backup, target.clone(), how.threads(), progress.clone());
    let restored = with_progress_bar(format!("{name} → {shown}"), &progress, work).await;
    if let Err(error @ sempre_image_backup::Error::Incomplete { ranges, .. }) = &restored {
        DamageReport::new(global, how, repository).send(error).await;
        ranges.iter().for_each(|r| eprintln!("not restored: bytes {} to {}", r.start, r.end - 1));
        return Err(Fail::coded(codes::NOT_RESTORED, "the restore is incomplete", error.to_string())
            .next("All other ranges were restored. `sempre backup verify` shows which backups are intact."));
    }
    restored.map_err(|error| match target.is_touched() {
        true => {
            let what = format!("{shown} is partly overwritten");
            let next = "Do not use the device before a restore has succeeded.";
            Fail::coded(codes::NOT_RESTORED, what, error.to_string()).next(next)
        }
        false => failed(error),
    })?;
    let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    match global.json {
        true => show::print_json(&json!({
            "target": path.to_string_lossy(),
            "image": name,
            "backup": backup.id(),
            "at_unix_ms": backup.manifest.began_unix_ms,
            "bytes": backup.bytes(),
            "data_bytes": backup.data_bytes(),
            "took_ms": took_ms,
        })),
        false => show::print(&format!(
            "restored backup {} of image {name}, as of {at}, to {shown}: {size} in {}\n",
            backup.id(),
            show_ms(took_ms)
        )),
    }
    Ok(())
}

/// Makes SIGINT and SIGTERM cancel the restore, so that it removes its incomplete file.
pub fn cancel_on_signal(progress: &Arc<Progress>) {
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let (Ok(mut signals), progress) = (signal(kind), progress.clone()) else { continue };
        tokio::spawn(async move {
            signals.recv().await;
            progress.cancel();
            // A second signal ends a restore that waits for the repository.
            signals.recv().await;
            std::process::exit(crate::fail::FAILED.into());
        });
    }
}

/// `sempre drill restore --images NAME`.
pub fn drill(
    global: &GlobalOptions,
    name: &str,
    repository: Option<String>,
    directory: &Path,
    threads: usize,
    checks: &[String],
    keep: bool,
) -> Result<(), Fail> {
    // These errors say nothing about the backups, so the cluster is not told.
    let not_run = |why: String| Fail::coded(codes::NOT_RESTORED, "no drill was run", why);
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    connect::block_on_threads(async {
        let client = global.client()?;
        let known = named(client.status().await?, name).ok_or_else(|| {
            not_run(format!("image `{name}` does not exist"))
                .next("`sempre backup images list` shows the images.")
        })?;
        let own = known.image.repository;
        let place = location::from_cluster(global, repository.or(Some(own.clone()))).await?;
        let repository = place.open().await.map_err(|error| not_run(error.to_string()))?;
        let outcome = match select(&repository, name, None, None).await {
            Err(error) if known.newest_unix_ms.is_none() => return Err(not_run(error.to_string())),
            Err(error) => Err(error.to_string()),
            Ok(backup) => {
                std::fs::create_dir_all(&directory).map_err(|error| {
                    not_run(format!("could not create {}: {error}", directory.display()))
                })?;
                let target = images::drill_target(&directory, name, &backup)
                    .map_err(|error| not_run(error.to_string()))?;
                let what = format!("{name} → {}", target.path().display());
                let progress = Arc::new(Progress::default());
                cancel_on_signal(&progress);
                let work = images::drill(&backup, target, threads, checks, keep, progress.clone());
                let outcome = with_progress_bar(what, &progress, work).await;
                progress.check().map_err(|error| not_run(error.to_string()))?;
                outcome.map_err(|error| error.to_string())
            }
        };
        let request = ImagesRequest::Prove { name: name.to_owned(), outcome: outcome.clone() };
        // The drill of a copy proves nothing about the original.
        let recorded = match place.name == own {
            true => client.backups(&BackupRequest::Images(request), REQUEST_TIMEOUT).await,
            false => Ok(Value::Null),
        };
        print_drill(global, &place.name, ("image", "image"), name, outcome)?;
        recorded.map(drop).map_err(Fail::from)
    })
}

/// Prints the outcome of the drill of an image or a file set, with its JSON key or its noun.
pub fn print_drill(
    global: &GlobalOptions,
    repository: &str,
    (key, noun): (&str, &str),
    name: &str,
    outcome: Result<DrillReport, String>,
) -> Result<(), Fail> {
    let DrillReport { backup, rto_ms, bytes, checks, .. } =
        outcome.map_err(|why| Fail::coded(codes::NOT_RESTORED, "the restore drill failed", why))?;
    match global.json {
        true => show::print_json(&json!({
            "repository": repository,
            key: name,
            "backup": backup,
            "rto_ms": rto_ms,
            "bytes": bytes,
            "checks": checks,
        })),
        false => show::print(&format!(
            "drill passed: backup {backup} of {noun} {name} was restored in {}; checked by {}\n",
            show_ms(rto_ms),
            if checks.is_empty() { "its checksums only".to_owned() } else { checks.join(", ") }
        )),
    }
    Ok(())
}
