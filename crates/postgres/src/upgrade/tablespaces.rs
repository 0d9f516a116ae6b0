//! The tablespaces in an upgrade. Each major version has its own directory in a tablespace.

use super::Upgrade;
use crate::{
    Error, Result, files,
    server::external_dirs::{ExternalDirs, is_of, names},
};
use std::fs;

/// The file in the work directory that names both versions, once the new one may have directories.
const VERSIONS: &str = "versions";

impl Upgrade {
    /// Refuses a tablespace that would be lost with the old data directory, or that another server
    /// of the new version uses.
    pub(super) fn check_tablespaces(&self) -> Result<()> {
        let resolve = |path| fs::canonicalize(&path).map_err(Error::io("resolve", &path));
        let (data_dir, links) =
            (resolve(self.data_dir().to_owned())?, self.data_dir().join("pg_tblspc"));
        for oid in names(&links)? {
            let location = resolve(links.join(oid))?;
            let why = match names(&location)?.iter().find(|name| is_of(name, self.new.major)) {
                _ if location.starts_with(&data_dir) => {
                    "is inside the data directory; move it".into()
                }
                Some(name) => format!("has {}; remove that if no server uses it", name.display()),
                None => continue,
            };
            return Err(self.refuse(format!("the tablespace at {} {why}", location.display())));
        }
        Ok(())
    }

    /// Records that the new version's directories in the tablespaces belong to this upgrade.
    pub(super) fn claim_tablespaces(&self) -> Result<()> {
        self.check_tablespaces()?;
        let versions = format!("{} {}", self.old.installation.major, self.new.major);
        files::write_atomically(&self.work.join(VERSIONS), &versions).map(drop)
    }

    /// Removes the directories of the version that the data directory does not have.
    pub(super) fn discard_tablespaces(&self) -> Result<()> {
        let read = |file| -> Vec<u32> {
            let text = fs::read_to_string(file).unwrap_or_default();
            text.split_whitespace().filter_map(|word| word.parse().ok()).collect()
        };
        let (both, kept) =
            (read(self.work.join(VERSIONS)), read(self.data_dir().join("PG_VERSION")));
        let unused = match both[..] {
            [old, new] if kept == [old] => new,
            [old, new] if kept == [new] => old,
            _ => return Ok(()),
        };
        let tablespaces = self.old.linked_tablespaces();
        let tablespaces =
            tablespaces.map_err(Error::io("read the tablespaces of", self.data_dir()))?;
        ExternalDirs { tablespaces, wal: None }.clear(unused)
    }
}
