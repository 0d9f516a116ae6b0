//! FUSE mounts: mounting, and lazy unmounting that keeps open files usable.

use crate::{
    Error, Result,
    location::Location,
    serve::{Connection, FileSystem},
    shared::Shared,
};
use fuser::{Config, Session, SessionACL};
use sempre_fs_util::{fuse, mounts};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

/// The source name of the mounts in the system's mount table.
const SOURCE: &str = "sempre-instant";
/// Concurrent requests per mount. Each may wait for the repository.
pub(crate) const THREADS: usize = 16;

/// A FUSE mount. Dropping it does not unmount: the files beneath it have holes, so access must fail
/// once no process serves them.
pub(crate) struct Mount {
    location: Arc<Location>,
    detached: Arc<AtomicBool>,
    connection: Connection,
    serving: JoinHandle<io::Result<()>>,
}

impl Mount {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        location: Arc<Location>,
        threads: usize,
    ) -> Result<Self> {
        let at = &location.at;
        let failed = |source| Error::Mount { path: at.clone(), source };
        let mut config = Config::default();
        let acl = if fuse::allows_other_users() { SessionACL::All } else { SessionACL::Owner };
        config.n_threads = Some(threads);
        let detached = Arc::new(AtomicBool::new(false));
        let served = FileSystem::new(shared.clone(), location.clone(), detached.clone());
        let connection = Connection::new(served);
        let connect = |device| Session::from_fd(connection.clone(), device, acl, config);
        let session = fuse::mount(at, SOURCE, connect).map_err(failed)?;
        let serve = std::thread::Builder::new().name("sempre-instant".to_owned());
        let serving = serve.spawn(move || session.run()).map_err(failed)?;
        Ok(Self { location, detached, connection, serving })
    }

    /// Detaches the mount. Paths then resolve to the local files, and open files are still served.
    pub(crate) fn detach(&self) -> Result<()> {
        if self.detached.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let detached = detach(&self.location.at);
        if detached.is_err() {
            self.detached.store(false, Ordering::Release);
        }
        detached
    }

    /// Stops serving the mount and its copies in other mount namespaces. It blocks.
    pub(crate) fn close(&self) {
        self.connection.close();
    }

    /// Whether the mount is detached in all mount namespaces and its last file is closed.
    pub(crate) fn is_over(&self) -> bool {
        self.serving.is_finished()
    }
}

fn detach(at: &Path) -> Result<()> {
    fuse::unmount(at, true).map_err(Error::io("unmount", at))
}

/// Detaches the mounts that dead processes left at this path.
pub(crate) fn clear(at: &Path) -> Result<()> {
    while mount_points()?.iter().any(|point| point == at) {
        tracing::info!("detaching the stale mount at {}", at.display());
        detach(at)?;
    }
    Ok(())
}

/// Detaches all mounts of instant restores in a directory, which has a canonical path.
///
/// # Errors
/// A mount cannot be detached.
pub fn detach_below(dir: &Path) -> Result<()> {
    mount_points()?.iter().rev().filter(|at| at.starts_with(dir)).try_for_each(|at| detach(at))
}

fn mount_points() -> Result<Vec<PathBuf>> {
    let table = mounts::table().map_err(Error::io("read", Path::new(mounts::TABLE)))?;
    Ok(table.into_iter().filter(|it| it.source == Path::new(SOURCE)).map(|it| it.point).collect())
}
