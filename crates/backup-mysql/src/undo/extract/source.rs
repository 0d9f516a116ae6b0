//! The private server from which a table is read.
//!
//! The backup is mounted, so only the blocks that the server reads are fetched. Every table is
//! there: the log can rename another table to the wanted one, or delete its rows by a cascade.

use crate::{private::PrivateServer, restore::Restore};
use sempre_backup::Progress;
use sempre_backup_jobs::{Error, Result};
use sempre_instant_restore::{Instant, Options, Serving, detach_below};
use std::{fs, sync::Arc};

/// A server at the recovery target.
pub(super) struct Source {
    pub server: PrivateServer,
    files: Files,
}

enum Files {
    Mounted(Serving),
    /// With the number of fetched bytes.
    Restored(u64),
}

impl Source {
    /// Recovers the backup. If it cannot be mounted, all its files are restored.
    pub async fn start(restore: &mut Restore<'_>, progress: Arc<Progress>) -> Result<Self> {
        let (target, backup) = (restore.request.target, restore.plan.backup.clone());
        let options = Options { mount_target: true, background_fetch: false, ..Options::default() };
        let mount = Instant::mount(restore.request.repository.clone(), backup, target, options);
        let files = match mount.await {
            Ok(serving) => Files::Mounted(serving),
            Err(why) => {
                for entry in fs::read_dir(target).into_iter().flatten().flatten() {
                    let path = entry.path();
                    sempre_fs_util::remove_entry(&path).map_err(Error::io("remove", &path))?;
                }
                restore.plan.notes.push(format!("the whole backup was fetched: {why}"));
                Files::Restored(restore.files(progress).await?.fetched_bytes)
            }
        };
        let server = restore.recover().await.map_err(|error| files.failure().unwrap_or(error));
        // A server can start although it could not read a file.
        match server.and_then(|server| files.failure().map_or(Ok(server), Err)) {
            Ok(server) => Ok(Self { server, files }),
            Err(error) => {
                files.release();
                Err(error)
            }
        }
    }

    /// Replaces an error of the server with its cause, if a block could not be fetched.
    pub fn explain(&self, error: Error) -> Error {
        self.files.failure().unwrap_or(error)
    }

    /// Kills the server, and returns the number of fetched bytes.
    pub fn stop(self) -> u64 {
        drop(self.server);
        self.files.release()
    }
}

impl Files {
    /// The error if a block could not be fetched.
    fn failure(&self) -> Option<Error> {
        let Files::Mounted(serving) = self else { return None };
        serving.failure().map(Error::unreadable)
    }

    /// It does not wait for the end of the mount, which another mount namespace can keep alive.
    fn release(self) -> u64 {
        match self {
            Files::Restored(fetched_bytes) => fetched_bytes,
            Files::Mounted(serving) => {
                let fetched_bytes = serving.progress().waited_for_bytes;
                if let Err(error) = serving.mounted().into_iter().try_for_each(detach_below) {
                    tracing::warn!("the backup was not unmounted: {error}");
                }
                fetched_bytes
            }
        }
    }
}
