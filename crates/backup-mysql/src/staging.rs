//! The directory for the temporary files of a base backup.
//!
//! A backup holds a lock while it uses the directory. If it is killed, the agent's audit finds the
//! directory unlocked and removes it.

use sempre_backup_jobs::{Error, Result};
use sempre_mysql::Layout;
use std::{
    fs::{self, DirBuilder, File, TryLockError},
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    time::Duration,
};

/// The interval at which a backup checks whether the backup into another repository has ended.
const POLL: Duration = Duration::from_millis(200);

/// The locked directory. Dropping the value removes it.
pub(crate) struct Staging {
    pub path: PathBuf,
    _lock: File,
}

/// The directory is next to the data directory if possible. MySQL refuses a clone inside that.
fn path(layout: &Layout) -> PathBuf {
    let beside = sempre_fs_util::beside(&layout.data_dir, "backup");
    if beside.starts_with(&layout.data_dir) { layout.config_dir.join("backup") } else { beside }
}

/// Takes the lock, unless a backup has it.
fn try_lock(layout: &Layout) -> Result<Option<File>> {
    let path = layout.config_dir.join("backup.lock");
    let file = File::create(&path).map_err(Error::io("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Error::io("lock", &path)(error)),
    }
}

/// Removes the temporary files of a backup that was killed, in the background.
pub fn remove_abandoned_staging(layout: &Layout) {
    let path = path(layout);
    if path.exists()
        && let Ok(Some(lock)) = try_lock(layout)
    {
        tokio::task::spawn_blocking(move || drop(Staging { path, _lock: lock }));
    }
}

impl Staging {
    /// Waits until no other backup of this server runs.
    pub async fn lock(layout: &Layout) -> Result<Self> {
        let lock = loop {
            match try_lock(layout)? {
                Some(lock) => break lock,
                None => tokio::time::sleep(POLL).await,
            }
        };
        Ok(Self { path: path(layout), _lock: lock })
    }

    /// Creates the directory, after it has removed the files of an earlier backup.
    pub fn clear(&self) -> Result<()> {
        let _ = fs::remove_dir_all(&self.path);
        DirBuilder::new().mode(0o700).create(&self.path).map_err(Error::io("create", &self.path))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // After a failure, the next audit tries again.
        let _ = fs::remove_dir_all(&self.path);
    }
}
