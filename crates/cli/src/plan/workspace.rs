//! The temporary directory of a test. The test holds a lock on it, so an unlocked one was left by a
//! test that was killed.

use crate::backup::undo::scratch::{is_marked, until_nearly_full};
use nix::unistd::Uid;
use sempre_fs_util::mounts;
use sempre_plan::{Failure, say};
use std::{
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
};

const PREFIX: &str = "sempre-plan-";
/// The file that is created once the lock is held.
const MARKER: &str = "locked";

/// A directory that is removed when the value is dropped.
pub struct Workspace {
    dir: PathBuf,
    _lock: File,
}

impl Workspace {
    /// Removes the leftovers in `parent`, and creates a directory there.
    pub fn create(parent: &Path) -> io::Result<Self> {
        let parent = parent.canonicalize()?;
        for entry in fs::read_dir(&parent)?.flatten().filter(|it| is_marked(it, PREFIX, MARKER)) {
            if File::open(entry.path()).is_ok_and(|lock| lock.try_lock().is_ok()) {
                remove(&entry.path());
            }
        }
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?;
        // The database's user must reach its copy. Each entry is private to its owner.
        fs::set_permissions(&dir, Permissions::from_mode(0o711))?;
        let lock = File::open(&dir)?;
        lock.lock()?;
        File::create(dir.path().join(MARKER))?;
        Ok(Self { dir: dir.keep(), _lock: lock })
    }

    /// The path for what the step with this index makes.
    pub fn path(&self, index: usize) -> PathBuf {
        self.dir.join(format!("step-{}", index + 1))
    }

    /// Creates a private home directory for the command of a step.
    pub fn home(&self, index: usize) -> io::Result<PathBuf> {
        let home = self.path(index);
        DirBuilder::new().mode(0o700).create(&home)?;
        Ok(home)
    }

    /// Returns when the disk is nearly full.
    pub fn runs_out_of_space(&self) -> impl Future<Output = Failure> + use<> {
        let dir = self.dir.clone();
        async move { Failure(until_nearly_full(&dir).await + "; use --scratch-dir") }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        remove(&self.dir);
    }
}

fn remove(dir: &Path) {
    if let Err(error) = unlock_tree(dir).and_then(|()| sempre_fs_util::remove_entry(dir)) {
        say(&format!("warning: could not remove {}: {error}", dir.display()));
    }
}

/// Makes restored read-only directories writable, and refuses a tree in which a command has left a
/// mount, whose files are not copies.
fn unlock_tree(dir: &Path) -> io::Result<()> {
    if let Some(mount) = mounts::table()?.iter().find(|mount| mount.point.starts_with(dir)) {
        let point = mount.point.display();
        return Err(io::Error::other(format!("{point} is a mount point; unmount it")));
    }
    let mut pending = Vec::from_iter((!Uid::effective().is_root()).then(|| dir.to_owned()));
    while let Some(dir) = pending.pop() {
        fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
        let entries = fs::read_dir(dir)?.flatten();
        pending
            .extend(entries.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()));
    }
    Ok(())
}
