//! The work directory of a restore. It is inside the target, so a restore needs no other directory.

use crate::{Error, Result};
use sempre_backup::WORK_PREFIX;
use sempre_fs_util::create_private_dir;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The work directory, which is removed when this value is dropped.
pub(crate) struct Work(pub(crate) PathBuf);

impl Work {
    /// Creates it, and the target too if that is missing.
    pub(crate) fn make(target: &Path) -> Result<Self> {
        let dir = target.join(format!("{WORK_PREFIX}{}", std::process::id()));
        // An earlier process may have had the same ID.
        let _ = fs::remove_dir_all(&dir);
        create_private_dir(&dir).map_err(Error::io("create", &dir))?;
        Ok(Self(dir))
    }

    /// Removes the work directories of restores that were killed.
    pub(crate) fn remove_stale(target: &Path) {
        for entry in fs::read_dir(target).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(WORK_PREFIX) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }

    /// The directory of the spool.
    pub(crate) fn spool(&self) -> PathBuf {
        self.0.join("wal")
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
