//! A FUSE file system whose root is the image file.

use super::overlay::Overlay;
use crate::Error;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, INodeNo, InitFlags, KernelConfig, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyWrite, Request, SetAttr, WriteFlags,
};
use sempre_backup::Error::Io;
use sempre_fs_util::locked;
use std::{
    io::{self, ErrorKind::StorageFull},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

/// The longest write request. It bounds the memory that each thread touches.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// How long the kernel may cache the attributes.
const ATTRIBUTE_TTL: Duration = Duration::from_secs(1);

pub(super) struct ImageFile {
    overlay: Arc<Overlay>,
    attributes: Mutex<FileAttr>,
}

impl ImageFile {
    /// Only the current user has access, until that user changes the mode or the owner.
    pub fn new(overlay: Arc<Overlay>) -> Self {
        let now = SystemTime::now();
        let attributes = FileAttr {
            ino: INodeNo::ROOT,
            size: overlay.bytes,
            blocks: overlay.bytes.div_ceil(512),
            atime: now,
            mtime: now,
            ctime: now,
            crtime: now,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        Self { overlay, attributes: Mutex::new(attributes) }
    }

    /// How many of `bytes` at `offset` are inside the image.
    fn inside(&self, offset: u64, bytes: usize) -> usize {
        self.overlay.bytes.saturating_sub(offset).min(bytes as u64) as usize
    }
}

/// Logs an error, because the caller sees only its number.
fn errno(offset: u64, error: &Error) -> Errno {
    tracing::error!("I/O error at offset {offset} of the image: {error}");
    match error {
        Error::Repository(Io { source, .. }) if source.kind() == StorageFull => Errno::ENOSPC,
        _ => Errno::EIO,
    }
}

impl Filesystem for ImageFile {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        // With it, a direct write across the end of the image would fail instead of being short.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn getattr(&self, _: &Request, _: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&ATTRIBUTE_TTL, &locked(&self.attributes));
    }

    fn setattr(
        &self,
        _: &Request,
        _: INodeNo,
        SetAttr { mode, uid, gid, size, .. }: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mut attributes = locked(&self.attributes);
        if size.is_some_and(|size| size != attributes.size) {
            return reply.error(Errno::EPERM);
        }
        attributes.perm = mode.map_or(attributes.perm, |mode| mode.bits() & 0o666);
        attributes.uid = uid.unwrap_or(attributes.uid);
        attributes.gid = gid.unwrap_or(attributes.gid);
        reply.attr(&ATTRIBUTE_TTL, &attributes);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut buffer = vec![0; self.inside(offset, size as usize)];
        match self.overlay.read(offset, &mut buffer) {
            Ok(()) => reply.data(&buffer),
            Err(error) => reply.error(errno(offset, &error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // Like a disk, the image does not grow.
        let data = &data[..self.inside(offset, data.len())];
        if data.is_empty() {
            return reply.error(Errno::ENOSPC);
        }
        // A backup of this file detects changes by its times.
        locked(&self.attributes).mtime = SystemTime::now();
        match self.overlay.write(offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(errno(offset, &error)),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        // The overlay does not outlive the process, so there is nothing to make durable.
        reply.ok();
    }
}
