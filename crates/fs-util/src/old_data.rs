//! Keeps the old files of a data directory while a clone is written in their place.
//!
//! [`keep`] only writes a list. The next removal of the directory then renames the files, so a
//! removal that is repeated after a crash also completes the move. The name of the list is the
//! state of the copy:
//!
//! | Path | Contents |
//! |---|---|
//! | `DATA.sempre-old`, or `DATA/.sempre-old` if `DATA` is fixed | the list, and `data` |
//! | `DIR.sempre-old` | the listed entries of a directory outside the data directory |

use crate::{
    INCOMPLETE, LOST_AND_FOUND, PREFIX, beside, bytes_below, create_private_dir, free_bytes,
    if_found, is_fixed, is_staging, is_vacant, locked, names, refuse_volumes, remove_tree,
    run_blocking, space::SPARE_BYTES, sync, with, write_durably,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    sync::Mutex,
};

const OLD: &str = "old";
/// The files are one level deeper, so that MariaDB does not take them for tables.
const DATA: &str = "data";
/// The names of the list: before the move is complete, after that, and during the removal.
const MOVING: &str = "moving";
const KEPT: &str = "kept";
const REMOVING: &str = "removing";
/// With less free space, the clone needs that of the old files. It is reached well before a write
/// fails, and only by a clone that is larger than the old data.
const SHORT_BYTES: u64 = SPARE_BYTES / 2;

/// Keeps a job from setting files aside while another thread removes an earlier copy.
static CHANGING: Mutex<()> = Mutex::new(());

/// Makes the next removal of `dir` rename its files, and the entries `outside` with them. The
/// server must be stopped.
///
/// Does nothing if an earlier copy is kept, because `dir` then holds a clone that has never served.
/// Nor does it if a file system lacks room for both, or an outside directory is fixed.
pub fn keep(dir: &Path, outside: &[PathBuf]) -> io::Result<()> {
    run_blocking(|| {
        let _changing = locked(&CHANGING);
        let old = beside(dir, OLD);
        if is_vacant(dir)? || has_files(&old) {
            return Ok(());
        }
        refuse_volumes(dir)?;
        remove_copy(&old)?;
        // A relative link leads through the data directory, which moves first.
        let mut entries = Vec::new();
        for (parent, name) in outside.iter().filter_map(|it| it.parent().zip(it.file_name())) {
            entries.push(fs::canonicalize(parent)?.join(name));
        }
        let parents = parents(&entries);
        if parents.iter().any(|it| is_fixed(it)) || !has_room(dir, &parents)? {
            return Ok(());
        }
        let mut list = Vec::new();
        for entry in &entries {
            list.extend_from_slice(entry.as_os_str().as_bytes());
            list.push(0);
        }
        // The list of such a directory was lost with the disk of the data directory.
        for parent in parents {
            remove_tree(&with(parent, OLD))?;
        }
        create(&old)?;
        write_durably(&old.join(MOVING), &list, 0o600)
    })
}

/// Makes or completes the move that [`keep`] has prepared, if there is one. `dir` is then vacant.
pub fn move_aside(dir: &Path) -> io::Result<()> {
    let old = beside(dir, OLD);
    if !old.join(MOVING).exists() {
        return Ok(());
    }
    run_blocking(|| {
        let _changing = locked(&CHANGING);
        let Some(entries) = read_list(&old.join(MOVING))? else { return Ok(()) };
        let data = old.join(DATA);
        if old.starts_with(dir) {
            File::create(dir.join(INCOMPLETE))?.sync_all()?;
            sync(dir)?;
            create(&data)?;
            for name in names(dir)?.iter().filter(|it| !is_staging(it) && *it != LOST_AND_FOUND) {
                fs::rename(dir.join(name), data.join(name))?;
            }
            sync(&data)?;
        } else if !data.exists() {
            if_found(fs::rename(dir, &data))?;
        }
        sync(&old)?;
        sync(old.parent().unwrap_or(&old))?;
        for parent in parents(&entries).into_iter().filter(|it| it.exists()) {
            let to = with(parent, OLD);
            create(&to)?;
            let own = entries.iter().filter(|it| it.parent() == Some(parent));
            for name in own.filter_map(|it| it.file_name()) {
                if_found(fs::rename(parent.join(name), to.join(name)))?;
            }
            sync(&to)?;
            sync(parent)?;
        }
        fs::rename(old.join(MOVING), old.join(KEPT))?;
        sync(&old)
    })
}

/// The directories that hold the old files of `dir`. That of the data directory is the first.
pub fn locations(dir: &Path) -> Vec<PathBuf> {
    let Some(old) = places(dir).into_iter().find(|old| has_files(old)) else { return Vec::new() };
    let outside = outside_copies(&old).unwrap_or_default();
    [old.join(DATA)].into_iter().chain(outside).collect()
}

/// Removes the old files of `dir` if the new ones are in use, or if a file system that holds them
/// runs short of space. Also completes an interrupted removal. No files are set aside between the
/// call of `is_replaced` and the removal.
///
/// Returns whether files were removed for lack of space.
pub fn release(dir: &Path, is_replaced: impl Fn() -> bool) -> io::Result<bool> {
    run_blocking(|| {
        let mut was_short = false;
        for old in places(dir).into_iter().filter(|old| old.is_dir()) {
            let _changing = locked(&CHANGING);
            let is_listed = [MOVING, KEPT].iter().any(|list| old.join(list).exists());
            let is_needed = is_listed && !is_replaced();
            let is_short = |it: &PathBuf| free_bytes(it).is_ok_and(|free| free < SHORT_BYTES);
            if is_needed && !is_short(&old) && !outside_copies(&old)?.iter().any(is_short) {
                continue;
            }
            was_short |= is_needed;
            remove_copy(&old)?;
        }
        Ok(was_short)
    })
}

/// Both places of a copy, because a volume may have been mounted on `dir` since it was made.
fn places(dir: &Path) -> [PathBuf; 2] {
    [with(dir, OLD), dir.join(format!("{PREFIX}{OLD}"))]
}

/// Whether the move has begun, and the removal has not.
fn has_files(old: &Path) -> bool {
    old.join(DATA).exists() && [MOVING, KEPT].iter().any(|list| old.join(list).exists())
}

/// Whether each file system has room for a second copy of the directories that are on it.
fn has_room(dir: &Path, outside: &BTreeSet<&Path>) -> io::Result<bool> {
    let mut needed = BTreeMap::new();
    for dir in outside.iter().copied().chain([dir]) {
        let bytes = needed.entry(fs::metadata(dir)?.dev()).or_insert(SPARE_BYTES);
        *bytes = bytes.saturating_add(bytes_below(dir));
        if free_bytes(dir)? <= *bytes {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes a copy. The list is renamed first, so that the remains never count as a copy.
fn remove_copy(old: &Path) -> io::Result<()> {
    for list in [MOVING, KEPT] {
        if if_found(fs::rename(old.join(list), old.join(REMOVING)))?.is_some() {
            sync(old)?;
        }
    }
    for copy in outside_copies(old)? {
        remove_tree(&copy)?;
        if_found(sync(copy.parent().unwrap_or(&copy)))?;
    }
    remove_tree(old)
}

fn outside_copies(old: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = Vec::new();
    for list in [MOVING, KEPT, REMOVING] {
        entries.extend(read_list(&old.join(list))?.unwrap_or_default());
    }
    Ok(parents(&entries).into_iter().map(|parent| with(parent, OLD)).collect())
}

fn read_list(file: &Path) -> io::Result<Option<Vec<PathBuf>>> {
    let Some(bytes) = if_found(fs::read(file))? else { return Ok(None) };
    let paths = bytes.split(|byte| *byte == 0).filter(|path| !path.is_empty());
    Ok(Some(paths.map(|path| PathBuf::from(OsStr::from_bytes(path))).collect()))
}

fn parents(entries: &[PathBuf]) -> BTreeSet<&Path> {
    entries.iter().filter_map(|entry| entry.parent()).collect()
}

fn create(dir: &Path) -> io::Result<()> {
    create_private_dir(dir)?;
    sync(dir.parent().unwrap_or(dir))
}
