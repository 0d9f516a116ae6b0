//! `sempre backup files`, and the file backup parts of other commands.

use crate::{
    arguments::{FilesTask, RestoreArgs},
    backup_requests::{self, REQUEST_TIMEOUT, RequestState, ask},
    connect::{self, GlobalOptions},
    fail::Fail,
    restore, show,
};
use nix::unistd::Uid;
use sempre_api::{
    BackupRequest, Client, Status,
    backup::{FilesRequest, FilesStatus},
    codes,
    units::{show_bytes, show_ms, show_time},
};
use sempre_backup::{Progress, Retention};
use sempre_backup_jobs::{FilesError, RepositoryLocation};
use sempre_model::backup::{BackupEnded, StoreAt};
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// Runs a subcommand.
pub async fn run(global: &GlobalOptions, client: &Client, task: FilesTask) -> Result<(), Fail> {
    match task {
        FilesTask::Add { name, member, paths, excludes, repository } => {
            let message = format!("file set {name} on {member} was added");
            let next = format!(
                "next: `sempre backup run --files {name}` takes the first backup; the policy `backup_interval_ms` schedules later ones"
            );
            let request = FilesRequest::Add { name, repository, member, paths, excludes };
            ask(global, client, &BackupRequest::Files(request), &message).await?;
            eprintln!("{next}");
            Ok(())
        }
        FilesTask::Remove { name } => {
            let message = format!("file set {name} was removed; its snapshots are kept");
            let request = BackupRequest::Files(FilesRequest::Remove { name });
            ask(global, client, &request, &message).await
        }
        FilesTask::List => {
            let status = client.status().await?;
            let all: Vec<FilesStatus> =
                status.repositories.into_iter().flat_map(|repository| repository.files).collect();
            match global.json {
                true => show::print_json(&json!({"files": all})),
                false => show::print(&table(&all)),
            }
            Ok(())
        }
    }
}

fn table(all: &[FilesStatus]) -> String {
    if all.is_empty() {
        return "no files are backed up: `sempre backup files add NAME --path PATH --member MEMBER` adds a file set\n".to_owned();
    }
    let mut text = String::new();
    for files in all {
        let state = state(files.order.is_some(), files.ended.as_ref(), files.newest_unix_ms);
        let set = &files.set;
        text += &format!("{}  {} → {}  {state}\n", files.name, set.member, set.repository);
        set.paths.iter().for_each(|path| text += &format!("  {}\n", path.display()));
        set.excludes.iter().for_each(|glob| text += &format!("  excluding {glob}\n"));
    }
    text
}

/// The state of the backups of a file set or an image, in a few words.
pub fn state(is_running: bool, ended: Option<&BackupEnded>, newest_unix_ms: Option<u64>) -> String {
    match (is_running, ended, newest_unix_ms) {
        (true, ..) => "being backed up".to_owned(),
        (_, Some(ended), _) if ended.outcome.is_err() => "the last backup failed".to_owned(),
        (_, _, Some(newest)) => format!("backed up at {}", show_time(newest)),
        _ => "not backed up yet".to_owned(),
    }
}

/// `sempre backup run --files NAME`.
pub async fn make(
    global: &GlobalOptions,
    client: &Client,
    name: String,
    full: bool,
) -> Result<(), Fail> {
    let request = BackupRequest::Files(FilesRequest::Run { name: name.clone(), full });
    let begun: Value = client.backups(&request, REQUEST_TIMEOUT).await?;
    let member = begun["member"].as_str().unwrap_or_default();
    let version = begun["version"].as_u64().unwrap_or(0);
    let look = |status: Status| -> Result<RequestState, Fail> {
        let mut all = status.repositories.into_iter().flat_map(|repository| repository.files);
        let known = all.find(|files| files.name == name).ok_or_else(|| {
            let why = "the file set was removed during the backup";
            Fail::coded(codes::NOT_BACKED_UP, "the backup failed", why)
        })?;
        let order = known.order.map(|order| order.version);
        Ok(RequestState { order, progress: known.progress, ended: known.ended })
    };
    let made = backup_requests::made(client, version, format!("{name} of {member}"), look).await?;
    match global.json {
        true => show::print_json(&made),
        false => show::print(&format!(
            "snapshot {} of {name}: {} in {}, {} stored\n",
            short(&made.id),
            show_bytes(made.bytes),
            show_ms(made.took_ms),
            show_bytes(made.stored_bytes)
        )),
    }
    Ok(())
}

/// Abbreviates a snapshot ID as `restic` does.
fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// `sempre restore --files NAME`. Root keeps its privileges, so that file ownership is restored.
pub fn restore(global: &GlobalOptions, how: &RestoreArgs, name: &str) -> Result<(), Fail> {
    let place = restore::place(global, how)?;
    let failed = |error: sempre_backup_jobs::Error| match error {
        sempre_backup_jobs::Error::Files(FilesError::Incomplete { .. }) => {
            Fail::coded(codes::NOT_RESTORED, "the restore is incomplete", error.to_string())
        }
        error => Fail::coded(codes::NOT_RESTORED, "nothing was restored", error.to_string()),
    };
    connect::block_on_threads(async {
        let progress = Arc::new(Progress::default());
        let what = format!("{name} → {}", how.target().display());
        let (snapshot, threads) = (how.snapshot.as_deref(), how.threads());
        let work = async {
            let files = place.files()?;
            Ok(files.restore(name, snapshot, how.target(), threads, progress.clone()).await?)
        };
        let restored = restore::with_progress_bar(what, &progress, work).await.map_err(failed)?;
        if global.json {
            show::print_json(&json!({
                "target": how.target(),
                "snapshot": restored.snapshot,
                "entries": restored.entries,
                "bytes": restored.bytes,
            }));
        } else {
            show::print(&format!(
                "restored snapshot {} of {}: {} files and directories, {}, under {}\n",
                short(&restored.snapshot.id),
                show_time(restored.snapshot.at_unix_ms),
                restored.entries,
                show_bytes(restored.bytes),
                how.target().display()
            ));
        }
        if !Uid::effective().is_root() {
            eprintln!(
                "the files belong to the current user, because only root can restore ownership"
            );
        }
        Ok(())
    })
}

/// For `sempre backup verify`: the number of snapshots, and the damage found.
pub async fn verify(place: &RepositoryLocation) -> Result<(usize, Vec<String>), Fail> {
    let progress = Arc::new(Progress::default());
    let work =
        async { Ok::<_, sempre_backup_jobs::Error>(place.files()?.check(progress.clone()).await?) };
    let checked =
        restore::with_progress_bar(format!("{}: files", place.name), &progress, work).await;
    let checked = checked.map_err(|error| {
        let what = format!("the file backups in {} are not usable", place.name);
        Fail::coded(codes::REPOSITORY, what, error.to_string())
    })?;
    Ok((checked.snapshots, checked.damages))
}

/// For `sempre backup prune`: the verdict on each snapshot.
pub async fn plan(
    place: &RepositoryLocation,
    rules: &Retention,
) -> Result<Vec<sempre_backup::Verdict>, Fail> {
    let work = async { Ok(place.files()?.plan_prune(rules, now()).await?) };
    work.await.map_err(prune_failed)
}

/// For `sempre backup prune`: removes expired snapshots, and returns their IDs.
pub async fn prune(place: &RepositoryLocation, rules: &Retention) -> Result<Vec<String>, Fail> {
    let work = async { Ok(place.files()?.prune(rules, now()).await?.snapshots) };
    work.await.map_err(prune_failed)
}

fn prune_failed(error: sempre_backup_jobs::Error) -> Fail {
    Fail::coded(codes::REPOSITORY, "could not prune the file backups", error.to_string())
}

fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    u64::try_from(now).unwrap_or(u64::MAX)
}

/// The `restic` repository argument for the file backups, if restic can open them.
pub fn restic_repository(store: &StoreAt) -> Option<String> {
    match store {
        StoreAt::Folder(folder) => Some(folder.join("files").display().to_string()),
        StoreAt::S3(at) => {
            let region = at.region.as_deref().unwrap_or("us-east-1");
            let amazon = format!("https://s3.{region}.amazonaws.com");
            let endpoint = at.endpoint.clone().unwrap_or(amazon);
            let prefix =
                if at.prefix.is_empty() { String::new() } else { format!("/{}", at.prefix) };
            Some(format!("s3:{endpoint}/{}{prefix}/files", at.bucket))
        }
        // restic can open the directory only on that member.
        StoreAt::Member(_) => None,
    }
}
