//! Faults for the file systems that a test has mounted, and for no others.
//!
//! A fault hits the file system that contains a path. Without the test's mount, that is the
//! machine's own. Each fault therefore acts on a descriptor whose file system has been verified.

use nix::libc;
use rustix::{
    fs::{AtFlags, FallocateFlags, Mode, OFlags, major, minor},
    io::Errno,
    ioctl::{Opcode, Setter, ioctl, opcode},
    mount::{MountFlags, MountPropagationFlags},
    thread::UnshareFlags,
};
use std::{
    fs::{self, File},
    io,
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// `FIFREEZE`.
const FREEZE: Opcode = opcode::read_write::<libc::c_int>(b'X', 119);
/// `FITHAW`.
const THAW: Opcode = opcode::read_write::<libc::c_int>(b'X', 120);
/// `EXT4_IOC_SHUTDOWN`, and its flag that flushes neither the data nor the journal.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const WITHOUT_FLUSH: u32 = 2;
/// Thaws the file system of its standard output at the end of its input, which also comes when the
/// test is killed.
const KEEPER: &str = "trap '' HUP INT PIPE TERM; PATH=$PATH:/usr/sbin:/sbin
read -r _; fsfreeze --unfreeze /proc/self/fd/1";

/// The open root directory of a test's file system. It cannot be unmounted meanwhile.
#[derive(Debug)]
pub struct FileSystem(File);

/// A frozen file system. Dropping it thaws the file system.
#[derive(Debug)]
pub struct Frozen(Child);

impl FileSystem {
    /// The file system at `mount`, which must be on a loop device of the file `image`.
    pub fn of_image(mount: &Path, image: &Path) -> io::Result<Self> {
        let (found, image) = (Self::at(mount)?, fs::metadata(image)?);
        let device = found.sysfs()?;
        // The device may be a partition.
        let mut backing =
            ["loop/backing_file", "../loop/backing_file"].into_iter().filter_map(|name| {
                fs::metadata(fs::read_to_string(device.join(name)).ok()?.trim_end_matches('\n'))
                    .ok()
            });
        let is_on_image = backing.any(|it| (it.dev(), it.ino()) == (image.dev(), image.ino()));
        is_on_image.then_some(found).ok_or_else(|| refusal(mount))
    }

    /// The tmpfs at `mount`, which must have the size that the test gave it.
    pub fn in_memory(mount: &Path, bytes: u64) -> io::Result<Self> {
        let found = Self::at(mount)?;
        let facts = nix::sys::statfs::fstatfs(&found.0)?;
        let is_tmpfs = facts.filesystem_type() == nix::sys::statfs::TMPFS_MAGIC;
        (is_tmpfs && found.bytes()? == bytes).then_some(found).ok_or_else(|| refusal(mount))
    }

    fn at(mount: &Path) -> io::Result<Self> {
        let root = File::open(mount)?;
        let parent = rustix::fs::statat(&root, "..", AtFlags::empty())?;
        let is_root = parent.st_dev != root.metadata()?.dev();
        is_root.then_some(Self(root)).ok_or_else(|| refusal(mount))
    }

    /// The number of its device.
    pub fn device(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.dev())
    }

    fn sysfs(&self) -> io::Result<PathBuf> {
        let device = self.device()?;
        Ok(format!("/sys/dev/block/{}:{}", major(device), minor(device)).into())
    }

    fn bytes(&self) -> io::Result<u64> {
        let facts = rustix::fs::fstatvfs(&self.0)?;
        Ok(facts.f_blocks * facts.f_frsize)
    }

    /// Blocks all writes. A blocked process cannot even be killed. The error for a file system that
    /// is frozen already is `ResourceBusy`.
    pub fn freeze(&self) -> io::Result<Frozen> {
        let mut keeper = Command::new("sh");
        keeper.args(["-c", KEEPER]).current_dir("/").process_group(0);
        let mut frozen = Frozen(keeper.stdin(Stdio::piped()).stdout(self.0.try_clone()?).spawn()?);
        // SAFETY: FIFREEZE ignores its argument.
        if let Err(error) = unsafe { ioctl(&self.0, Setter::<FREEZE, libc::c_int>::new(0)) } {
            // The freeze of another process must stay.
            frozen.0.kill()?;
            return Err(error.into());
        }
        Ok(frozen)
    }

    /// Ends the freeze of another process, if there is one.
    pub fn thaw(&self) {
        // SAFETY: FITHAW ignores its argument.
        let _ = unsafe { ioctl(&self.0, Setter::<THAW, libc::c_int>::new(0)) };
    }

    /// Drops what ext4 has not synced, and fails all further reads and writes.
    pub fn shut_down(&self) -> io::Result<()> {
        // SAFETY: EXT4_IOC_SHUTDOWN reads one `u32`.
        Ok(unsafe { ioctl(&self.0, Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSH)) }?)
    }

    /// Reports an error to ext4, which then acts on its mount option `errors`.
    pub fn report_error(&self) -> io::Result<()> {
        let block = fs::read_link(self.sysfs()?)?;
        let name = block.file_name().ok_or(io::ErrorKind::NotFound)?;
        fs::write(Path::new("/sys/fs/ext4").join(name).join("trigger_fs_error"), "a test's fault")
    }

    /// Allocates all free space to the file `name` in the root directory.
    pub fn fill(&self, name: &str) -> io::Result<()> {
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)?);
        // Halves the size until not even one block is free.
        let (mut at, mut piece) =
            (file.metadata()?.len(), 1 << (self.bytes()? / 16).max(4096).ilog2());
        while piece >= 4096 {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), at, piece) {
                Ok(()) => at += piece,
                Err(Errno::NOSPC) => piece /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // The wait closes the keeper's input.
        let _ = self.0.wait();
    }
}

fn refusal(mount: &Path) -> io::Error {
    let text = format!("{} is not the root of this test's file system", mount.display());
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

/// Under root, gives this thread and all that it starts their own journals of device helpers. At
/// its start, a helper thaws and removes what it finds in the journals, which all agents share.
pub fn isolate_device_journals() -> io::Result<()> {
    const JOURNALS: &str = "/run/sempre-devices";
    if !crate::user::is_root() {
        return Ok(());
    }
    fs::create_dir_all(JOURNALS)?;
    // SAFETY: the thread keeps its file descriptors.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    Ok(rustix::mount::mount("tmpfs", JOURNALS, "tmpfs", MountFlags::empty(), c"size=1m,mode=700")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_without_a_mount_is_refused() {
        let (directory, image) =
            (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let bytes = FileSystem(File::open(directory.path()).unwrap()).bytes().unwrap();
        for opened in [
            FileSystem::of_image(directory.path(), image.path()),
            FileSystem::in_memory(directory.path(), bytes),
        ] {
            assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        }
    }
}
