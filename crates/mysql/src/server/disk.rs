//! Inspects the data directory of a stopped server.
//!
//! The servers store neither an identifier that clones share nor their last role. sempre keeps both
//! in a marker file in the data directory, along with the final position of a MySQL server.

use crate::{Error, Flavour, History, Instance, Result, Session, server::installation::release_in};
use nix::unistd::{AccessFlags, access, geteuid};
use sempre_fs_util::if_found;
use serde::{Deserialize, Serialize};
use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{ErrorKind, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The marker file.
pub(crate) const MARKER_FILE: &str = "sempre.json";
/// The marker file while 0.2.0 or an earlier release writes it.
const NEW_MARKER_FILE: &str = "sempre.new";
/// The files in which MariaDB's installer and `mariadb-upgrade` record their version. Older
/// releases use the second name.
const VERSIONS: [&str; 2] = ["mariadb_upgrade_info", "mysql_upgrade_info"];
/// The offset of the flags in the first event of a binary log, which follows the magic number.
const FLAGS_AT: usize = 4 + 17;
/// Set while the log is open for writing. It remains set after a crash.
const IN_USE: u8 = 1;

/// The content of the marker file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkerFile {
    /// The version of the file format.
    pub format: u16,
    /// Identifies the cluster's data; equal in all clones.
    pub system_identifier: u64,
    /// The server last ran as a primary.
    pub primary: bool,
    /// MySQL's GTID set after writes were stopped for a shutdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The number of the last transaction that this MySQL server originated before it became a
    /// standby. Any later one is an errant transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<u64>,
}

/// The state of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// No usable data.
    Missing,
    /// Not a database of this engine, with the reason.
    Foreign(String),
    /// The directory belongs to another user and is not writable.
    Owner {
        /// The owner.
        uid: u32,
        /// The user of this process.
        me: u32,
    },
    /// The data is from a newer MariaDB release than the binaries. MySQL checks this itself.
    Newer {
        /// The release that created or upgraded the data.
        data: (u32, u32),
        /// The release of the binaries.
        programs: (u32, u32),
    },
    /// A database. Without a marker file, sempre has never managed it.
    Present(Option<MarkerFile>),
}

impl Instance {
    /// When MariaDB's installer or `mariadb-upgrade` last finished on the data.
    pub fn upgraded_at(&self) -> Option<SystemTime> {
        let files = VERSIONS.iter().map(|name| self.layout.data_dir.join(name));
        files.filter_map(|file| fs::metadata(file).ok()?.modified().ok()).max()
    }

    /// Inspects the data directory.
    pub fn inspect(&self) -> Result<Data> {
        let found = self.inspect_files()?;
        let of_mariadb = self.flavour() == Flavour::Mariadb && matches!(found, Data::Present(_));
        let data = release_of_data(&self.layout.data_dir);
        let Some(data) = data.filter(|data| of_mariadb && *data > self.installation.release) else {
            return Ok(found);
        };
        // The binaries may have been upgraded since they were found.
        let programs = self.installation.release_now()?;
        Ok(if data > programs { Data::Newer { data, programs } } else { found })
    }

    /// Inspects the data directory without comparing releases.
    fn inspect_files(&self) -> Result<Data> {
        let dir = &self.layout.data_dir;
        let (uid, me) = match fs::metadata(dir) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Data::Missing),
            Err(e) => return Ok(Data::Foreign(e.to_string())),
            Ok(found) => (found.uid(), geteuid().as_raw()),
        };
        if uid != me && access(dir.as_path(), AccessFlags::W_OK | AccessFlags::X_OK).is_err() {
            return Ok(Data::Owner { uid, me });
        }
        match sempre_fs_util::is_vacant(dir) {
            Err(e) => return Ok(Data::Foreign(e.to_string())),
            Ok(true) => return Ok(Data::Missing),
            Ok(false) => {}
        }
        if has_only_marks(dir) || dir.join(MARKER_FILE).is_file() && self.is_half_copied() {
            return Ok(Data::Missing);
        }
        // MySQL keeps its system tables in this file.
        let is_mysql = dir.join("mysql.ibd").is_file();
        if !dir.join("ibdata1").is_file()
            || !dir.join("mysql").is_dir()
            || is_mysql != (self.flavour() == Flavour::Mysql)
        {
            let make = self.flavour().name();
            return Ok(Data::Foreign(format!(
                "it is not empty and is not a {make} data directory"
            )));
        }
        let path = dir.join(MARKER_FILE);
        match fs::read(&path) {
            Ok(bytes) => match serde_json::from_slice(&bytes) {
                Ok(marks) => Ok(Data::Present(Some(marks))),
                Err(e) => Ok(Data::Foreign(format!("{} is damaged: {e}", path.display()))),
            },
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Data::Present(None)),
            Err(e) => Err(Error::io("read", &path)(e)),
        }
    }

    /// Writes the marker file. The server may be running.
    pub fn mark(&self, system_identifier: u64, primary: bool) -> Result<()> {
        let own = self.marks().and_then(|marks| marks.own).filter(|_| !primary);
        self.write_marks(&MarkerFile { format: 1, system_identifier, primary, end: None, own })
    }

    pub(crate) fn marks(&self) -> Option<MarkerFile> {
        match self.inspect_files() {
            Ok(Data::Present(marks)) => marks,
            _ => None,
        }
    }

    /// Whether the marker file says that this is a standby.
    pub(crate) fn is_marked_standby(&self) -> bool {
        self.marks().is_some_and(|marks| !marks.primary)
    }

    /// Records the final position of a read-only server that is about to shut down. MariaDB records
    /// it itself.
    pub fn mark_end(&self, history: &History) -> Result<()> {
        match self.marks() {
            Some(marks) if self.flavour() == Flavour::Mysql => {
                self.write_marks(&MarkerFile { end: Some(history.to_string()), ..marks })
            }
            _ => Ok(()),
        }
    }

    /// Clears the final position, because the server may accept writes again.
    pub fn forget_end(&self) -> Result<()> {
        let marks = self.marks().filter(|marks| marks.end.is_some());
        marks.map_or(Ok(()), |marks| self.write_marks(&MarkerFile { end: None, ..marks }))
    }

    /// Records the last transaction that a MySQL server originated before it became a standby.
    pub(crate) fn record_own_number(&self, last: u64) -> Result<()> {
        let marks = self.marks().filter(|marks| marks.own != Some(last));
        marks.map_or(Ok(()), |marks| self.write_marks(&MarkerFile { own: Some(last), ..marks }))
    }

    /// Whether this standby has errant transactions or a [`fault`](Instance::fault), so that it must not be promoted.
    pub async fn has_errant_transactions(&self, session: &mut Session) -> Result<bool> {
        if self.fault().is_some() {
            return Ok(true);
        }
        let known = match self.flavour() {
            // A standby writes with a distinct server id.
            Flavour::Mariadb => return Ok(session.history().await?.last_before_errant().is_some()),
            Flavour::Mysql => self.marks().and_then(|marks| marks.own),
        };
        Ok(match known {
            Some(known) => session.last_own_number().await? > known,
            None => false,
        })
    }

    /// The history that a standby has received, without its errant transactions. The received
    /// transactions may be unapplied, and often cannot be applied.
    pub async fn received(&self, session: &mut Session) -> Result<History> {
        let unknown = || {
            let why = "this standby has errant transactions, and its received position is unknown";
            Error::InvalidState(why.into())
        };
        let received = session.status().await?.ok_or_else(unknown)?.received;
        if self.flavour() == Flavour::Mysql {
            // A reset has removed transactions from the set.
            if let Some(fault) = self.fault() {
                return Err(Error::InvalidState(format!(
                    "the position of this standby is not known: {fault}"
                )));
            }
            let known = self.marks().and_then(|marks| marks.own).ok_or_else(unknown)?;
            return Ok(received.without_after(&session.server_uuid().await?, known));
        }
        // MariaDB does not report the received position after a restart, or if replication started
        // after the errant transactions.
        let received = received.without_errant();
        if received.count() == 0 {
            return Err(unknown());
        }
        Ok(session.history().await?.without_errant().with(&received))
    }

    fn write_marks(&self, marks: &MarkerFile) -> Result<()> {
        write_json(&self.layout.data_dir.join(MARKER_FILE), marks)
    }

    /// Sets the GTID state with which a server without binary logs starts.
    pub(crate) fn set_history(&self, history: &History) -> Result<()> {
        let lines = history.to_string().replace(',', "\n") + "\n";
        write_durably(&self.layout.data_dir.join("binlog.state"), lines.as_bytes())
    }

    /// The binary logs, oldest first.
    pub(crate) fn binary_logs(&self) -> Result<Vec<PathBuf>> {
        let dir = &self.layout.data_dir;
        let index = dir.join("binlog.index");
        let text = fs::read_to_string(&index).map_err(Error::io("read", &index))?;
        Ok(text.lines().map(|line| dir.join(line)).collect())
    }

    /// The final position of a server that was shut down cleanly; otherwise `None`. For MySQL,
    /// writes must have been stopped before the shutdown.
    pub fn clean_end(&self) -> Option<History> {
        if self.flavour() == Flavour::Mysql {
            return self.marks()?.end?.parse().ok();
        }
        if is_in_use(self.binary_logs().ok()?.last()?).ok()? {
            return None;
        }
        fs::read_to_string(self.layout.data_dir.join("binlog.state")).ok()?.parse().ok()
    }
}

/// The newest MariaDB release recorded in the data directory.
pub(crate) fn release_of_data(dir: &Path) -> Option<(u32, u32)> {
    let noted = VERSIONS.iter().filter_map(|name| fs::read_to_string(dir.join(name)).ok());
    noted.filter_map(|version| release_in(&version)).max()
}

/// Whether the directory holds only the marker file and the lineage, as it does before a state
/// transfer.
fn has_only_marks(dir: &Path) -> bool {
    let files = [MARKER_FILE, crate::group::lineage::FILE];
    let temporary = files.map(|file| format!("{file}.{}", sempre_fs_util::TEMPORARY_EXTENSION));
    let ours = [files[0], files[1], NEW_MARKER_FILE, &temporary[0], &temporary[1]].map(OsStr::new);
    let is_ours = |entry: fs::DirEntry| {
        let name = entry.file_name();
        ours.contains(&name.as_os_str()) || sempre_fs_util::is_staging(&name)
    };
    fs::read_dir(dir).is_ok_and(|mut found| found.all(|entry| entry.is_ok_and(is_ours)))
}

/// Whether a server has this binary log open, or had it open when it crashed.
pub(crate) fn is_in_use(log: &Path) -> Result<bool> {
    let mut head = [0; FLAGS_AT + 1];
    let read = File::open(log).and_then(|mut file| file.read_exact(&mut head));
    read.map_err(Error::io("read", log))?;
    Ok(head[FLAGS_AT] & IN_USE != 0)
}

pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> Result<()> {
    sempre_fs_util::write_durably(path, bytes, 0o666).map_err(Error::io("write", path))
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    write_durably(path, &serde_json::to_vec(value).map_err(|e| Error::InvalidState(e.to_string()))?)
}

/// The text of a file; empty if it does not exist.
pub(crate) fn read_or_empty(path: &Path) -> Result<String> {
    Ok(if_found(fs::read_to_string(path)).map_err(Error::io("read", path))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_before_a_state_transfer_has_no_data() {
        let dir = tempfile::tempdir().unwrap();
        for (file, expected) in
            [(MARKER_FILE, true), (crate::group::lineage::FILE, true), ("other", false)]
        {
            fs::write(dir.path().join(file), "").unwrap();
            assert_eq!(has_only_marks(dir.path()), expected, "{file}");
        }
    }

    #[test]
    fn data_release_is_the_newest_recorded_version() {
        let dir = tempfile::tempdir().unwrap();
        let note = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        assert_eq!(release_of_data(dir.path()), None);
        note("mysql_upgrade_info", "10.11.14-MariaDB\0");
        assert_eq!(release_of_data(dir.path()), Some((10, 11)));
        note("mariadb_upgrade_info", "11.8.6-MariaDB\n");
        assert_eq!(release_of_data(dir.path()), Some((11, 8)));
        note("mariadb_upgrade_info", "");
        assert_eq!(release_of_data(dir.path()), Some((10, 11)));
    }
}
