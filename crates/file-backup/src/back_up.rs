//! File backup: creates a snapshot of a file set.

use crate::{
    Error, Files, Result,
    repository::{blocking, list, snapshot, tag},
    source::{ReadMonitor, Source},
};
use rustic_core::{BackupOptions, ParentOptions, SnapshotGroupCriterion, SnapshotOptions};
use sempre_backup::Progress;
use serde::{Deserialize, Serialize};
use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};
use tokio::runtime::Handle;

/// A file set: the paths that are backed up together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Set {
    /// Name of the set.
    pub name: String,
    /// The member on which the files are.
    pub member: String,
    /// Directories and files.
    pub paths: Vec<PathBuf>,
    /// Exclusion patterns in `.gitignore` syntax, relative to each path.
    pub excludes: Vec<String>,
}

/// Options of one backup run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSettings {
    /// Read every file, even if its size and times match the previous snapshot.
    pub full: bool,
    /// Limit on the read rate, in bytes per second.
    pub max_bytes_per_s: Option<u64>,
}

/// Summary of a completed backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// Snapshot ID.
    pub id: String,
    /// Total size of the files.
    pub bytes: u64,
    /// Bytes added to the repository.
    pub stored_bytes: u64,
    /// Duration in milliseconds.
    pub took_ms: u64,
    /// Files that were deleted between listing and reading. They are not in the snapshot.
    pub vanished: u64,
    /// Files that were modified while they were read.
    pub changed: u64,
}

impl Files {
    /// Backs up a set. An unreadable file fails the backup, so a snapshot is either complete or
    /// absent. The next backup does not store again the data that a failed one has stored.
    pub async fn back_up(
        &self,
        set: &Set,
        how: SnapshotSettings,
        progress: Arc<Progress>,
    ) -> Result<BackupSummary> {
        if let Some(path) = set.paths.iter().find(|path| !path.is_absolute()) {
            return Err(Error::Refused(format!("{} is not an absolute path", path.display())));
        }
        if set.paths.is_empty() {
            return Err(Error::Refused(format!("file set {} has no paths", set.name)));
        }
        self.init().await?;
        self.store.begin_transfer(&progress);
        let (files, set, runtime) = (self.clone(), set.clone(), Handle::current());
        blocking(&self.location(), "back up files", move || {
            files.back_up_blocking(&set, how, runtime, progress)
        })
        .await
    }

    fn back_up_blocking(
        &self,
        set: &Set,
        how: SnapshotSettings,
        runtime: Handle,
        progress: Arc<Progress>,
    ) -> Result<BackupSummary> {
        let (location, began) = (self.location(), Instant::now());
        let failed = |error| Error::library("back up files", &location)(error);
        let monitor = Arc::new(ReadMonitor::new(how.max_bytes_per_s));
        let source = Source::new(set, monitor.clone())?;
        let opened = self.open(runtime, Some(monitor.clone()), Some(progress))?;
        let before =
            list(&opened, &location)?.into_iter().rfind(|s| s.tags.contains(&tag(&set.name)));
        let opened = opened.to_indexed_ids().map_err(failed)?;
        let mut group = SnapshotGroupCriterion::new();
        group.tags = true;
        let mut parent =
            ParentOptions::default().group_by(group).force(how.full || before.is_none());
        if let Some(before) = &before {
            parent = parent.parents(vec![before.id.to_hex().to_string()]);
        }
        let options =
            SnapshotOptions::default().host(set.member.clone()).command("sempre".to_owned());
        let new =
            options.add_tags(&tag(&set.name)).and_then(|o| o.to_snapshot()).map_err(failed)?;
        let options = BackupOptions::default().parent_opts(parent);
        let archived = opened.archive(&options, &source, new, &set.paths);
        // Report read errors first: they are the cause of any other error.
        monitor.verdict()?;
        let made = archived.map_err(failed)?;
        let listed = snapshot(&made);
        let emitted = monitor.entries.load(Ordering::Relaxed);
        if listed.entries != emitted {
            // The library dropped an entry that was read successfully. This should never happen,
            // but an incomplete snapshot must not be kept.
            opened.delete_snapshots(&[made.id]).map_err(failed)?;
            let why =
                format!("{emitted} files were read, but the snapshot contains {}", listed.entries);
            return Err(Error::Repository { doing: "back up files", repository: location, why });
        }
        Ok(BackupSummary {
            id: listed.id,
            bytes: listed.bytes,
            stored_bytes: listed.stored_bytes,
            took_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            vanished: monitor.vanished.load(Ordering::Relaxed),
            changed: monitor.changed.load(Ordering::Relaxed),
        })
    }
}
