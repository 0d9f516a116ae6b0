//! The external directories of a data directory: tablespaces, and the WAL directory if `pg_wal` is
//! a link to another disk.
//!
//! A clone uses the same locations as the data that it replaces, and `pg_basebackup` needs them
//! empty, so the old data is set aside or removed first. A marker lists the directories from before the first
//! write until the clone is complete. The next attempt uses it to remove the remains of an
//! interrupted clone. Files that do not belong to this member are never touched.

use crate::{Error, Instance, Replication, Result, Upstream, files};
use sempre_fs_util::{LOST_AND_FOUND, TEMPORARY_RESERVE, if_found, old_data};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs, io,
    path::{Path, PathBuf},
};

/// A temporary entry that tests whether another server shares a directory, and whether this member
/// can write to it.
const PROBE: &str = ".sempre-probe";

/// The entries of a WAL directory other than segments and history files. The third is the agent's
/// reserve file, and the last two are being restored from an archive.
const WITH_WAL: [&str; 5] =
    ["archive_status", "summaries", TEMPORARY_RESERVE, "RECOVERYXLOG", "RECOVERYHISTORY"];

/// The external directories of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExternalDirs {
    /// The tablespace directories.
    pub(crate) tablespaces: BTreeSet<PathBuf>,
    /// The target of the `pg_wal` link.
    pub(crate) wal: Option<PathBuf>,
}

impl ExternalDirs {
    pub(crate) fn is_empty(&self) -> bool {
        self.tablespaces.is_empty() && self.wal.is_none()
    }

    /// Removes the WAL and this major version's tablespace contents, and nothing else.
    pub(crate) fn clear(&self, major: u32) -> Result<()> {
        for location in &self.tablespaces {
            remove_those(location, |name| is_of(name, major))?;
        }
        self.wal.as_deref().map_or(Ok(()), remove_wal)
    }
}

impl Instance {
    /// Has the old data and their files in `outside` set aside instead of removed, if that is
    /// possible. [`Instance::begin_replacing`] moves them.
    pub(crate) fn keep_old_data(&self, outside: &ExternalDirs) -> Result<()> {
        let (data_dir, mut entries) = (&self.layout.data_dir, Vec::new());
        for location in &outside.tablespaces {
            let own = names(location)?.into_iter().filter(|it| is_of(it, self.installation.major));
            entries.extend(own.map(|name| location.join(name)));
        }
        if let Some(wal) = &outside.wal {
            let own = names(wal)?.into_iter().filter(|it| is_of_wal(it));
            entries.extend(own.map(|name| wal.join(name)));
        }
        old_data::keep(data_dir, &entries).map_err(Error::io("keep the old files of", data_dir))
    }

    /// Marks the data as being replaced, and sets aside the files that are to be kept.
    pub(crate) fn begin_replacing(&self, outside: &ExternalDirs) -> Result<()> {
        let data_dir = &self.layout.data_dir;
        self.record_external_dirs(outside)?;
        old_data::move_aside(data_dir).map_err(Error::io("set aside", data_dir))
    }

    /// Claims the external directories of both the old data and a clone of `source`. Fails if one
    /// of them holds foreign files.
    pub(crate) async fn claim_external_dirs(&self, source: &Upstream) -> Result<ExternalDirs> {
        let own = self.own_external_dirs()?;
        if let Some(wal) = &own.wal {
            refuse_others(wal)?;
        }
        let mut all = own.clone();
        // Member names have no colon, so this connection is not mistaken for the standby.
        let mut server = self.remote_replication(source, &format!("{}:clone", self.me)).await?;
        let tablespaces = server.tablespaces().await?;
        for (oid, location) in tablespaces {
            if let Some(why) = self.tablespace_conflict(&own, &mut server, &oid, &location).await? {
                let doing = "copy a tablespace to";
                return Err(Error::DataDir { doing, data_dir: location, why });
            }
            all.tablespaces.insert(location);
        }
        Ok(all)
    }

    /// Why a tablespace of the source cannot use its location on this host. With `None`, it can,
    /// and the directory exists.
    async fn tablespace_conflict(
        &self,
        own: &ExternalDirs,
        source: &mut Replication,
        oid: &str,
        location: &Path,
    ) -> Result<Option<String>> {
        if let Some(why) = self.taken(own, location)? {
            return Ok(Some(why));
        }
        for name in names(location)? {
            let probe = location.join(&name).join(PROBE);
            fs::write(&probe, "").map_err(Error::io("write", &probe))?;
            let seen =
                source.has_file(&format!("pg_tblspc/{oid}/{}/{PROBE}", name.display())).await;
            files::remove_file(&probe)?;
            if seen? {
                let why = "the source member uses the same directory; with tablespaces, each member needs a machine of its own";
                return Ok(Some(why.to_owned()));
            }
        }
        // `pg_basebackup` would notice only after the old data is gone.
        let Err(error) = try_writing(location) else { return Ok(None) };
        Ok(Some(format!(
            "this member cannot write there ({error}); create the directory and make the member's system user its owner"
        )))
    }

    /// Why a directory cannot hold this member's tablespace: it is inside the data directory, or it
    /// holds foreign files.
    pub(crate) fn taken(&self, own: &ExternalDirs, location: &Path) -> Result<Option<String>> {
        if location.starts_with(&self.layout.data_dir) {
            let why =
                "it is inside the data directory, which will be replaced; move the tablespace";
            return Ok(Some(why.to_owned()));
        }
        // A mount point has `lost+found`, and a host crash may have left the probe. Each is removed
        // only if it is empty.
        for name in [LOST_AND_FOUND, PROBE] {
            let _ = fs::remove_dir(location.join(name));
        }
        let is_own = own.tablespaces.contains(location);
        let mut found = names(location)?.into_iter();
        let other = found.find(|name| !is_own || !is_of(name, self.installation.major));
        Ok(other.map(|name| {
            let why = self.may_be_needed(location).unwrap_or_else(|| {
                "which is not this member's: another server on this machine may use it; empty the directory if none does".to_owned()
            });
            format!("it contains {}, {why}", name.display())
        }))
    }

    /// The external directories of the current data and of an interrupted clone.
    pub(crate) fn own_external_dirs(&self) -> Result<ExternalDirs> {
        let mut own = self.marked_external_dirs()?;
        own.wal = own.wal.take().or_else(|| self.external_wal_dir());
        match self.linked_tablespaces() {
            Ok(locations) => own.tablespaces.extend(locations),
            Err(_) => {
                let lost = self.abandoned_external_dirs();
                own.tablespaces.extend(lost.tablespaces);
                own.wal = own.wal.take().or(lost.wal);
            }
        }
        Ok(own)
    }

    /// The linked tablespace directories. Fails if the data directory is missing or unreadable.
    pub(crate) fn linked_tablespaces(&self) -> io::Result<BTreeSet<PathBuf>> {
        let links = self.layout.data_dir.join("pg_tblspc");
        let mut locations = BTreeSet::new();
        for entry in fs::read_dir(&links)? {
            let entry = entry?;
            // An in-place tablespace is a directory, not a link.
            if entry.file_type()?.is_symlink() {
                locations.insert(links.join(fs::read_link(entry.path())?));
            }
        }
        Ok(locations)
    }

    /// The target of `pg_wal`, if it is a link out of the data directory.
    pub(crate) fn external_wal_dir(&self) -> Option<PathBuf> {
        let link = self.wal_dir();
        let to = fs::read_link(&link).ok()?;
        let Ok(found) = fs::canonicalize(&link) else {
            let (link, to) = (link.display(), to.display());
            tracing::warn!(%link, %to, "the pg_wal link is broken; a clone will keep its WAL in the data directory");
            return None;
        };
        let location = if to.is_absolute() { to } else { found };
        (!location.starts_with(&self.layout.data_dir)).then_some(location)
    }

    /// Marks the data as being replaced, and records this member's external directories.
    pub(crate) fn record_external_dirs(&self, outside: &ExternalDirs) -> Result<()> {
        let note = serde_json::to_string(outside)
            .map_err(|e| Error::format("the path of a tablespace or of the WAL", e))?;
        files::write_atomically(&self.rewind_marker(), &note)?;
        self.forget_permanent_tablespaces()
    }

    /// The external directories in the marker. The marker of a rewind lists none.
    pub(crate) fn marked_external_dirs(&self) -> Result<ExternalDirs> {
        let marker = self.rewind_marker();
        let note = if_found(fs::read(&marker)).map_err(Error::io("read", &marker))?;
        Ok(note.and_then(|note| serde_json::from_slice(&note).ok()).unwrap_or_default())
    }
}

/// Whether an entry of a tablespace directory belongs to this major version.
pub(crate) fn is_of(name: &OsStr, major: u32) -> bool {
    name.to_string_lossy().starts_with(&format!("PG_{major}_"))
}

/// Whether an entry belongs in a WAL directory, including the temporary files of interrupted
/// copies.
pub(crate) fn is_of_wal(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_hex = |text: &str, digits: usize| {
        text.len() == digits && text.bytes().all(|b| b.is_ascii_hexdigit())
    };
    let (first, rest) = name.split_once('.').unwrap_or((&name, ""));
    match rest {
        "" => is_hex(first, 24) || WITH_WAL.contains(&first),
        "partial" | "sempre" | sempre_fs_util::TEMPORARY_EXTENSION => is_hex(first, 24),
        "history" | "history.tmp" | "history.sempre" | "history.sempre-tmp" => is_hex(first, 8),
        _ if first == "xlogtemp" => true,
        _ => is_hex(first, 24) && rest.strip_suffix(".backup").is_some_and(|at| is_hex(at, 8)),
    }
}

/// Fails if a WAL directory holds other files. It may be the root of a shared disk.
fn refuse_others(wal: &Path) -> Result<()> {
    let mut others = names(wal)?;
    others.retain(|name| !is_of_wal(name));
    // A mount point has `lost+found`, which `pg_basebackup` rejects. It is removed only if it is
    // empty.
    if others == [LOST_AND_FOUND] && fs::remove_dir(wal.join(LOST_AND_FOUND)).is_ok() {
        return Ok(());
    }
    let Some(other) = others.first() else { return Ok(()) };
    Err(Error::DataDir {
        doing: "replace the WAL in",
        data_dir: wal.to_owned(),
        why: format!(
            "it contains {}, which is not PostgreSQL's; remove that, or move the WAL to a subdirectory and link pg_wal to it",
            other.display()
        ),
    })
}

/// Removes the WAL from a directory, and nothing else.
pub(crate) fn remove_wal(dir: &Path) -> Result<()> {
    remove_those(dir, is_of_wal)
}

/// Fails if this user cannot create entries in a directory.
pub(crate) fn try_writing(dir: &Path) -> Result<()> {
    let probe = dir.join(PROBE);
    files::private_dir(&probe)?;
    fs::remove_dir(&probe).map_err(Error::io("remove", &probe))
}

/// Removes the entries of a directory whose names match.
fn remove_those(dir: &Path, is_meant: impl Fn(&OsStr) -> bool) -> Result<()> {
    let found = names(dir)?;
    sempre_fs_util::run_blocking(|| {
        for name in found.iter().filter(|name| is_meant(name)) {
            let path = dir.join(name);
            sempre_fs_util::remove_entry(&path).map_err(Error::io("remove", &path))?;
        }
        match dir.exists() {
            true => files::sync_dir(dir),
            false => Ok(()),
        }
    })
}

/// The entries of a directory; empty if it does not exist.
pub(crate) fn names(dir: &Path) -> Result<Vec<OsString>> {
    let read = || -> io::Result<Vec<OsString>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
    };
    Ok(if_found(read()).map_err(Error::io("read", dir))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_keeps_tablespaces_of_other_versions() {
        let location = tempfile::tempdir().unwrap();
        for name in ["PG_14_202107181", "PG_15_202209061", "PG_1", "others"] {
            fs::create_dir_all(location.path().join(name).join("5")).unwrap();
        }
        let tablespaces =
            BTreeSet::from([location.path().to_owned(), location.path().join("gone")]);
        ExternalDirs { tablespaces, wal: None }.clear(15).unwrap();
        let mut left = names(location.path()).unwrap();
        left.sort();
        assert_eq!(left, ["PG_1", "PG_14_202107181", "others"]);
    }

    #[test]
    fn clear_keeps_other_files_in_the_wal_directory() {
        let disk = tempfile::tempdir().unwrap();
        let wal = [
            "000000010000000000000001",
            "000000010000000000000002.00000028.backup",
            "000000010000000000000003.partial",
            "00000002.history",
            "00000003.history.tmp",
            "xlogtemp.4711",
        ];
        let others = ["000000010000000000000001.gz", "archive", "backup.history", "lost+found"];
        for name in wal.iter().chain(&others) {
            fs::write(disk.path().join(name), "").unwrap();
        }
        fs::create_dir_all(disk.path().join("archive_status/within")).unwrap();
        let outside = ExternalDirs { wal: Some(disk.path().to_owned()), ..ExternalDirs::default() };
        outside.clear(15).unwrap();
        let mut left = names(disk.path()).unwrap();
        left.sort();
        assert_eq!(left, others);
    }
}
