//! The FUSE request handlers. Each delegates to a method of [`super::FileSystem`].

use super::{ATTRIBUTE_TTL, Connection, NAME_TTL, files::DIRECT, locked};
use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use rustix::fs::{AtFlags, OFlags, fstat, fstatvfs};
use std::{ffi::OsStr, io, path::Path, sync::PoisonError};

/// Maximum size of a write request. PostgreSQL writes 8 KiB, `cp` 128 KiB or more.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// Passthrough may go to a file system that is itself stacked on one other.
const STACKED_MAX: u32 = 2;
/// The reply of a closed connection. The kernel gives the same one when no process serves a mount.
const CLOSED: Errno = Errno::ENOTCONN;

fn entry(reply: ReplyEntry, found: io::Result<FileAttr>) {
    match found {
        Ok(attr) => reply.entry_with_ttls(&ATTRIBUTE_TTL, &NAME_TTL, &attr, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

fn empty(reply: ReplyEmpty, done: Result<(), impl Into<Errno>>) {
    match done {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

impl Filesystem for Connection {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        // Allow concurrent operations in one directory, and concurrent direct reads.
        for wanted in [InitFlags::FUSE_PARALLEL_DIROPS, InitFlags::FUSE_ASYNC_DIO] {
            let _ = config.add_capabilities(wanted);
        }
        let mut served = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let fs = served.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        fs.passthrough = fs.shared.privileged
            && config.add_capabilities(InitFlags::FUSE_PASSTHROUGH).is_ok()
            && config.set_max_stack_depth(STACKED_MAX).is_ok();
        Ok(())
    }

    fn destroy(&self) {
        self.close();
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        entry(reply, fs.look_up(parent, name));
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        let Some(fs) = &*self.enter() else { return };
        fs.nodes.forget(inode.0, lookups);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        let stat = match fh {
            Some(fh) => fs.handle(fh).and_then(|handle| Ok(fstat(&handle.file)?)),
            None => fs.stat(inode),
        };
        match stat {
            Ok(stat) => reply.attr(&ATTRIBUTE_TTL, &fs.attr(&stat, inode)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        SetAttr { mode, uid, gid, size, atime, mtime, .. }: SetAttr,
        fh: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        let set = || {
            if let Some(mode) = mode {
                fs.set_mode(inode, mode.bits().into())?;
            }
            if uid.is_some() || gid.is_some() {
                fs.set_owner(inode, uid, gid)?;
            }
            if let Some(size) = size {
                fs.set_length(inode, fh, size)?;
            }
            if atime.is_some() || mtime.is_some() {
                fs.set_times(inode, atime, mtime)?;
            }
            let stat = match fh.and_then(|fh| fs.handle(fh).ok()) {
                Some(handle) => fstat(&handle.file).map_err(io::Error::from)?,
                None => fs.stat(inode)?,
            };
            Ok::<_, Errno>(stat)
        };
        match set() {
            Ok(stat) => reply.attr(&ATTRIBUTE_TTL, &fs.attr(&stat, inode)),
            Err(error) => reply.error(error),
        }
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        match fs.link_target(inode) {
            Ok(target) => reply.data(&target),
            Err(error) => reply.error(error.into()),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        entry(reply, fs.make_node(owner, parent, name, kind, mode.bits().into()));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        entry(reply, fs.make_dir(owner, parent, name, mode.bits().into()));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        empty(reply, fs.remove(parent, name, AtFlags::empty()));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        empty(reply, fs.remove(parent, name, AtFlags::REMOVEDIR));
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        entry(reply, fs.make_link(owner, parent, name, target));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        empty(reply, fs.rename((parent, name), (new_parent, new_name), flags));
    }

    fn link(&self, _: &Request, inode: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        entry(reply, fs.hard_link(inode, parent, name));
    }

    fn open(&self, _: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        let file = fs.open_node(inode).map_err(Errno::from);
        let opened = file.and_then(|file| fs.opened(inode, file, |f| reply.open_backing(f)));
        match opened {
            Ok(opened) => match &opened.backing {
                Some(backing) => {
                    reply.opened_passthrough(opened.handle, FopenFlags::empty(), backing);
                }
                None => reply.opened(opened.handle, DIRECT),
            },
            Err(error) => reply.error(error),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        flags: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        let flags = OFlags::from_bits_retain(flags.0.cast_unsigned());
        let made =
            fs.make_file(owner, parent, name, mode.bits().into(), flags).map_err(Errno::from);
        let opened = made.and_then(|(attr, file)| {
            let opened = fs.opened(attr.ino, file, |f| reply.open_backing(f))?;
            Ok((attr, opened))
        });
        // This reply has one TTL for both name and attributes, which costs one extra lookup.
        let (ttl, generation, none) = (ATTRIBUTE_TTL, Generation(0), FopenFlags::empty());
        match opened {
            Ok((attr, opened)) => match &opened.backing {
                Some(backing) => {
                    let handle = opened.handle;
                    reply.created_passthrough(&ttl, &attr, generation, handle, none, backing);
                }
                None => reply.created(&ttl, &attr, generation, opened.handle, DIRECT),
            },
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        match fs.read_file(fh, offset, size) {
            Ok(content) => reply.data(&content),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        match fs.write_file(fh, offset, data) {
            Ok(()) => reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX)),
            Err(error) => reply.error(error),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // Nothing is buffered, so there is nothing to flush. After ENOSYS the kernel does not ask
        // again.
        reply.error(Errno::ENOSYS);
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        fs.released(fh);
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        empty(reply, fs.sync_file(fh, datasync));
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        reply.opened(FileHandle(fs.new_handle()), FopenFlags::empty());
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        if let Err(error) = fs.listing(fh.0, inode, offset) {
            return reply.error(error.into());
        }
        let dirs = locked(&fs.dirs);
        let listing = dirs.get(&fh.0).map(Vec::as_slice).unwrap_or_default();
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(listing.len());
        for (at, (inode, kind, name)) in listing.iter().enumerate().skip(start) {
            if reply.add(INodeNo(*inode), at as u64 + 1, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        locked(&fs.dirs).remove(&fh.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        empty(reply, fs.sync_dir(inode));
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        match fstatvfs(&fs.location.dir) {
            Ok(found) => reply.statfs(
                found.f_blocks,
                found.f_bfree,
                found.f_bavail,
                found.f_files,
                found.f_ffree,
                u32::try_from(found.f_bsize).unwrap_or(4096),
                u32::try_from(found.f_namemax).unwrap_or(255),
                u32::try_from(found.f_frsize).unwrap_or(4096),
            ),
            Err(error) => reply.error(io::Error::from(error).into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let Some(fs) = &*self.enter() else { return reply.error(CLOSED) };
        empty(reply, fs.allocate(fh, offset, length, mode.bits()));
    }
}
