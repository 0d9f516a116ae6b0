//! Atomic replacement of a file.

use crate::run_blocking;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, open};
use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::{
        fd::OwnedFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::Path,
};
use tokio::runtime::Handle;

/// The extension that is added to a file's name while it is written. A crash can leave such a file.
pub const TEMPORARY_EXTENSION: &str = "sempre-tmp";

/// Creates or replaces a file. After a crash or an error, it has the old or the new content.
///
/// The file is always a new one: it belongs to this process and has `mode`, less the umask. A
/// symbolic link at `path` is replaced, not followed. Writes to one path must not overlap. A slow
/// disk delays only the calling task.
pub fn write_durably(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let _old = OldFile::hold(path);
    run_blocking(|| write(path, content, mode, File::sync_all))?;
    crate::sync_parent(path)
}

/// Like [`write_durably`], but does not wait for the disk. After a power failure the file may be
/// stale or empty.
pub fn write_unsynced(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let _old = OldFile::hold(path);
    run_blocking(|| write(path, content, mode, |_| Ok(())))
}

/// Keeps a file that is being replaced, and lets another thread free it.
///
/// A rename that frees a file waits until its blocks are written and discarded. That can take as
/// long as the sync, and a change of primary replaces many files while clients wait. A process
/// without a runtime frees the file itself, because it may need to have one thread.
struct OldFile(Option<OwnedFd>);

impl OldFile {
    fn hold(path: &Path) -> Self {
        Self(open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok())
    }
}

impl Drop for OldFile {
    fn drop(&mut self) {
        if let (Some(file), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

fn write(
    path: &Path,
    content: &[u8],
    mode: u32,
    before_rename: fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = path.with_added_extension(TEMPORARY_EXTENSION);
    // A leftover may have any mode, or be a link. If it cannot be removed, the creation fails.
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    file.write_all(content)?;
    before_rename(&file)?;
    fs::rename(&temporary, path)
}

/// Renames a file, and fails if the target exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Network file systems lack this rename, but creating a hard link never replaces a file
        // either.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS | rustix::io::Errno::NOTSUP) => {
            match fs::hard_link(from, to) {
                // The file server's reply was lost, and the request was retransmitted.
                Err(error) if error.kind() == ErrorKind::AlreadyExists && is_same(from, to) => {}
                linked => linked?,
            }
            fs::remove_file(from)
        }
        renamed => Ok(renamed?),
    }
}

fn is_same(a: &Path, b: &Path) -> bool {
    let inode = |path| fs::symlink_metadata(path).map(|m| (m.dev(), m.ino())).ok();
    inode(a).is_some() && inode(a) == inode(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_and_leftovers_are_replaced_by_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let [path, other] = ["key.pem", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "other").unwrap();
        symlink(&other, &path).unwrap();
        symlink(&other, path.with_added_extension(TEMPORARY_EXTENSION)).unwrap();
        write_durably(&path, b"key", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(fs::symlink_metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn replaced_files_do_not_stay_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            write_durably(&path, b"first", 0o600).unwrap();
            write_unsynced(&path, b"second", 0o600).unwrap();
            write_durably(&path, b"third", 0o600).unwrap();
        });
        // This waits for the runtime's threads.
        drop(runtime);
        assert_eq!(fs::read(&path).unwrap(), b"third");
        let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let mut targets = open.filter_map(|entry| fs::read_link(entry.path()).ok());
        assert!(!targets.any(|target| target.starts_with(dir.path())));
    }

    #[test]
    fn failed_write_keeps_the_old_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        write_durably(&path, b"old", 0o600).unwrap();
        fs::create_dir(path.with_added_extension(TEMPORARY_EXTENSION)).unwrap();
        assert!(write_durably(&path, b"new", 0o600).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
    }
}
