//! Records the external directories of a data directory, in case its disk is lost. They then still
//! belong to this member, and a clone may overwrite them.
//!
//! Data that is merely absent looks the same: its disk may be unmounted, or an operator may have
//! moved it and still use it. External directories therefore count as abandoned only if a different
//! file system is mounted where the data was.

use crate::{
    Error, Instance, Result, files,
    server::{
        external_dirs::{ExternalDirs, try_writing},
        in_use::user_of,
    },
};
use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

#[derive(Serialize, Deserialize)]
struct Note {
    /// The file system of the data directory.
    disk: Disk,
    outside: ExternalDirs,
}

/// A file system.
#[derive(Serialize, Deserialize)]
struct Disk {
    /// Its mount point.
    top: PathBuf,
    /// Its ID. Some file systems use the device number, which can change at a reboot.
    number: u64,
    /// Its creation time. Some file systems have none, or report 1970.
    made: Option<SystemTime>,
}

impl Disk {
    /// The file system of a directory, which need not exist.
    fn of(dir: &Path) -> Option<Self> {
        let there = dir.ancestors().find_map(|at| fs::canonicalize(at).ok())?;
        let device = |at: &Path| fs::metadata(at).ok().map(|found| found.dev());
        let top = there.ancestors().take_while(|at| device(at) == device(&there)).last()?;
        Some(Self {
            top: top.to_owned(),
            number: statvfs(top).ok()?.f_fsid,
            made: fs::metadata(top).ok()?.created().ok(),
        })
    }

    /// Whether `now` is a different file system at the same mount point.
    fn is_replaced_by(&self, now: &Self) -> bool {
        let made = |disk: &Self| disk.made.filter(|made| *made > UNIX_EPOCH);
        self.top == now.top
            && match (made(self), made(now)) {
                (Some(before), Some(after)) => before != after,
                _ => self.number != now.number,
            }
    }
}

impl Instance {
    fn external_dirs_file(&self) -> PathBuf {
        self.layout.config_dir.join("outside.json")
    }

    /// Records the external directories. Call this periodically, because tablespaces are created
    /// and dropped. Does nothing while the data directory is unreadable.
    pub fn remember_external_dirs(&self) -> Result<()> {
        let Ok(tablespaces) = self.linked_tablespaces() else { return Ok(()) };
        self.remember_permanent_tablespaces()?;
        let outside = ExternalDirs { tablespaces, wal: self.external_wal_dir() };
        if outside.is_empty() {
            return files::remove_file(&self.external_dirs_file()).map(|_| ());
        }
        let Some(disk) = Disk::of(&self.layout.data_dir) else { return Ok(()) };
        let note = serde_json::to_string(&Note { disk, outside })
            .map_err(|e| Error::format("the path of a tablespace or of the WAL", e))?;
        files::write_atomically(&self.external_dirs_file(), &note).map(|_| ())
    }

    fn remembered(&self) -> Option<Note> {
        serde_json::from_slice(&fs::read(self.external_dirs_file()).ok()?).ok()
    }

    /// The unused external directories of data that was lost with its disk.
    pub(crate) fn abandoned_external_dirs(&self) -> ExternalDirs {
        let now = Disk::of(&self.layout.data_dir);
        let is_replaced =
            |note: &Note| now.as_ref().is_some_and(|now| note.disk.is_replaced_by(now));
        let Some(note) = self.remembered().filter(is_replaced) else {
            return ExternalDirs::default();
        };
        let is_free = |location: &PathBuf| user_of(location).is_none();
        let ExternalDirs { mut tablespaces, wal } = note.outside;
        tablespaces.retain(is_free);
        // If the WAL disk is unusable, the WAL goes into the data directory.
        let wal = wal.filter(|disk| disk.is_dir() && is_free(disk) && try_writing(disk).is_ok());
        ExternalDirs { tablespaces, wal }
    }

    /// Explains, with advice, why a tablespace of absent data may still be needed.
    pub(crate) fn may_be_needed(&self, location: &Path) -> Option<String> {
        let note = self.remembered().filter(|note| note.outside.tablespaces.contains(location))?;
        if self.linked_tablespaces().is_ok() {
            return None;
        }
        let now = Disk::of(&self.layout.data_dir)?;
        if now.top != note.disk.top {
            return Some(format!(
                "which belongs to this member's data on {}, where no disk is mounted: mount it, or empty the directory if the disk is lost",
                note.disk.top.display()
            ));
        }
        (!note.disk.is_replaced_by(&now)).then(|| {
            "which belongs to data of this member that was moved or removed: empty the directory \
             if that data is no longer needed"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn replaced_disk_is_detected_by_creation_time_or_id() {
        let disk = |number, seconds| Disk {
            top: "/data".into(),
            number,
            made: Some(UNIX_EPOCH + Duration::from_secs(seconds)),
        };
        assert!(disk(1, 5).is_replaced_by(&disk(1, 6)));
        assert!(!disk(1, 5).is_replaced_by(&disk(2, 5)));
        assert!(disk(1, 0).is_replaced_by(&disk(2, 0)));
        assert!(!disk(1, 0).is_replaced_by(&disk(1, 0)));
        let elsewhere = Disk { top: "/".into(), ..disk(2, 6) };
        assert!(!disk(1, 5).is_replaced_by(&elsewhere));
    }

    #[test]
    fn note_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Note>("f1aa77d5", "outside");
    }
}
