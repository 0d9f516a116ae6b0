//! `sempre backup files`, and the file backup parts of other commands.

mod browse;
mod restore;

pub use restore::restore;

use crate::{
    arguments::FilesTask,
    backup::requests::{self, ask},
    connect::GlobalOptions,
    terminal::{fail::Fail, output},
};
use sempre_api::{
    BackupRequest,
    backup::{FilesRequest, FilesStatus},
    units::show_time,
};
use sempre_model::backup::{BackupEnded, StoreAt};
use serde_json::json;

/// Runs a subcommand.
pub async fn run(global: &GlobalOptions, task: FilesTask) -> Result<(), Fail> {
    match task {
        FilesTask::Ls { entry, snapshot, to_time } => {
            browse::list(global, &entry, snapshot.as_deref(), to_time.as_deref()).await
        }
        FilesTask::Versions(entry) => browse::versions(global, &entry).await,
        FilesTask::Add { name, member, paths, excludes, repository } => {
            let client = &global.client()?;
            let member = requests::member_or_only(client, member).await?;
            let message = format!("file set {name} on {member} was added");
            let next = format!(
                "next: `sempre backup run --files {name}` takes the first backup; the policy `backup_schedule` schedules later ones"
            );
            let request = FilesRequest::Add { name, repository, member, paths, excludes };
            ask(global, client, &BackupRequest::Files(request), &message).await?;
            output::advise(&next);
            Ok(())
        }
        FilesTask::Remove { name } => {
            let message = format!("file set {name} was removed; its snapshots are kept");
            let request = BackupRequest::Files(FilesRequest::Remove { name });
            ask(global, &global.client()?, &request, &message).await
        }
        FilesTask::List => {
            let status = global.client()?.status().await?;
            let all: Vec<FilesStatus> =
                status.repositories.into_iter().flat_map(|repository| repository.files).collect();
            global.print(&json!({"files": all}), &table(&all));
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
        let made = files.ended.iter().flat_map(|ended| &ended.outcome);
        made.flat_map(|made| &made.notes).for_each(|note| text += &format!("  note: {note}\n"));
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

/// The `restic` repository argument for the file backups, if restic can open them.
pub fn restic_repository(store: &StoreAt) -> Option<String> {
    match store {
        StoreAt::Folder(folder) => Some(folder.join("files").display().to_string()),
        StoreAt::Sftp(at) => {
            Some(format!("sftp://{}@{}:{}/{}/files", at.user, at.host, at.port, at.path))
        }
        StoreAt::S3(at) if at.service.is_some() => None,
        StoreAt::S3(at) => {
            let region = at.region.as_deref().unwrap_or("us-east-1");
            let amazon = format!("https://s3.{region}.amazonaws.com");
            let endpoint = at.endpoint.clone().unwrap_or(amazon);
            let prefix =
                if at.prefix.is_empty() { String::new() } else { format!("/{}", at.prefix) };
            Some(format!("s3:{endpoint}/{}{prefix}/files", at.bucket))
        }
        // restic can open the directory only on that member.
        StoreAt::Member(_) | StoreAt::Server(_) => None,
    }
}
