//! A small loop-mounted file system that can be filled, frozen, slowed or made to fail.

use crate::{shell, topology};
use anyhow::{Context, Result, ensure};
use sempre_fs_util::mounts;
use sempre_test_support::file_system::{FileSystem, Frozen};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

/// The file that fills the free space.
const BALLAST: &str = "ballast";
/// The delay of each sync on a slow disk.
const SLOW_SYNC_MS: u32 = 200;
/// The directory that lists the slow disks, next to their mount points.
const SLOW_MARKERS: &str = "slow";

/// Builds the library that a process must preload to notice [`Disk::set_slow`], for the disks that
/// are mounted in `root`. The compiler is the one that links Rust programs.
pub fn build_slow_sync(root: &Path) -> Result<PathBuf> {
    let (library, markers) = (root.join("slow_sync.so"), root.join(SLOW_MARKERS));
    fs::create_dir_all(&markers)?;
    let mut compiler = Command::new("cc");
    compiler.args([format!("-DMARKERS={markers:?}"), format!("-DDELAY_MS={SLOW_SYNC_MS}")]);
    compiler.args(["-shared", "-fPIC", "-O1", "-x", "c", "-", "-o"]).arg(&library);
    shell::run_with_input(&mut compiler, include_str!("slow_sync.c"))?;
    Ok(library)
}

/// An ext4 file system in a file, mounted. Dropping it unmounts and removes it.
#[derive(Debug)]
pub struct Disk {
    mount: PathBuf,
    image: PathBuf,
    frozen: Mutex<Option<Frozen>>,
    /// Keep the image on drop.
    pub keep: bool,
}

impl Disk {
    /// Creates a sparse image of `bytes` and mounts it at the new directory `mount`.
    pub fn new(mount: &Path, bytes: u64) -> Result<Self> {
        let image = image_of(mount);
        fs::create_dir_all(mount)?;
        File::create(&image)?.set_len(bytes)?;
        // Without reserved blocks, a filled disk leaves the database no space.
        shell::run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
        mount_image(&image, mount)?;
        // A member directory must be empty.
        fs::remove_dir(mount.join("lost+found"))?;
        Ok(Self { mount: mount.to_owned(), image, frozen: Mutex::default(), keep: false })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn open(&self) -> Result<FileSystem> {
        Ok(FileSystem::of_image(&self.mount, &self.image)?)
    }

    /// Fills all free space.
    pub fn fill(&self) -> Result<()> {
        self.open()?.fill(BALLAST).context("could not fill the disk")
    }

    /// Blocks all writes until [`Disk::thaw`], or until this process ends.
    pub fn freeze(&self) -> Result<()> {
        let frozen = self.open()?.freeze().context("could not freeze the disk")?;
        *self.frozen.lock().unwrap_or_else(PoisonError::into_inner) = Some(frozen);
        Ok(())
    }

    /// Lets writes continue, if they are blocked.
    pub fn thaw(&self) {
        self.frozen.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Reports an error to ext4, which refuses all writes until [`Disk::repair`].
    pub fn turn_read_only(&self) -> Result<()> {
        self.open()?.report_error().context("could not make the disk read-only")
    }

    /// Drops what is not synced, and fails all reads and writes until [`Disk::repair`].
    pub fn shut_down(&self) -> Result<()> {
        self.open()?.shut_down().context("could not shut the disk down")
    }

    /// Checks and mounts a failed file system again, as a boot would. No process may use it.
    pub fn repair(&self) -> Result<()> {
        shell::run(Command::new("umount").arg("--lazy").arg(&self.mount))?;
        // The mount namespaces of other hosts may keep the failed file system, and with it its loop
        // device. A copy of the image gets a new one.
        let copy = self.image.with_extension("copy");
        shell::run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&copy))?;
        fs::rename(&copy, &self.image)?;
        let checked = Command::new("e2fsck").arg("-y").arg(&self.image).output()?;
        // The exit code 1 means that errors were corrected.
        ensure!(matches!(checked.status.code(), Some(0 | 1)), "e2fsck failed: {checked:?}");
        mount_image(&self.image, &self.mount)?;
        // e2fsck creates this directory.
        let _ = fs::remove_dir(self.mount.join("lost+found"));
        Ok(())
    }

    /// Begins or ends the delay of each sync, for processes with the library of [`build_slow_sync`].
    pub fn set_slow(&self, is_slow: bool) -> Result<()> {
        let marker =
            self.mount.with_file_name(SLOW_MARKERS).join(self.open()?.device()?.to_string());
        let changed = if is_slow { fs::write(marker, "") } else { fs::remove_file(marker) };
        changed.context("could not change the speed of the disk")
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
        self.thaw();
        unmount(&self.mount);
        if !self.keep {
            let _ = fs::remove_file(&self.image);
        }
    }
}

fn image_of(mount: &Path) -> PathBuf {
    mount.with_extension("ext4")
}

fn mount_image(image: &Path, mount: &Path) -> Result<()> {
    let mut command = Command::new("mount");
    command.args(["-o", "loop,errors=remount-ro"]).arg(image).arg(mount);
    shell::run(&mut command).context("could not mount a loop device").map(drop)
}

fn unmount(mount: &Path) {
    // The process that thaws the disk may have been killed too.
    if let Ok(disk) = FileSystem::of_image(mount, &image_of(mount)) {
        disk.thaw();
    }
    // A lazy unmount, because a process that is being killed may still hold a file open.
    if let Err(error) = shell::run(Command::new("umount").arg("--lazy").arg(mount)) {
        eprintln!("lab: {error}");
    }
}

/// Unmounts the disks of killed labs.
pub(crate) fn sweep() {
    for mount in mounts::table().unwrap_or_default() {
        let is_left = mount.point.iter().any(|part| topology::leftover(&part.to_string_lossy()));
        if is_left && mount.source.to_string_lossy().starts_with("/dev/loop") {
            unmount(&mount.point);
        }
    }
}
