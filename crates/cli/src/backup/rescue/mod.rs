//! `sempre rescue`: restores a system onto the disks of a machine that has booted a rescue image.

pub mod image;
mod questions;

use crate::{
    arguments::rescue::{RescueArgs, SystemArgs},
    backup::{location, requests::short_id, restore::with_progress_bar},
    connect::{self, GlobalOptions},
    terminal::fail::{Fail, read_option_file},
};
use sempre_api::{codes, units::show_time};
use sempre_backup::Progress;
use sempre_backup_jobs::{RepositoryLocation, files::FileBackups};
use sempre_bare_metal::{FirstBoot, Recovery, Source, drill};
use sempre_model::backup::StoreAt;
use serde_json::json;
use std::{convert::Infallible, sync::Arc, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const UNTOUCHED: &str = "no disk was written";

fn failure(what: &str, error: &anyhow::Error) -> Fail {
    Fail::coded(codes::NOT_RESTORED, what, format!("{error:#}"))
        .next("Correct that, and repeat the command.")
}

async fn source(place: &RepositoryLocation, how: &SystemArgs) -> anyhow::Result<Source> {
    let FileBackups { files, snapshots, .. } = FileBackups::open(place).await?;
    Source::read(files, snapshots.select(how.set(), how.snapshot.as_deref())?.clone()).await
}

fn repository(global: &GlobalOptions, how: &SystemArgs) -> Result<RepositoryLocation, Fail> {
    let named = match &how.location.key_file {
        _ if how.location.is_given() => return how.location.require(global),
        Some(file) => image::repository(&location::read_key(file)?),
        None => questions::key(image::repository),
    };
    named.map_err(|error| failure(UNTOUCHED, &error))
}

/// Runs the command.
pub fn run(global: &GlobalOptions, mut how: RescueArgs) -> Result<(), Fail> {
    let refused = |error| failure(UNTOUCHED, &error);
    Recovery::expect_rescue_image().map_err(|error| {
        refused(error).next("Boot the file that `sempre rescue-image FILE` writes.")
    })?;
    if how.drill {
        return connect::block_on_threads(async { drill::restore_guest().await.map_err(refused) });
    }
    let place = repository(global, &how.system)?;
    how.system.files = how.system.files.or_else(|| image::set(&place));
    connect::block_on_threads(async {
        let backups = FileBackups::open(&place).await.map_err(|error| refused(error.into()))?;
        if how.disks.is_empty() && how.system.snapshot.is_none() {
            how.system.snapshot =
                Some(questions::snapshot(&backups.snapshots, how.system.set()).map_err(refused)?);
        }
        let source = source(&place, &how.system).await.map_err(refused)?;
        let snapshot = &source.snapshot;
        eprintln!("The snapshot has the system of {}.", snapshot.member);
        snapshot
            .alarms
            .iter()
            .for_each(|text| eprintln!("note: the snapshot had an alarm: {text}"));
        snapshot.notes.iter().for_each(|note| eprintln!("note: {note}"));
        let disks = if how.disks.is_empty() {
            questions::disks(&source).map_err(refused)?
        } else {
            how.disks.clone()
        };
        let recovery = Recovery::check(&source, &disks).map_err(refused)?;
        let volumes = source.layout.encrypted();
        let passphrases = match &how.passphrase_file {
            Some(file) => {
                let text =
                    read_option_file("--passphrase-file", file, "Store the passphrase in it.")?;
                vec![text.trim_end_matches(['\r', '\n']).to_owned(); volumes.len()]
            }
            None => volumes
                .iter()
                .map(|it| questions::passphrase(it))
                .collect::<Result<_, _>>()
                .map_err(refused)?,
        };
        if passphrases.iter().any(String::is_empty) {
            return Err(refused(anyhow::anyhow!("the passphrase is empty")));
        }
        if how.disks.is_empty() {
            questions::confirm(&disks).map_err(refused)?;
        }
        let (first_boot, next) = first_boot(&how, &place, &source, &backups).await;
        let progress = Arc::new(Progress::default());
        let work = recovery.run(&passphrases, &first_boot, progress.clone());
        let notes = tokio::select! {
            notes = work => notes,
            never = show_files(how.system.set().into(), &progress) => match never {},
        };
        let notes = notes.map_err(|error| {
            failure("the system is not restored completely", &error)
                .next("Correct that, and boot the image again.")
        })?;
        notes.iter().for_each(|note| eprintln!("note: {note}"));
        let (id, time) = (short_id(&snapshot.id), show_time(snapshot.at_unix_ms));
        let text =
            format!("restored snapshot {id} of {time}; remove the image, and reboot\n{next}\n");
        global.print(&json!({"snapshot": snapshot, "disks": disks, "notes": notes}), &text);
        Ok(())
    })
}

/// Shows a progress bar only while files are written, because Relax-and-Recover prints before and after.
async fn show_files(what: String, progress: &Progress) -> Infallible {
    let until = async |is_met: fn(u64, u64) -> bool| {
        while !is_met(progress.snapshot().done_bytes, progress.snapshot().total_bytes) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    until(|_, total| total > 0).await;
    with_progress_bar(what, progress, until(|done, total| done >= total)).await;
    std::future::pending().await
}

/// The task of the first boot, and its description for the operator.
async fn first_boot(
    how: &RescueArgs,
    place: &RepositoryLocation,
    source: &Source,
    backups: &FileBackups,
) -> (FirstBoot, &'static str) {
    if backups.engine().has_database() {
        let next = "The system has neither its member nor its database. Run `sempre remove NAME` on \
             another member, and here `sempre setup --join TOKEN`.";
        return (FirstBoot::Nothing, next);
    }
    if how.copy {
        return (
            FirstBoot::Nothing,
            "The system has no member, and makes no backups until `sempre setup` has run.",
        );
    }
    let is_copy = match place.open().await {
        Ok(repository) => repository.is_copy().await,
        Err(_) => true,
    };
    let store = match (&place.store, &source.system.repository) {
        (StoreAt::Folder(_), Some(original)) if !is_copy => StoreAt::Folder(original.clone()),
        // Its path in the restored system is not known.
        (StoreAt::Folder(_), _) => {
            let next = "The system has no member yet. Mount the disk of the repository in it, and run \
                 `sempre setup --engine none --take-over KEY_FILE --backup-dir DIR`.";
            return (FirstBoot::Nothing, next);
        }
        (store, _) => store.clone(),
    };
    let file =
        serde_json::to_string(&RepositoryLocation { store, ..place.clone() }).unwrap_or_default();
    (
        FirstBoot::TakeOver(file),
        "After its boot, the system takes over the repository. Check that with `sempre status`.",
    )
}
