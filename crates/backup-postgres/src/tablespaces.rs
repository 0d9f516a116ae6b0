//! Chooses the directories of a restored copy's tablespaces, including those that the WAL creates.
//!
//! PostgreSQL replays `CREATE TABLESPACE` in the directory that the record names, even if another
//! server uses it. So the location is cleared in the copy of the segment that the server gets, and
//! the tablespace's link is created beforehand.

use crate::{Error, Result, extend::timeline_of, segment};
use sempre_backup::{Backup, Repository, SegmentName, TABLESPACES_DIR};
use sempre_fs_util::{create_private_dir, locked};
use sempre_postgres::{History, TablespaceCreation, WalPages, user_of};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Mutex,
};

/// The directories of a copy's tablespaces.
pub(crate) struct Tablespaces {
    pub target: PathBuf,
    /// The directories that the user named, by OID.
    pub named: BTreeMap<String, PathBuf>,
    /// Whether the others go to their original directories instead of into the target.
    pub original: bool,
    pub history: History,
    /// Those that the WAL has created so far.
    pub created: Mutex<BTreeMap<String, PathBuf>>,
}

impl Tablespaces {
    fn link(&self, oid: &str) -> PathBuf {
        self.target.join("pg_tblspc").join(oid)
    }

    fn inside(&self, oid: &str) -> PathBuf {
        self.target.join(TABLESPACES_DIR).join(oid)
    }

    /// The directories of a backup's tablespaces. One that is omitted stays where the target has
    /// it, or else goes to its original directory, which must be empty.
    pub(crate) fn of_backup(&self, backup: &Backup) -> Result<BTreeMap<String, PathBuf>> {
        let mut places = self.named.clone();
        for (oid, _) in &backup.tablespaces {
            if !self.original && !self.link(oid).is_symlink() {
                places.entry(oid.clone()).or_insert_with(|| self.inside(oid));
            }
            let place = places.get(oid).cloned().unwrap_or_else(|| self.link(oid));
            if let Some(server) = user_of(&place).filter(|server| *server != self.target) {
                let why = format!("the server in {} uses", server.display());
                return Err(unusable(oid, &why, &place));
            }
        }
        Ok(places)
    }

    /// Redirects the tablespaces that a segment creates.
    pub(crate) async fn redirect(
        &self,
        repository: &Repository,
        name: SegmentName,
        content: Vec<u8>,
    ) -> Result<Vec<u8>> {
        let segment_bytes = content.len() as u64;
        let neighbour = |number| {
            let timeline = timeline_of(&self.history, number, segment_bytes);
            segment::fetch(repository, SegmentName { timeline, number }, segment_bytes)
        };
        let mut pages = WalPages::of_segment(name.start(segment_bytes), content);
        if pages.may_continue_tablespace()
            && let Some(previous) = neighbour(name.number - 1).await?
        {
            pages.prepend(&previous.content);
        }
        let records = pages.records();
        if records.last().is_some_and(|last| pages.may_begin_tablespace(last))
            && let Some(next) = neighbour(name.number + 1).await?
        {
            pages.append(&next.content);
        }
        for record in &records {
            if let Some(creation) = pages.tablespace_creation(record)
                && self.prepare(&creation)? != creation.location
            {
                pages.clear_location(&creation);
            }
        }
        Ok(pages.into_segment())
    }

    /// Creates the directory and the link of a new tablespace, unless they exist. Returns the directory.
    fn prepare(&self, creation: &TablespaceCreation) -> Result<PathBuf> {
        let oid = creation.oid.to_string();
        let mut created = locked(&self.created);
        let link = self.link(&oid);
        if let Some(place) = created.get(&oid).cloned().or_else(|| fs::read_link(&link).ok()) {
            return Ok(place);
        }
        if link.exists() {
            return Ok(link);
        }
        let original = Some(&creation.location).filter(|was| self.original && was.is_absolute());
        let place = self.named.get(&oid).or(original).cloned().unwrap_or_else(|| {
            // An earlier restore into the same target may have left it.
            let _ = fs::remove_dir_all(self.inside(&oid));
            self.inside(&oid)
        });
        create_private_dir(&place).map_err(Error::io("create the tablespace directory", &place))?;
        if fs::read_dir(&place).map_err(Error::io("list", &place))?.next().is_some() {
            return Err(unusable(&oid, "files already exist in", &place));
        }
        symlink(&place, &link).map_err(Error::io("link", &link))?;
        created.insert(oid, place.clone());
        Ok(place)
    }

    /// Removes what was prepared for tablespaces that were created after the recovery target, or
    /// dropped again.
    pub(crate) fn remove_unused(&self) {
        for (oid, place) in &*locked(&self.created) {
            if fs::read_dir(place).is_ok_and(|mut entries| entries.next().is_none()) {
                let _ = fs::remove_file(self.link(oid));
                let _ = fs::remove_dir(self.inside(oid));
            }
        }
        let _ = fs::remove_dir(self.target.join(TABLESPACES_DIR));
    }
}

fn unusable(oid: &str, why: &str, place: &Path) -> Error {
    Error::Unreachable(format!(
        "{why} {}: name another directory for tablespace {oid} (--tablespace {oid}=DIR)",
        place.display()
    ))
}
