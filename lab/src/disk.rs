//! A small loop-mounted file system that can be filled or frozen.

use crate::{shell, topology};
use anyhow::{Context, Result, ensure};
use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The file that fills the free space.
const BALLAST: &str = "ballast";

/// An ext4 file system in a file, mounted. Dropping it unmounts and removes it.
#[derive(Debug)]
pub struct Disk {
    mount: PathBuf,
    image: PathBuf,
    /// Keep the image on drop.
    pub keep: bool,
}

impl Disk {
    /// Creates a sparse image of `bytes` and mounts it at the new directory `mount`.
    pub fn new(mount: &Path, bytes: u64) -> Result<Self> {
        let image = mount.with_extension("ext4");
        fs::create_dir_all(mount)?;
        File::create(&image)?.set_len(bytes)?;
        // Without reserved blocks, a filled disk leaves the database no space.
        shell::run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
        shell::run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(mount))
            .context("could not mount a loop device")?;
        Ok(Self { mount: mount.to_owned(), image, keep: false })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Fills all free space.
    pub fn fill(&self) -> Result<()> {
        let ballast = File::create(self.mount.join(BALLAST))?;
        let flags = rustix::fs::FallocateFlags::empty();
        // Halves the size until not even one block is free.
        let (mut at, mut piece) = (0, 1 << 28);
        while piece >= 4096 {
            match rustix::fs::fallocate(&ballast, flags, at, piece) {
                Ok(()) => at += piece,
                Err(rustix::io::Errno::NOSPC) => piece /= 2,
                Err(error) => return Err(error).context("could not fill the disk"),
            }
        }
        Ok(())
    }

    /// Blocks all writes until [`Disk::thaw`]. A blocked process cannot even be killed.
    pub fn freeze(&self) -> Result<()> {
        // fsfreeze acts on the file system that contains the path, which must not be the machine's.
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
        ensure!(device(&self.mount)? != device(&self.image)?, "the disk is not mounted");
        shell::run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount)).map(drop)
    }

    /// Lets writes continue, if they are blocked.
    pub fn thaw(&self) {
        thaw(&self.mount);
    }

    /// Frees the space again.
    pub fn empty(&self) -> Result<()> {
        match fs::remove_file(self.mount.join(BALLAST)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).context("could not remove the ballast")
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.mount);
        if !self.keep {
            let _ = fs::remove_file(&self.image);
        }
    }
}

fn thaw(mount: &Path) {
    // The command fails for a file system that is not frozen.
    let _ = shell::run(Command::new("fsfreeze").arg("--unfreeze").arg(mount));
}

fn unmount(mount: &Path) {
    thaw(mount);
    // A lazy unmount, because a process that is being killed may still hold a file open.
    if let Err(error) = shell::run(Command::new("umount").arg("--lazy").arg(mount)) {
        eprintln!("lab: {error}");
    }
}

/// Unmounts the disks of killed labs.
pub(crate) fn sweep() {
    let Ok(mounts) = fs::read_to_string("/proc/mounts") else { return };
    for mount in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
        if Path::new(mount).iter().any(|part| topology::leftover(&part.to_string_lossy())) {
            unmount(Path::new(mount));
        }
    }
}
