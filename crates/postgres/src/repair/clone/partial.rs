//! The files of an interrupted clone. They stay in its staging directory until the clone is resumed,
//! or is no longer wanted.

use crate::{
    Error, Instance, Result, Upstream, command, files,
    server::{
        external_dirs::{ExternalDirs, remove_wal},
        init::refuse_root,
    },
};
use sempre_fs_util::{bytes_below, run_blocking};
use std::{collections::BTreeSet, os::unix::fs::symlink, path::PathBuf};

/// A clone that has received less begins again.
const RESUME_BYTES_MIN: u64 = 64 << 20;

/// The messages of `pg_basebackup` after which its files are not kept.
const LASTING_FAILURES: [&str; 4] =
    ["checksum", "No space left", "quota exceeded", "Input/output error"];

/// The directories of an interrupted clone. Any file in them may be incomplete or out of date.
/// `pg_wal` is empty.
#[derive(Debug)]
pub struct PartialClone {
    /// The staging directory.
    pub dir: PathBuf,
    /// The tablespace directories that this member may write to.
    pub tablespaces: BTreeSet<PathBuf>,
    wal: Option<PathBuf>,
}

/// Whether another attempt may succeed with the same files.
pub(super) fn is_interruption(error: &Error) -> bool {
    match error {
        Error::Tool { output, .. } => !LASTING_FAILURES.iter().any(|text| output.contains(text)),
        // A conflict with recovery, a lack of resources, a promotion, or a shutdown.
        Error::Query { code: Some(code), .. } => {
            ["40", "53", "55", "57"].iter().any(|class| code.starts_with(class))
        }
        Error::Query { code: None, .. }
        | Error::Connect { .. }
        | Error::TimedOut { .. }
        | Error::Stalled { .. } => true,
        _ => false,
    }
}

impl Instance {
    pub(super) fn is_worth_resuming(&self, outside: &ExternalDirs) -> bool {
        let work = self.clone_dir();
        let base = work.join("base");
        let sizes = outside.tablespaces.iter().chain([&base]).map(|dir| bytes_below(dir));
        work.exists() && run_blocking(|| sizes.sum::<u64>()) >= RESUME_BYTES_MIN
    }

    /// Whether an interrupted clone has enough files to be completed.
    pub fn can_resume_clone(&self) -> bool {
        self.marked_external_dirs().is_ok_and(|marked| self.is_worth_resuming(&marked))
    }

    /// Removes the staging directory. It may be inside the data directory, and would be included in
    /// every backup.
    pub fn remove_partial_clone(&self) -> Result<()> {
        let left = self.clone_dir();
        sempre_fs_util::remove(&left).map_err(Error::io("remove", &left))
    }

    /// Whether the server runs although an interrupted clone was to replace its data.
    pub fn runs_beside_partial_clone(&self) -> bool {
        self.clone_dir().exists() && self.running_pid().is_some()
    }

    /// Frees the space of a failed clone. The next clone repeats this if it fails.
    pub(super) fn discard_partial_clone(&self) {
        let _ = files::remove_tree(&self.clone_dir());
        let _ = self.marked_external_dirs().and_then(|dirs| dirs.clear(self.installation.major));
    }

    /// Prepares an interrupted clone for a comparison with `source`. Returns `None` if there is none
    /// that is worth it. The server must be stopped.
    pub async fn partial_clone(&self, source: &Upstream) -> Result<Option<PartialClone>> {
        let (dir, marked) = (self.clone_dir(), self.marked_external_dirs()?);
        if !self.is_worth_resuming(&marked) {
            return Ok(None);
        }
        refuse_root()?;
        self.refuse_running("replace")?;
        self.prepare_dirs()?;
        command::kill_orphans(&dir).await?;
        // The WAL may be that of a former primary.
        let pg_wal = dir.join("pg_wal");
        if pg_wal.symlink_metadata().is_ok() {
            run_blocking(|| sempre_fs_util::remove_entry(&pg_wal))
                .map_err(Error::io("remove", &pg_wal))?;
        }
        let outside = self.claim_external_dirs(source).await?;
        if outside != marked {
            let data_dir = &self.layout.data_dir;
            // Data that were still in place have no external directories.
            self.keep_old_data(&ExternalDirs::default())?;
            self.begin_replacing(&outside)?;
            sempre_fs_util::remove(data_dir).map_err(Error::io("remove", data_dir))?;
        }
        if let Some(wal) = &outside.wal {
            remove_wal(wal)?;
            symlink(wal, &pg_wal).map_err(Error::io("create", &pg_wal))?;
        }
        files::private_dir(&pg_wal.join("archive_status"))?;
        Ok(Some(PartialClone { dir, tablespaces: outside.tablespaces, wal: outside.wal }))
    }

    /// Makes a clone that was completed the data directory. After a failure that another attempt
    /// would repeat, its files are removed, so that `pg_basebackup` makes the next clone.
    pub fn conclude_clone<T>(&self, clone: &PartialClone, completed: Result<T>) -> Result<T> {
        if completed.as_ref().is_err_and(|error| !is_interruption(error)) {
            self.discard_partial_clone();
        }
        let value = completed?;
        let dirs = clone.tablespaces.iter().chain(&clone.wal).chain([&clone.dir]);
        for dir in dirs.filter(|dir| dir.exists()) {
            let synced = sempre_fs_util::sync_file_system(dir);
            synced.map_err(Error::io("sync", dir))?;
        }
        self.install_clone().map(|()| value)
    }
}
