//! The scratch directory of a private server.
//!
//! The command holds a lock on the directory, so an unlocked one was left by a command that was
//! killed. Every child process inherits a descriptor of the directory's marker file, which
//! identifies the servers that such a command has left.

use super::extract::refused;
use crate::terminal::fail::Fail;
use nix::{
    fcntl::{FcntlArg, FdFlag, fcntl},
    sys::signal::{Signal, kill},
    unistd::{AccessFlags, Pid, Uid, access},
};
use sempre_api::units::show_bytes;
use sempre_fs_util::{free_bytes, if_found};
use std::{
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const PREFIX: &str = "sempre-undo-";
/// The marker file. It is created after the lock is taken, and removed last.
const MARKER: &str = "in-use";
/// The restore stops below this much free space, because a live database may use the same disk.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// The interval at which free space and exiting processes are checked.
const POLL: Duration = Duration::from_millis(50);
/// The time that processes get to shut down, and then again to die.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A scratch directory, which is removed when the value is dropped.
pub struct Scratch {
    dir: PathBuf,
    _lock: File,
    _marker: File,
}

impl Scratch {
    /// Removes the leftovers in all `parents`, and creates a directory in the writable one with the
    /// most free space.
    pub fn create(parents: &[PathBuf]) -> Result<Self, Fail> {
        let next = "Name a directory that the database's system user can write with --scratch-dir.";
        let writable = |dir: &PathBuf| dir.is_dir() && access(dir, AccessFlags::W_OK).is_ok();
        let usable: Vec<_> =
            parents.iter().filter_map(|dir| dir.canonicalize().ok()).filter(writable).collect();
        usable.iter().for_each(|parent| remove_leftovers(parent));
        // Whole gigabytes are compared, so that the first directory on a disk is chosen.
        let parent = usable.iter().rev().max_by_key(|dir| free_bytes(dir).unwrap_or(0) >> 30);
        let parent = parent.ok_or_else(|| {
            let names: Vec<_> = parents.iter().map(|dir| dir.to_string_lossy()).collect();
            refused(format!("{} is not a writable directory", names.join(" or ")), next)
        })?;
        Self::create_in(parent).map_err(|error| {
            refused(format!("could not create a directory in {}: {error}", parent.display()), next)
        })
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        let dir =
            builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        let lock = File::open(dir.path())?;
        lock.lock()?;
        let marker = File::create(dir.path().join(MARKER))?;
        fcntl(&marker, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let scratch = Self { dir: dir.keep(), _lock: lock, _marker: marker };
        DirBuilder::new().mode(0o700).create(scratch.target())?;
        Ok(scratch)
    }

    /// An empty directory for the server.
    pub fn target(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// A path for a dump.
    pub fn dump(&self) -> PathBuf {
        self.dir.join("dump")
    }

    /// Returns when the disk is nearly full.
    pub async fn runs_out_of_space(&self) -> Fail {
        let why = until_nearly_full(&self.dir).await;
        refused(why, "Name a directory on a larger disk with --scratch-dir.")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        remove_or_warn(&self.dir);
    }
}

/// Waits until the disk of a directory is nearly full, and says so.
pub async fn until_nearly_full(dir: &Path) -> String {
    while !free_bytes(dir).is_ok_and(|free| free < FREE_BYTES_MIN) {
        tokio::time::sleep(POLL).await;
    }
    format!("the disk of {} has less than {} free", dir.display(), show_bytes(FREE_BYTES_MIN))
}

/// Whether an entry is a directory of this user with this prefix and this marker file.
pub fn is_marked(entry: &fs::DirEntry, prefix: &str, marker: &str) -> bool {
    let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == Uid::effective().as_raw();
    entry.file_name().to_string_lossy().starts_with(prefix)
        && entry.metadata().is_ok_and(is_own)
        && entry.path().join(marker).exists()
}

fn remove_leftovers(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let dir = entry.path();
        if is_marked(&entry, PREFIX, MARKER)
            && let Ok(lock) = File::open(&dir)
            && lock.try_lock().is_ok()
        {
            remove_or_warn(&dir);
        }
    }
}

fn remove_or_warn(dir: &Path) {
    if let Err(error) = remove(dir) {
        eprintln!("warning: could not remove {}: {error}", dir.display());
    }
}

fn remove(dir: &Path) -> io::Result<()> {
    let marker = dir.join(MARKER);
    // SIGQUIT lets PostgreSQL release its shared memory.
    for signal in [Signal::SIGQUIT, Signal::SIGKILL] {
        let began = Instant::now();
        for process in holders(&marker) {
            let is_postgres =
                fs::read(format!("/proc/{process}/comm")).is_ok_and(|name| name == b"postgres\n");
            let _ = kill(process, if is_postgres { signal } else { Signal::SIGKILL });
        }
        while !holders(&marker).is_empty() && began.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(POLL);
        }
    }
    sempre_backup_postgres::detach_below(dir).map_err(io::Error::other)?;
    for entry in fs::read_dir(dir)?.flatten().filter(|entry| entry.file_name() != MARKER) {
        if_found(sempre_fs_util::remove_entry(&entry.path()))?;
    }
    fs::remove_dir_all(dir)
}

/// The other processes that have a file open.
fn holders(file: &Path) -> Vec<Pid> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let holder = |process: fs::DirEntry| {
        let pid = Pid::from_raw(process.file_name().to_str()?.parse().ok()?);
        let is_file = |fd: fs::DirEntry| fs::read_link(fd.path()).is_ok_and(|path| path == file);
        (pid != Pid::this() && entries(&process.path().join("fd")).any(is_file)).then_some(pid)
    };
    entries(Path::new("/proc")).filter_map(holder).collect()
}
