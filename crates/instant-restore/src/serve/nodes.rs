//! Inode table: holds a descriptor for each inode that the kernel caches, so that an inode number
//! stays valid after a rename or unlink. The size is limited by the process's open file limit.

use sempre_fs_util::locked;
use std::{
    collections::HashMap,
    io,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{Arc, Mutex},
};

/// An inode, opened with `O_PATH`.
pub(crate) struct Node {
    fd: Arc<OwnedFd>,
    is_dir: bool,
    lookups: u64,
}

/// Nodes by inode number of the local file system.
#[derive(Default)]
pub(crate) struct Nodes(Mutex<HashMap<u64, Node>>);

impl Nodes {
    /// Counts one lookup by the kernel.
    pub(crate) fn remember(&self, inode: u64, fd: OwnedFd, is_dir: bool) {
        let mut map = locked(&self.0);
        let node =
            map.entry(inode).or_insert_with(|| Node { fd: Arc::new(fd), is_dir, lookups: 0 });
        node.lookups += 1;
    }

    pub(crate) fn forget(&self, inode: u64, lookups: u64) {
        let mut map = locked(&self.0);
        if let Some(node) = map.get_mut(&inode) {
            node.lookups = node.lookups.saturating_sub(lookups);
            if node.lookups == 0 {
                map.remove(&inode);
            }
        }
    }

    /// Drops all file nodes except `kept`, so that unlinked files release their space. A process
    /// whose working directory is in the mount can still open files, which are then looked up
    /// again.
    pub(crate) fn keep_only(&self, kept: impl Fn(u64) -> bool) {
        locked(&self.0).retain(|inode, node| node.is_dir || kept(*inode));
    }

    pub(crate) fn get(&self, inode: u64) -> io::Result<Arc<OwnedFd>> {
        // ESTALE makes the kernel repeat the lookup.
        let stale = || io::Error::from(rustix::io::Errno::STALE);
        locked(&self.0).get(&inode).map(|node| node.fd.clone()).ok_or_else(stale)
    }
}

/// A path for a descriptor, for system calls that do not accept an `O_PATH` descriptor.
pub(crate) fn path_of(fd: &impl std::os::fd::AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}
