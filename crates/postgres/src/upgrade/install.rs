//! Moves the new data directory of an upgrade into place.
//!
//! The server's entries are exchanged one by one, so volumes and the administrator's files stay in
//! place. A data directory or a WAL directory on its own volume has its work directory inside.

use super::{Upgrade, WORK, package};
use crate::{
    Error, Result, files,
    server::external_dirs::{is_of_wal, names},
};
use sempre_fs_util::{LOST_AND_FOUND, beside, is_fixed};
use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

impl Upgrade {
    /// The work directory for the WAL, if `pg_wal` is a link or a mount point.
    pub(super) fn wal_work(&self) -> Option<PathBuf> {
        let wal = self.old.wal_dir();
        is_fixed(&wal).then(|| beside(&wal, WORK))
    }

    /// Copies the new WAL to its volume, so that a full volume is noticed before the commit.
    pub(super) fn stage_wal(&self) -> Result<()> {
        let Some(to) = self.wal_work().map(|work| work.join("new")) else { return Ok(()) };
        sempre_fs_util::run_blocking(|| package::copy(&self.new_dir().join("pg_wal"), &to))
            .map_err(Error::io("copy the new WAL to", &to))
    }

    /// Moves the new data directory into place, and the old one into the work directory. It can be
    /// repeated after an interruption.
    pub fn install(&self) -> Result<()> {
        let (data_dir, wal_work) = (self.data_dir(), self.wal_work());
        // Release 0.2.0 renames both directories, and may have been interrupted in between.
        if !data_dir.exists() {
            rename(&self.new_dir(), data_dir)?;
            return files::sync_parent(data_dir);
        }
        if let Some(work) = &wal_work {
            exchange(&self.old.wal_dir(), work, is_of_wal)?;
        }
        exchange(data_dir, &self.work, |name| {
            is_replaced(name) && !(name == "pg_wal" && wal_work.is_some())
        })
    }

    /// Refuses a directory of the server that could be neither linked to nor replaced.
    pub(super) fn check_volumes(&self) -> Result<()> {
        let own = names(self.data_dir())?.into_iter().filter(|name| is_replaced(name));
        for dir in own.filter(|name| name != "pg_wal" && name != "pg_tblspc") {
            let dir = self.data_dir().join(dir);
            let inside = fs::read_dir(&dir).into_iter().flatten().flatten().map(|it| it.path());
            if let Some(volume) =
                [dir].into_iter().chain(inside).find(|it| it.is_dir() && is_fixed(it))
            {
                return Err(self.refuse(format!(
                    "{} is a mount point or a symbolic link; move its contents to the data directory's volume",
                    volume.display()
                )));
            }
        }
        Ok(())
    }
}

/// Whether the new version replaces this entry of the data directory. `pg_stat_tmp` is often a
/// volume, and its contents are temporary.
fn is_replaced(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    package::is_servers(&name)
        && !["pg_stat_tmp", LOST_AND_FOUND].contains(&&*name)
        && !name.starts_with("sempre.probe")
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(Error::io("move", from))
}

/// Replaces the selected entries of `dir` with those of `work/new`. That directory gets another name
/// when the old entries are gone, so a repetition knows which ones it finds.
fn exchange(dir: &Path, work: &Path, is_selected: impl Fn(&OsStr) -> bool) -> Result<()> {
    let [old, new, moving] = ["old", "new", "moving"].map(|name| work.join(name));
    let move_entries = |from: &Path, to: &Path| {
        for name in names(from)?.iter().filter(|name| is_selected(name)) {
            // This file is overwritten instead, so that the directory never looks foreign.
            if from != dir || name != "PG_VERSION" {
                rename(&from.join(name), &to.join(name))?;
            }
        }
        files::sync_dir(to).and_then(|()| files::sync_dir(from))
    };
    if new.exists() {
        files::private_dir(&old)?;
        move_entries(dir, &old)?;
        rename(&new, &moving)?;
        files::sync_dir(work)?;
    }
    if moving.exists() { move_entries(&moving, dir) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cell::Cell, panic};

    #[test]
    fn exchange_can_be_interrupted_at_every_entry() {
        for interruption in 0..12 {
            let volume = tempfile::tempdir().unwrap();
            let (dir, work) = (volume.path(), volume.path().join("work"));
            for (root, version) in [(dir.to_owned(), "old"), (work.join("new"), "new")] {
                fs::create_dir_all(root.join("base")).unwrap();
                for name in ["PG_VERSION", "base/1", "own.conf", &format!("{version}.signal")] {
                    fs::write(root.join(name), version).unwrap();
                }
            }
            let seen = Cell::new(0);
            let run = || {
                exchange(dir, &work, |name| {
                    assert_ne!(seen.replace(seen.get() + 1), interruption);
                    package::is_servers(name.to_str().unwrap())
                })
                .unwrap();
            };
            for _ in 0..3 {
                let _ = panic::catch_unwind(panic::AssertUnwindSafe(run));
            }
            let found = ["PG_VERSION", "base/1", "new.signal", "old.signal", "own.conf"]
                .map(|name| fs::read_to_string(dir.join(name)).unwrap_or_default());
            assert_eq!(found, ["new", "new", "new", "", "old"], "{interruption}");
        }
    }
}
