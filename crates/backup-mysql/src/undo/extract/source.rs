//! The private server from which a table is read.
//!
//! The backup is mounted, so only the blocks that the server reads are fetched. Every table is
//! there: the log can rename another table to the wanted one, or delete its rows by a cascade.

use crate::{private::PrivateServer, restore::Restore};
use sempre_backup::Progress;
use sempre_backup_jobs::{Error, Result};
use sempre_instant_restore::{Instant, Options, Serving};
use std::{fs, sync::Arc};

/// A server at the recovery target.
pub(super) struct Source {
    pub server: PrivateServer,
    pub notes: Vec<String>,
    files: Files,
}

enum Files {
    Mounted(Serving),
    /// With the number of fetched bytes.
    Restored(u64),
}

impl Source {
    /// Recovers the mounted backup. If that fails, it restores all files.
    pub async fn start(restore: &mut Restore<'_>, progress: Arc<Progress>) -> Result<Self> {
        let why = match Self::on_mount(restore).await {
            Ok(source) => return Ok(source),
            Err(error) => error,
        };
        let target = restore.request.target;
        for entry in fs::read_dir(target).into_iter().flatten().flatten() {
            let path = entry.path();
            sempre_fs_util::remove_entry(&path).map_err(Error::io("remove", &path))?;
        }
        let files = Files::Restored(restore.files(progress).await?.fetched_bytes);
        let notes = vec![format!("the whole backup was fetched, because its mount failed: {why}")];
        Ok(Self { server: restore.recover().await?, notes, files })
    }

    async fn on_mount(restore: &mut Restore<'_>) -> Result<Self> {
        let (request, backup) = (restore.request, restore.plan.backup.clone());
        let options = Options { mount_target: true, background_fetch: false, ..Options::default() };
        let mount = Instant::mount(request.repository.clone(), backup, request.target, options);
        let serving = mount.await.map_err(Error::engine)?;
        match restore.recover().await {
            Ok(server) => Ok(Self { server, notes: Vec::new(), files: Files::Mounted(serving) }),
            Err(error) => serving.stop().await.map_err(Error::engine).and(Err(error)),
        }
    }

    /// Adds the cause to an error of the server, if a block could not be fetched.
    pub fn explain(&self, error: Error) -> Error {
        let Files::Mounted(serving) = &self.files else { return error };
        match serving.progress().error {
            Some(why) => Error::Refused(format!("the backup could not be read: {why}; {error}")),
            None => error,
        }
    }

    /// Kills the server, and returns the number of fetched bytes.
    pub async fn stop(self) -> u64 {
        drop(self.server);
        match self.files {
            Files::Restored(fetched_bytes) => fetched_bytes,
            Files::Mounted(serving) => {
                let fetched_bytes = serving.progress().waited_for_bytes;
                if let Err(error) = serving.stop().await {
                    tracing::warn!("the backup was not unmounted: {error}");
                }
                fetched_bytes
            }
        }
    }
}
