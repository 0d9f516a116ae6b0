//! FUSE operations on open files: read, write, truncate and sync.

use super::{FileSystem, Handle, locked, nodes::path_of};
use crate::file::read_at;
use fuser::{BackingId, FileHandle, FopenFlags, INodeNo, TimeOrNow};
use rustix::fs::{
    AtFlags, FallocateFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, chownat, fallocate,
    utimensat,
};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, PermissionsExt},
    sync::{Arc, Weak, atomic::Ordering},
    time::UNIX_EPOCH,
};

/// The handle of an opened file, and its backing file if it uses passthrough.
pub(super) struct Opened {
    pub(super) handle: FileHandle,
    pub(super) backing: Option<Arc<BackingId>>,
}

/// Disables the kernel's page cache for a file and allows concurrent writes.
pub(super) const DIRECT: FopenFlags =
    FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

type Done<T> = Result<T, fuser::Errno>;

impl FileSystem {
    /// Reopens a file for reading and writing, whatever mode was requested: fetched blocks are
    /// written through the same descriptor.
    pub(super) fn open_node(&self, inode: INodeNo) -> io::Result<File> {
        // The path is valid only while `at` is alive.
        let at = self.at(inode)?;
        let path = path_of(&at);
        match File::options().read(true).write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => File::open(&path),
            opened => opened,
        }
    }

    pub(super) fn opened(
        &self,
        inode: INodeNo,
        file: File,
        back: impl FnOnce(&File) -> io::Result<BackingId>,
    ) -> Done<Opened> {
        let mut file = Arc::new(file);
        let pending = self.shared.pending(&file).map_err(|e| self.errno(e))?;
        if let Some(pending) = &pending {
            file = pending.file.clone();
        }
        let number = self.new_handle();
        let mut files = locked(&self.files);
        // The kernel fails a non-passthrough open with EIO if the inode already has a passthrough
        // handle. Replies can be reordered, so passthrough is not used while a non-passthrough
        // reply may still be in flight.
        let in_flight = |handle: &Arc<Handle>| {
            handle.inode == inode.0
                && handle.backing.is_none()
                && !handle.used.load(Ordering::Relaxed)
        };
        let served = pending
            .as_ref()
            .is_some_and(|p| !p.is_local(&self.shared) || files.values().any(in_flight));
        let backing = match self.passthrough && !served {
            true => self.backing(inode.0, &file, back),
            false => None,
        };
        let (backed, used) = (backing.clone(), false.into());
        let handle = Handle { inode: inode.0, file, pending, backing: backed, used };
        files.insert(number, Arc::new(handle));
        drop(files);
        self.shared.open_handles.fetch_add(1, Ordering::Relaxed);
        Ok(Opened { handle: FileHandle(number), backing })
    }

    fn backing(
        &self,
        inode: u64,
        file: &File,
        back: impl FnOnce(&File) -> io::Result<BackingId>,
    ) -> Option<Arc<BackingId>> {
        let mut backings = locked(&self.backings);
        if let Some(backing) = backings.get(&inode).and_then(Weak::upgrade) {
            return Some(backing);
        }
        match back(file) {
            Ok(backing) => {
                let backing = Arc::new(backing);
                backings.insert(inode, Arc::downgrade(&backing));
                Some(backing)
            }
            Err(error) => {
                tracing::debug!("FUSE passthrough is not available: {error}");
                None
            }
        }
    }

    pub(super) fn released(&self, handle: FileHandle) {
        let Some(handle) = locked(&self.files).remove(&handle.0) else { return };
        let inode = handle.inode;
        drop(handle);
        let mut backings = locked(&self.backings);
        if backings.get(&inode).is_some_and(|backing| backing.strong_count() == 0) {
            backings.remove(&inode);
        }
        drop(backings);
        self.shared.open_handles.fetch_sub(1, Ordering::Relaxed);
        if self.detached.load(Ordering::Acquire) && !self.nodes_dropped.swap(true, Ordering::AcqRel)
        {
            self.drop_closed_nodes();
        }
    }

    /// Drops the nodes of closed files, once, after the mount is detached. A concurrent request for
    /// such a node causes a new lookup.
    fn drop_closed_nodes(&self) {
        let files = locked(&self.files);
        self.nodes.keep_only(|inode| files.values().any(|handle| handle.inode == inode));
    }

    fn access<T>(
        &self,
        handle: &Handle,
        doing: &'static str,
        range: (u64, u64),
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> Done<T> {
        let Some(pending) = &handle.pending else { return Ok(work(&handle.file)?) };
        pending.access(&self.shared, doing, range, work).map_err(|e| self.errno(e))
    }

    pub(super) fn read_file(&self, handle: FileHandle, offset: u64, size: u32) -> Done<Vec<u8>> {
        let handle = self.handle(handle)?;
        let read = |file: &File| read_at(file, offset, size as usize);
        self.access(&handle, "read", (offset, size.into()), read)
    }

    pub(super) fn write_file(&self, handle: FileHandle, offset: u64, content: &[u8]) -> Done<()> {
        let handle = self.handle(handle)?;
        let write = |file: &File| file.write_all_at(content, offset);
        self.access(&handle, "write", (offset, content.len() as u64), write)
    }

    pub(super) fn sync_file(&self, handle: FileHandle, only_data: bool) -> Done<()> {
        let handle = self.handle(handle)?;
        match &handle.pending {
            Some(pending) => pending.sync(&self.shared).map_err(|e| self.errno(e)),
            None if only_data => Ok(handle.file.sync_data()?),
            None => Ok(handle.file.sync_all()?),
        }
    }

    pub(super) fn allocate(
        &self,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
    ) -> Done<()> {
        let handle = self.handle(handle)?;
        let flags = FallocateFlags::from_bits_retain(mode.cast_unsigned());
        let moves = FallocateFlags::COLLAPSE_RANGE | FallocateFlags::INSERT_RANGE;
        if flags.intersects(moves) {
            return Err(fuser::Errno::EOPNOTSUPP);
        }
        let change = |file: &File| Ok(fallocate(file, flags, offset, length)?);
        self.access(&handle, "change", (offset, length), change)
    }

    pub(super) fn set_length(
        &self,
        inode: INodeNo,
        handle: Option<FileHandle>,
        length: u64,
    ) -> Done<()> {
        let handle = handle.and_then(|handle| self.handle(handle).ok());
        let file = match &handle {
            Some(handle) => handle.file.clone(),
            None => Arc::new(self.open_node(inode)?),
        };
        match self.shared.pending(&file).map_err(|e| self.errno(e))? {
            Some(pending) => pending.set_len(&self.shared, length).map_err(|e| self.errno(e)),
            None => Ok(file.set_len(length)?),
        }
    }

    pub(super) fn set_mode(&self, inode: INodeNo, mode: u32) -> io::Result<()> {
        let permissions = fs::Permissions::from_mode(mode & 0o7777);
        fs::set_permissions(path_of(&self.at(inode)?), permissions)
    }

    pub(super) fn set_owner(
        &self,
        inode: INodeNo,
        user: Option<u32>,
        group: Option<u32>,
    ) -> io::Result<()> {
        let (user, group) =
            (user.map(rustix::fs::Uid::from_raw), group.map(rustix::fs::Gid::from_raw));
        Ok(chownat(self.at(inode)?, "", user, group, AtFlags::EMPTY_PATH)?)
    }

    pub(super) fn set_times(
        &self,
        inode: INodeNo,
        accessed: Option<TimeOrNow>,
        modified: Option<TimeOrNow>,
    ) -> io::Result<()> {
        let times = Timestamps { last_access: time(accessed), last_modification: time(modified) };
        Ok(utimensat(rustix::fs::CWD, path_of(&self.at(inode)?), &times, AtFlags::empty())?)
    }
}

fn time(wanted: Option<TimeOrNow>) -> Timespec {
    let special = |what| Timespec { tv_sec: 0, tv_nsec: what };
    match wanted {
        None => special(UTIME_OMIT),
        Some(TimeOrNow::Now) => special(UTIME_NOW),
        Some(TimeOrNow::SpecificTime(time)) => {
            let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
            let seconds = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
            Timespec { tv_sec: seconds, tv_nsec: since.subsec_nanos().into() }
        }
    }
}
