//! The changes of files and directories that `sempre leave` makes. Each can be repeated.

use super::unfinished;
use crate::{privileges, subprocess::system, terminal::fail::Fail};
use nix::unistd::Uid;
use sempre_engine::departure::Edit;
use sempre_fs_util::{if_found, rename_new, sync_parent, write_durably};
use sempre_member::Config;
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
};

/// The extension of a file or a directory that was replaced.
pub const KEPT: &str = "before-leave";

/// Makes the edits of the member's user, or the others.
pub fn apply(config: &Config, edits: &[Edit], by_member: bool) -> Result<(), Fail> {
    let user = Uid::effective().is_root().then(|| privileges::find(&config.user)).transpose()?;
    let group = user.map(|user| user.gid.as_raw());
    for edit in edits.iter().filter(|edit| edit.by_member == by_member) {
        write(edit, group).map_err(|it| unfinished(format!("{}: {it}", edit.path.display())))?;
    }
    Ok(())
}

/// An existing file keeps its mode. Root gives `group`, which may read a new file.
fn write(edit: &Edit, group: Option<u32>) -> io::Result<()> {
    let path = if_found(edit.path.canonicalize())?.unwrap_or_else(|| edit.path.clone());
    let (old, found) = (if_found(fs::read(&path))?, if_found(fs::metadata(&path))?);
    let mut new = old.clone().filter(|_| edit.appends).unwrap_or_default();
    if !new.ends_with(edit.text.as_bytes()) {
        if new.last().is_some_and(|last| *last != b'\n') {
            new.push(b'\n');
        }
        new.extend(edit.text.bytes());
    }
    let kept = path.with_added_extension(KEPT);
    if let Some(old) = old.filter(|old| !edit.appends && *old != new && !kept.exists()) {
        write_durably(&kept, &old, 0o600)?;
    }
    // The server must never see the file with another owner or mode.
    let staged = path.with_added_extension("leave");
    write_durably(&staged, &new, 0o600)?;
    let mode = found.as_ref().map_or(0o640, |it| it.mode() & 0o777);
    fs::set_permissions(&staged, Permissions::from_mode(mode))?;
    if let Some(group) = group {
        let (uid, gid) = found.map_or((0, group), |it| (it.uid(), it.gid()));
        lchown(&staged, Some(uid), Some(gid))?;
    }
    fs::rename(&staged, &path)?;
    sync_parent(&path)
}

/// The targets of the links in a data directory and its subdirectories, such as those of tablespaces
/// and of a separate WAL directory.
pub fn links(data: &Path) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = entries(data.to_owned()).filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
    let all = entries(data.to_owned()).chain(dirs.flat_map(|it| entries(it.path())));
    all.filter_map(|it| fs::read_link(it.path()).ok()).collect()
}

/// Whether one data directory can take the place of another by renaming. Both must belong to the same
/// user, because that user may have chosen the target.
pub fn can_move(from: &Path, to: &Path) -> bool {
    let Ok(source) = fs::symlink_metadata(from) else { return false };
    let is_alike = |it: fs::Metadata| it.is_dir() && it.dev() == source.dev();
    let is_movable = |dir: &Path| {
        fs::symlink_metadata(dir).is_ok_and(|it| it.uid() == source.uid() && is_alike(it))
            && dir.parent().is_some_and(|parent| fs::metadata(parent).is_ok_and(is_alike))
    };
    let is_nested = from.starts_with(to) || to.starts_with(from);
    let breaks =
        |link: &PathBuf| link.is_relative() || link.starts_with(from) || link.starts_with(to);
    is_movable(from)
        && is_movable(to)
        && !is_nested
        && !to.with_added_extension(KEPT).exists()
        && !links(from).iter().any(breaks)
}

fn set_aside(dir: &Path) -> io::Result<()> {
    let kept = dir.with_added_extension(KEPT);
    match rename_new(dir, &kept) {
        // An overlay file system cannot rename a directory of its image, so `mv` copies it.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let (dir, kept) = (dir.to_string_lossy(), kept.to_string_lossy());
            system("mv", &["-T", &*dir, &*kept]).map_err(|it| io::Error::other(it.summary()))
        }
        renamed => renamed,
    }
}

/// Moves the data to their new directory, whose old contents are kept.
pub fn move_data(from: &Path, to: &Path) -> io::Result<()> {
    // After the move, another command may have created an empty directory in the old place.
    if from == to || if_found(fs::read_dir(from))?.is_none_or(|mut it| it.next().is_none()) {
        return Ok(());
    }
    let explain = |error: io::Error| {
        let (from, to) = (from.display(), to.display());
        io::Error::other(format!("cannot move {from} to {to}: {error}; move it yourself"))
    };
    if to.try_exists()? {
        set_aside(to).map_err(explain)?;
    }
    fs::rename(from, to).map_err(explain)?;
    sync_parent(to)?;
    sync_parent(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_edit_changes_nothing_and_the_original_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        for (appends, expected) in [(true, "old\nnew\n"), (false, "new\n")] {
            let path = dir.path().join(appends.to_string());
            fs::write(&path, "old").unwrap();
            let edit = Edit { path: path.clone(), text: "new\n".into(), appends, by_member: true };
            (0..2).for_each(|_| write(&edit, None).unwrap());
            assert_eq!(fs::read_to_string(&path).unwrap(), expected);
        }
        assert_eq!(fs::read_to_string(dir.path().join("false.before-leave")).unwrap(), "old");
    }

    #[test]
    fn interrupted_move_is_finished_and_keeps_the_old_directory() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to, kept] = ["a", "b", "b.before-leave"].map(|name| dir.path().join(name));
        fs::create_dir_all(from.join("new")).unwrap();
        fs::create_dir_all(to.join("old")).unwrap();
        assert!(can_move(&from, &to) && !can_move(&from, &from.join("new")));
        fs::rename(&to, &kept).unwrap();
        (0..2).for_each(|_| move_data(&from, &to).unwrap());
        assert!(to.join("new").exists() && kept.join("old").exists() && !from.exists());
        fs::create_dir(&from).unwrap();
        fs::remove_dir_all(&kept).unwrap();
        move_data(&from, &to).unwrap();
        assert!(to.join("new").exists());
    }

    #[test]
    fn data_stay_if_a_move_would_break_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to, other] = ["a", "b", "c"].map(|name| dir.path().join(name));
        let link = from.join("pg_tblspc/1");
        fs::create_dir_all(from.join("pg_tblspc")).unwrap();
        fs::create_dir(&to).unwrap();
        for (target, moves) in
            [(other, true), (from.join("t"), false), (to.join("t"), false), ("../t".into(), false)]
        {
            std::os::unix::fs::symlink(&target, &link).unwrap();
            assert_eq!(can_move(&from, &to), moves, "{}", target.display());
            fs::remove_file(&link).unwrap();
        }
    }
}
