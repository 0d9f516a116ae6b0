//! File helpers with atomic replacement: a crash leaves the old or the new content, never a mix.

use crate::{Error, Result};
use sempre_fs_util::{create_private_dir, if_found, locked};
use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Mutex,
};

/// Makes the creations, renames and removals in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<()> {
    sempre_fs_util::sync(dir).map_err(Error::io("sync", dir))
}

/// Syncs the directory that contains `path`.
pub(crate) fn sync_parent(path: &Path) -> Result<()> {
    sempre_fs_util::sync_parent(path).map_err(Error::io("sync the directory of", path))
}

/// Writes a private (0600) file atomically and durably. Returns whether the content changed.
pub(crate) fn write_atomically(path: &Path, content: &(impl AsRef<[u8]> + ?Sized)) -> Result<bool> {
    replace(path, content.as_ref(), true)
}

/// Like [`write_atomically`], without syncing. After a host crash the file may be stale or empty,
/// so use this only for files that are rewritten before they are read again.
pub(crate) fn write_unsynced(path: &Path, content: &str) -> Result<bool> {
    let mut written = locked(&WRITTEN);
    let changed = replace(path, content.as_bytes(), false)?;
    written.insert(path.to_owned(), hash(content.as_bytes()));
    Ok(changed)
}

/// The hash of what [`write_unsynced`] last wrote to each file. The lock also keeps a write from
/// falling between the read and the write of [`edit_unsynced`].
static WRITTEN: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

fn hash(content: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(content)
}

/// Whether a file has changed since this process wrote it with [`write_unsynced`].
pub(crate) fn was_edited(path: &Path) -> bool {
    let written = locked(&WRITTEN);
    written.get(path).is_some_and(|known| hash(&fs::read(path).unwrap_or_default()) != *known)
}

/// Changes a file that [`write_unsynced`] writes. Returns whether anything changed.
pub(crate) fn edit_unsynced(path: &Path, edit: impl FnOnce(&str) -> String) -> Result<bool> {
    let _written = locked(&WRITTEN);
    let text = fs::read_to_string(path).map_err(Error::io("read", path))?;
    replace(path, edit(&text).as_bytes(), false)
}

fn replace(path: &Path, content: &[u8], durable: bool) -> Result<bool> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    let write =
        if durable { sempre_fs_util::write_durably } else { sempre_fs_util::write_unsynced };
    write(path, content, 0o600).map_err(Error::io("write", path))?;
    Ok(true)
}

/// Creates a private (0700) directory and its parents.
pub(crate) fn private_dir(path: &Path) -> Result<()> {
    create_private_dir(path).map_err(Error::io("create the directory", path))
}

/// Restricts a file to its owner, unless it already is.
pub(crate) fn make_private(path: &Path) -> Result<()> {
    let mode = fs::metadata(path).map_err(Error::io("inspect", path))?.permissions().mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
        .map_err(Error::io("restrict the permissions of", path))
}

/// Removes a file if it exists. Returns whether it existed.
pub(crate) fn remove_file(path: &Path) -> Result<bool> {
    let removed = if_found(fs::remove_file(path)).map_err(Error::io("remove", path))?;
    removed.map_or(Ok(false), |()| sync_parent(path).map(|()| true))
}

/// Removes a directory tree if it exists.
pub(crate) fn remove_tree(path: &Path) -> Result<()> {
    let removed = sempre_fs_util::run_blocking(|| fs::remove_dir_all(path));
    if_found(removed).map(drop).map_err(Error::io("remove", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_reports_whether_the_content_changed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a.conf");
        assert!(write_atomically(&file, "one").unwrap());
        assert!(!write_atomically(&file, "one").unwrap());
        assert!(write_unsynced(&file, "two").unwrap());
        assert!(!write_unsynced(&file, "two").unwrap());
        assert_eq!(fs::read_to_string(&file).unwrap(), "two");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    }
}
