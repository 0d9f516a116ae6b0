//! `sempre restore --images`. Root keeps its privileges, because writing a device or mounting an
//! image needs them.

use crate::{
    arguments::{RestoreArgs, parse_time},
    backup::{
        damage::DamageReport,
        location,
        restore::{failed, with_progress_bar},
    },
    connect::{self, GlobalOptions},
    terminal::{self, fail::Fail},
};
use sempre_api::{
    codes,
    units::{show_bytes, show_ms, show_time},
};
use sempre_backup::Progress;
use sempre_image_backup::{ImageBackup, Target, select};
use sempre_model::backup::SourceId;
use serde_json::json;
use std::{path::Path, sync::Arc, time::Instant};
use tokio::signal::unix::{SignalKind, signal};

/// `sempre restore --images NAME`.
pub fn restore(global: &GlobalOptions, how: &RestoreArgs, name: &str) -> Result<(), Fail> {
    let point = &how.target_point;
    let to_time = point.to_time.as_deref().map(|t| parse_time(t, "--to-time")).transpose()?;
    if to_time.is_some() && point.backup.is_some() {
        let why = "--backup and --to-time both select the backup of an image";
        return Err(Fail::usage("nothing was restored", why, "Remove one of them."));
    }
    let path = std::path::absolute(how.target()).unwrap_or_else(|_| how.target().to_owned());
    connect::block_on_threads(async {
        let source = SourceId::Image(name.to_owned());
        let place =
            location::of_source(global, &how.location, how.repository.clone(), source).await?;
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
    let result = json!({
        "target": path.to_string_lossy(),
        "image": name,
        "backup": backup.id(),
        "at_unix_ms": backup.manifest.began_unix_ms,
        "bytes": backup.bytes(),
        "data_bytes": backup.data_bytes(),
        "took_ms": took_ms,
    });
    let text = format!(
        "restored backup {} of image {name}, as of {at}, to {shown}: {size} in {}\n",
        backup.id(),
        show_ms(took_ms)
    );
    global.print(&result, &text);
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
            std::process::exit(crate::terminal::fail::FAILED.into());
        });
    }
}
