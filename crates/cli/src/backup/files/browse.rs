//! `sempre backup files ls` and `sempre backup files versions`.

use crate::{
    arguments::{files::EntryArgs, parse_time},
    backup::{location, requests::short_id},
    connect::GlobalOptions,
    terminal::{fail::Fail, output},
};
use sempre_api::{
    codes,
    render::clean,
    units::{show_bytes, show_time},
};
use sempre_backup_jobs::{FilesSnapshot, files::FileBackups};
use sempre_model::backup::{
    SourceId,
    browse::{EntryKind, SnapshotEntry},
};
use serde_json::{Value, json};
use std::path::PathBuf;

fn failed(error: impl std::fmt::Display) -> Fail {
    Fail::coded(codes::REPOSITORY, "nothing was listed", error.to_string())
        .next("`sempre backup list` shows the file sets and their snapshots.")
}

impl EntryArgs {
    async fn open(&self, global: &GlobalOptions) -> Result<FileBackups, Fail> {
        let (repository, source) = (self.repository.clone(), SourceId::Files(self.set.clone()));
        let place = location::of_source(global, &self.location, repository, source).await?;
        FileBackups::open(&place).await.map_err(failed)
    }

    fn path_in(&self, snapshot: &FilesSnapshot) -> PathBuf {
        self.path.clone().unwrap_or_else(|| match &snapshot.paths[..] {
            [only] => only.into(),
            _ => "/".into(),
        })
    }
}

fn as_json(entry: &SnapshotEntry) -> Value {
    let mut value = json!(entry);
    value["path"] = entry.path.to_string_lossy().into();
    value
}

fn line(entry: &SnapshotEntry) -> String {
    let size = match entry.kind {
        EntryKind::File => show_bytes(entry.bytes),
        kind => format!("{kind:?}").to_lowercase(),
    };
    let (owner, path) =
        (format!("{}:{}", entry.owner.0, entry.owner.1), clean(&entry.path.to_string_lossy()));
    format!(
        "{:04o} {owner:<11} {size:>9}  {}  {path}\n",
        entry.mode,
        show_time(entry.modified_unix_ms)
    )
}

/// `sempre backup files ls`.
pub async fn list(
    global: &GlobalOptions,
    how: &EntryArgs,
    id: Option<&str>,
    time: Option<&str>,
) -> Result<(), Fail> {
    let backups = how.open(global).await?;
    let snapshot = match time {
        Some(time) => backups.snapshots.as_of(&how.set, parse_time(time, "--to-time")?),
        None => backups.snapshots.select(&how.set, id),
    };
    let snapshot = snapshot.map_err(failed)?;
    let entries =
        backups.files.list(snapshot.clone(), how.path_in(snapshot)).await.map_err(failed)?;
    if global.json {
        output::print_json(
            &json!({"snapshot": snapshot.id, "entries": Vec::from_iter(entries.iter().map(as_json))}),
        );
    } else {
        eprintln!("snapshot {} of {}", short_id(&snapshot.id), show_time(snapshot.at_unix_ms));
        output::print(&entries.iter().map(line).collect::<String>());
    }
    Ok(())
}

/// `sempre backup files versions`.
pub async fn versions(global: &GlobalOptions, how: &EntryArgs) -> Result<(), Fail> {
    let FileBackups { files, snapshots, .. } = how.open(global).await?;
    let all = Vec::from_iter(snapshots.of(&how.set).cloned());
    let path = how.path_in(
        all.last().ok_or_else(|| failed(format!("file set {} has no snapshot", how.set)))?,
    );
    snapshots
        .unreadable
        .iter()
        .for_each(|id| eprintln!("warning: snapshot {id} is damaged, and is not listed"));
    let found = files.versions(all, path).await.map_err(failed)?.into_iter();
    if global.json {
        let all = found.map(|(it, entry)| json!({"snapshot": it.id, "at_unix_ms": it.at_unix_ms, "entry": entry.as_ref().map(as_json)}));
        output::print_json(&json!({"versions": Vec::from_iter(all)}));
    } else {
        found.for_each(|(it, entry)| {
            output::print(&format!(
                "{}  {}  {}",
                short_id(&it.id),
                show_time(it.at_unix_ms),
                entry.as_ref().map_or("removed\n".into(), line)
            ))
        });
    }
    Ok(())
}
