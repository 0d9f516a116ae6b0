//! File system utilities, above all the crash-safe removal and replacement of data directories. A
//! partial database is never mistaken for a complete one.
//!
//! Most directories are replaced by a rename. A *fixed* directory cannot be: it is a mount point or
//! a symbolic link, or its parent is not writable, as is common for `/var/lib/mysql`. Its
//! replacement is staged inside it and then moved up. Meanwhile a marker file says that the
//! contents are incomplete ([`is_vacant`]). Each step is synced before the next, so this also holds
//! after a power failure.
//!
//! [`rotate_log`] rotates the server log, so that it does not fill the disk. [`read_input`] reads
//! user-provided files, with a size limit. [`write_durably`] replaces a single file.

mod direct;
pub mod fuse;
mod held;
mod input;
mod log;
mod memory;
pub mod mounts;
pub mod old_data;
mod progress;
mod space;
pub mod tcp;
mod write;

pub use direct::{DirectBuffer, DirectFile};
pub use held::Held;
pub use input::{
    INPUT_MAX_BYTES, read_full, read_input, read_input_no_follow, read_standard_input,
};
pub use log::{log_tail, rotate_log};
pub use memory::{available_memory_bytes, total_memory_bytes};
pub use progress::{makes_progress, while_progressing};
pub use space::{bytes_below, free_bytes, has_space_for_copy, space_missing_for_copy};
pub use write::{TEMPORARY_EXTENSION, rename_new, write_durably, write_unsynced};

use rustix::fs::{Access, AtFlags, CWD, StatxAttributes, StatxFlags, access, statx, syncfs};
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    thread::sleep,
    time::Duration,
};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// The prefix of sempre's entries inside a directory. A sibling has the directory's name before it.
const PREFIX: &str = ".sempre-";
/// The marker file of a directory whose contents are incomplete and must be ignored.
const INCOMPLETE: &str = ".sempre-part";
/// A directory at the root of some file systems. Only root may read it.
pub const LOST_AND_FOUND: &str = "lost+found";
/// The name of the file that an operator deletes to get space on a full disk.
pub const RESERVE: &str = "sempre.reserve";
/// The name of a reserve file in a subdirectory of PostgreSQL's data. Base backups, `pg_rewind` and
/// `pg_checksums` skip the files that have this prefix.
pub const TEMPORARY_RESERVE: &str = "pgsql_tmp_sempre_reserve";

/// Attempts to remove a directory to which another process is still writing.
const REMOVE_TRIES: usize = 20;
const REMOVE_PAUSE: Duration = Duration::from_millis(20);

/// Returns `None` if the operation has found no such file.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Creates a new file for writing, which only its owner can access.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Creates a directory and its missing parents, which only their owner can access.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Locks a mutex, even if a thread has panicked while it held it.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs work that waits for a disk or for another program. The other tasks of this thread move to
/// another thread, because they send heartbeats and renew leases. The work stays in the calling
/// task, so that an aborted task leaves no work running alongside its successor.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

/// Whether the directory itself can be neither renamed nor replaced.
pub fn is_fixed(dir: &Path) -> bool {
    let Ok(found) = fs::symlink_metadata(dir) else { return false };
    let Some(parent) = dir.parent() else { return true };
    found.is_symlink()
        || is_mounted(dir)
        || fs::metadata(parent).is_ok_and(|parent| parent.dev() != found.dev())
        || access(parent, Access::WRITE_OK | Access::EXEC_OK).is_err()
}

/// Whether the path is a mount point. Before Linux 5.8 this is always false, and only a different
/// device number reveals a mount.
fn is_mounted(dir: &Path) -> bool {
    statx(CWD, dir, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Refuses a directory that contains a mount point, such as PostgreSQL's `pg_wal`. Removing the
/// directory would delete the volume's files and then fail.
pub fn refuse_volumes(dir: &Path) -> io::Result<()> {
    let names = names(dir).unwrap_or_default();
    match names.iter().map(|name| dir.join(name)).find(|path| is_mounted(path)) {
        Some(volume) => Err(io::Error::other(format!(
            "{} is a mount point, so its parent directory cannot be removed or replaced: unmount it",
            volume.display()
        ))),
        None => Ok(()),
    }
}

/// The staging path for a replacement of the directory, or for its temporary files. It is on the
/// same volume.
pub fn beside(dir: &Path, name: &str) -> PathBuf {
    match is_fixed(dir) {
        true => dir.join(format!("{PREFIX}{name}")),
        false => with(dir, name),
    }
}

fn with(dir: &Path, name: &str) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(PREFIX);
    path.push(name);
    path.into()
}

/// Whether the directory holds no usable data: it is missing, is marked incomplete, or contains
/// only staging entries and `lost+found`.
pub fn is_vacant(dir: &Path) -> io::Result<bool> {
    let Some(names) = if_found(names(dir))? else { return Ok(true) };
    let is_data = |name: &OsString| !is_staging(name) && name != LOST_AND_FOUND;
    Ok(names.iter().any(|name| name == INCOMPLETE) || !names.iter().any(is_data))
}

/// Removes a directory that holds no usable data, as [`remove`] does. Any other is left unchanged.
pub fn tidy(dir: &Path) -> io::Result<()> {
    match is_vacant(dir)? {
        true => remove(dir),
        false => Ok(()),
    }
}

/// Removes a directory, if it exists. A fixed directory is emptied instead, except for its staging
/// entries. For other directories, the removal tolerates writes by an exiting process. Files
/// that [`old_data::keep`] has listed are renamed instead.
pub fn remove(dir: &Path) -> io::Result<()> {
    run_blocking(|| {
        refuse_volumes(dir)?;
        old_data::move_aside(dir)?;
        if is_fixed(dir) {
            return refill(dir, || Ok(()));
        }
        let away = with(dir, "discarded");
        remove_tree(&away)?;
        match fs::rename(dir, &away) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
            renamed => renamed.and_then(|()| remove_tree(&away)),
        }
    })
}

/// Replaces the directory with `by`, which is at or below a staging path from [`beside`]. The
/// contents of `by` must already be synced. If a volume was mounted on the directory in the
/// meantime, the volume is left unchanged and `by` is removed.
pub fn replace(dir: &Path, by: &Path) -> io::Result<()> {
    run_blocking(|| replace_now(dir, by))
}

fn replace_now(dir: &Path, by: &Path) -> io::Result<()> {
    if !by.starts_with(dir) {
        if is_fixed(dir) {
            // The directory is no longer the one that `by` was meant to replace.
            remove_tree(by)?;
            let why = format!("a volume was mounted at {} meanwhile", dir.display());
            return Err(io::Error::other(why));
        }
        remove(dir)?;
        fs::rename(by, dir)?;
        return sync(dir.parent().unwrap_or(dir));
    }
    refuse_volumes(dir)?;
    // List the new entries first, so that the old data survives if this fails.
    let new = names(by)?;
    old_data::move_aside(dir)?;
    refill(dir, || {
        // `by` may be a copy of a directory that had staging entries.
        for name in new.iter().filter(|name| !is_staging(name)) {
            fs::rename(by.join(name), dir.join(name))?;
        }
        // This fails unless the process owns the directory. Only PostgreSQL needs the mode, and it
        // requires ownership anyway.
        let _ = fs::set_permissions(dir, fs::metadata(by)?.permissions());
        remove_tree(by)
    })
}

/// Empties a directory, except for its staging entries, and refills it. It is marked incomplete
/// until the new contents are synced.
fn refill(dir: &Path, fill: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let part = dir.join(INCOMPLETE);
    File::create(&part)?.sync_all()?;
    sync(dir)?;
    for name in names(dir)?.iter().filter(|name| !is_staging(name)) {
        remove_entry(&dir.join(name))?;
    }
    fill()?;
    sync_file_system(dir)?;
    fs::remove_file(&part)?;
    sync(dir)
}

/// Removes a file, or a directory with its contents.
pub fn remove_entry(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.is_dir() {
        return fs::remove_file(path);
    }
    // An empty directory can be removed even if it is not readable.
    fs::remove_dir(path).or_else(|_| remove_tree(path))
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    for _ in 0..REMOVE_TRIES {
        match fs::remove_dir_all(dir) {
            Err(e) if e.kind() == ErrorKind::DirectoryNotEmpty => sleep(REMOVE_PAUSE),
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
            _ => return Ok(()),
        }
    }
    fs::remove_dir_all(dir)
}

fn names(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Whether an entry of a data directory is one of sempre's temporary ones, and no part of the data.
pub fn is_staging(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(PREFIX.as_bytes())
}

/// Flushes a file or a directory. A slow disk delays only the calling task.
pub fn sync(path: &Path) -> io::Result<()> {
    run_blocking(|| File::open(path)?.sync_all())
}

/// Flushes the directory that contains `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync(parent.unwrap_or(Path::new(".")))
}

/// Like [`sync`], for the whole file system. That covers files which other processes wrote.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    run_blocking(|| Ok(syncfs(File::open(path)?)?))
}

#[cfg(test)]
mod tests;
