//! The FUSE file system, which serves requests from the local directory beneath the mount.
//!
//! Names, permissions and lengths are those of the local files, which all exist from the start.
//! Only contents may have to be fetched. The kernel caches neither pages nor lengths for the mount:
//! incomplete files use direct I/O, and the others use passthrough where available (Linux 6.9,
//! root). Writes through the mount and direct writes to the local file are therefore immediately
//! visible to each other. The switch relies on this.

mod attr;
mod files;
mod kernel;
mod names;
mod nodes;

use crate::{location::Location, shared::Shared};
use fuser::{BackingId, Errno};
use nodes::Nodes;
use sempre_fs_util::locked;
use std::{
    collections::HashMap,
    fs::File,
    io,
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// How long the kernel may cache a lookup. All name changes go through the kernel.
const NAME_TTL: Duration = Duration::from_secs(3600);
/// Attributes are not cached, because files also change outside the mount after the switch.
const ATTRIBUTE_TTL: Duration = Duration::ZERO;

/// The kernel's access to a file system.
///
/// The kernel keeps it for as long as any mount namespace has a copy of the mount, and only root can
/// always abort it. The file system can therefore be removed from it.
#[derive(Clone)]
pub(crate) struct Connection(Arc<RwLock<Option<FileSystem>>>);

impl Connection {
    pub(crate) fn new(served: FileSystem) -> Self {
        Self(Arc::new(RwLock::new(Some(served))))
    }

    /// The file system, for the duration of one request.
    fn enter(&self) -> RwLockReadGuard<'_, Option<FileSystem>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the running requests, and drops the file system. All later requests fail.
    pub(crate) fn close(&self) {
        let served = self.0.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(served) = served {
            // The kernel sends no release for files that are closed together with the mount.
            let left = std::mem::take(&mut *locked(&served.files)).len() as u64;
            served.shared.open_handles.fetch_sub(left, Ordering::Relaxed);
        }
    }
}

/// The file system of one mount.
pub(crate) struct FileSystem {
    shared: Arc<Shared>,
    location: Arc<Location>,
    nodes: Nodes,
    next_handle: AtomicU64,
    files: Mutex<HashMap<u64, Arc<Handle>>>,
    dirs: Mutex<HashMap<u64, names::Listing>>,
    /// The kernel requires the same backing file for all handles of an inode.
    backings: Mutex<HashMap<u64, Weak<BackingId>>>,
    passthrough: bool,
    detached: Arc<AtomicBool>,
    /// The nodes of closed files have been dropped.
    nodes_dropped: AtomicBool,
}

/// An open file.
struct Handle {
    inode: u64,
    file: Arc<File>,
    /// Set for a file of the backup, even if it is now fully local: its bits must be durable before
    /// writes to it are.
    pending: Option<Arc<crate::file::PartialFile>>,
    backing: Option<Arc<BackingId>>,
    /// The kernel has used the handle, so it has received the reply to the open.
    used: AtomicBool,
}

impl FileSystem {
    pub(crate) fn new(
        shared: Arc<Shared>,
        location: Arc<Location>,
        detached: Arc<AtomicBool>,
    ) -> Self {
        Self {
            shared,
            location,
            nodes: Nodes::default(),
            next_handle: AtomicU64::new(1),
            files: Mutex::default(),
            dirs: Mutex::default(),
            backings: Mutex::default(),
            passthrough: false,
            detached,
            nodes_dropped: AtomicBool::new(false),
        }
    }

    fn new_handle(&self) -> u64 {
        self.next_handle.fetch_add(1, Ordering::Relaxed)
    }

    fn handle(&self, handle: fuser::FileHandle) -> io::Result<Arc<Handle>> {
        let bad = || io::Error::from(rustix::io::Errno::BADF);
        let handle = locked(&self.files).get(&handle.0).cloned().ok_or_else(bad)?;
        handle.used.store(true, Ordering::Relaxed);
        Ok(handle)
    }

    /// The error number that the database receives.
    fn errno(&self, error: crate::Error) -> Errno {
        // There may be no background fetch that would report the error.
        if self.shared.places[0].mounted || matches!(error, crate::Error::Backup(_)) {
            self.shared.note(Some(&error));
        }
        let errno = match &error {
            crate::Error::Io { source, .. } => source.raw_os_error(),
            _ => None,
        };
        // Log the details, because the database's log shows only the error number.
        tracing::error!("{error}");
        Errno::from_i32(errno.unwrap_or(rustix::io::Errno::IO.raw_os_error()))
    }
}
