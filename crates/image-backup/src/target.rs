//! The target of a restore: a new sparse file, or a block device that nothing else uses.

use crate::{Error, Result, catalog::BLOCK_BYTES, mounts::mounts_of};
use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
};
use rustix::fs::{Advice, FallocateFlags};
use sempre_fs_util::rename_new;
use std::{
    fs::{self, File, OpenOptions},
    io::{ErrorKind, Seek, SeekFrom},
    num::NonZeroU64,
    ops::Range,
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

/// The suffix of a file until its restore is complete.
const PARTIAL: &str = ".sempre-partial";
/// The length before the current page that other threads or the disk may still be writing.
const WRITEBACK_BYTES: u64 = 128 << 20;

/// An open target. Dropping it removes an incomplete file.
#[derive(Debug)]
pub struct Target {
    path: PathBuf,
    file: File,
    /// The name of the file during the restore. None for a device.
    partial: Option<PathBuf>,
    is_touched: AtomicBool,
    is_finished: AtomicBool,
}

fn refused<T>(path: &Path, why: &str) -> Result<T> {
    Err(Error::Refused(format!("{} {why}", path.display())))
}

impl Target {
    /// Opens the target of an image of `bytes`, of which `data_bytes` are not zero. It writes
    /// nothing to a device, and holds it so that it cannot be mounted.
    pub fn open(path: &Path, bytes: u64, data_bytes: u64) -> Result<Self> {
        match fs::metadata(path) {
            Ok(found) if found.file_type().is_block_device() => Self::device(path, &found, bytes),
            Ok(found) if found.is_dir() => {
                refused(path, "is a directory. Name a new file or a block device")
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::io("inspect", path)(error))
            }
            _ => Self::new_file(path, bytes, data_bytes),
        }
    }

    fn of(path: &Path, file: File, partial: Option<PathBuf>) -> Self {
        let (is_touched, is_finished) = Default::default();
        Self { path: path.to_owned(), file, partial, is_touched, is_finished }
    }

    /// Like [`Target::open`], but refuses a device.
    pub fn new_file(path: &Path, bytes: u64, data_bytes: u64) -> Result<Self> {
        if fs::symlink_metadata(path).is_ok() {
            return refused(path, "already exists. Remove it, or choose another target");
        }
        let directory = directory_of(path);
        let found = fs::metadata(directory).map_err(Error::io("use the directory", directory))?;
        // A mistyped device must not become a file in memory.
        let is_dev = |dev: fs::Metadata| dev.dev() == found.dev();
        if path.starts_with("/dev") && fs::metadata("/dev").is_ok_and(is_dev) {
            return refused(path, "does not exist. Check the name of the device");
        }
        let free = sempre_fs_util::free_bytes(directory).map_err(Error::io("stat", directory))?;
        if free < data_bytes {
            let (needed, free) = (data_bytes.div_ceil(1 << 20), free >> 20);
            return refused(path, &format!("needs {needed} MB, but only {free} MB are free"));
        }
        let mut partial = path.as_os_str().to_owned();
        partial.push(PARTIAL);
        let partial = PathBuf::from(partial);
        let file = match sempre_fs_util::create_private(&partial) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return refused(
                    &partial,
                    "exists. Remove it, unless another restore is writing it",
                );
            }
            file => file.map_err(Error::io("create", &partial))?,
        };
        let target = Self::of(path, file, Some(partial));
        target.file.set_len(bytes).map_err(Error::io("set the size of", path))?;
        Ok(target)
    }

    fn device(path: &Path, found: &fs::Metadata, bytes: u64) -> Result<Self> {
        if let Some(mount) = mounts_of(found)?.first() {
            let point = mount.point.display();
            return refused(
                path,
                &format!("is in use: {point} is mounted from it. Unmount it first"),
            );
        }
        // The kernel refuses this while any namespace has the device or a partition mounted.
        let mut options = OpenOptions::new();
        let mut file = match options.read(true).write(true).custom_flags(libc::O_EXCL).open(path) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                let why = "is in use: it or a partition is mounted, or belongs to swap, LVM, RAID or another program. Release it first";
                return refused(path, why);
            }
            file => file.map_err(Error::io("open", path))?,
        };
        // QEMU does not open its disks exclusively, but locks bytes of them.
        let (l_type, l_whence) = (libc::F_WRLCK as _, libc::SEEK_SET as _);
        let lock = libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 };
        if let Err(nix::Error::EAGAIN | nix::Error::EACCES) =
            fcntl(&file, FcntlArg::F_OFD_SETLK(&lock))
        {
            return refused(path, "is in use: a program such as QEMU has locked it. Stop it first");
        }
        let size = file.seek(SeekFrom::End(0)).map_err(Error::io("read the size of", path))?;
        if size < bytes {
            return refused(
                path,
                &format!("is too small: it has {size} bytes, and the image {bytes}"),
            );
        }
        Ok(Self::of(path, file, None))
    }

    /// The device, or the name of the complete file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the target is a block device, whose content a restore destroys.
    pub fn is_device(&self) -> bool {
        self.partial.is_none()
    }

    /// Whether a part of a device was overwritten.
    pub fn is_touched(&self) -> bool {
        self.is_device() && self.is_touched.load(Ordering::Relaxed)
    }

    pub(crate) fn write(&self, offset: u64, content: &[u8]) -> Result<()> {
        self.file.write_all_at(content, offset).map_err(|e| Error::io("write", &self.path)(e))?;
        self.is_touched.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Makes a range read as zeros. A new file already does.
    pub(crate) fn zero(&self, range: Range<u64>) -> Result<()> {
        static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
        if !self.is_device() {
            return Ok(());
        }
        let flags = FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE;
        if rustix::fs::fallocate(&self.file, flags, range.start, range.end - range.start).is_ok() {
            self.is_touched.store(true, Ordering::Relaxed);
            return Ok(());
        }
        // The device cannot do it, or the image does not end at a sector.
        for offset in range.clone().step_by(BLOCK_BYTES) {
            self.write(offset, &ZEROS[..BLOCK_BYTES.min((range.end - offset) as usize)])?;
        }
        Ok(())
    }

    /// Lets the disk work while later pages are decrypted, so that the final sync is short. Earlier
    /// pages leave the page cache, where they would displace the data of other programs.
    pub(crate) fn start_writeback(&self, range: &Range<u64>) {
        let length = NonZeroU64::new(range.end - range.start);
        let _ = rustix::fs::fadvise(&self.file, range.start, length, Advice::DontNeed);
        // The kernel drops only what is already on disk.
        if let Some(earlier) = NonZeroU64::new(range.start.saturating_sub(WRITEBACK_BYTES)) {
            let _ = rustix::fs::fadvise(&self.file, 0, Some(earlier), Advice::DontNeed);
        }
    }

    /// Makes incomplete content durable. Returns its path, which for a file says that it is damaged.
    pub(crate) fn finish_damaged(&self) -> Result<PathBuf> {
        self.file.sync_all().map_err(Error::io("sync", &self.path))?;
        let Some(partial) = &self.partial else { return Ok(self.path.clone()) };
        self.is_finished.store(true, Ordering::Relaxed);
        let damaged = partial.with_extension("sempre-damaged");
        Ok(rename_new(partial, &damaged).map_or_else(|_| partial.clone(), |()| damaged))
    }

    /// Makes the content durable, and gives a file its name.
    pub(crate) fn finish(&self) -> Result<()> {
        self.file.sync_all().map_err(Error::io("sync", &self.path))?;
        let Some(partial) = &self.partial else { return Ok(()) };
        rename_new(partial, &self.path).map_err(Error::io("create", &self.path))?;
        self.is_finished.store(true, Ordering::Relaxed);
        let directory = directory_of(&self.path);
        File::open(directory).and_then(|open| open.sync_all()).map_err(Error::io("sync", directory))
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if let (Some(partial), false) = (&self.partial, *self.is_finished.get_mut()) {
            let _ = fs::remove_file(partial);
        }
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
