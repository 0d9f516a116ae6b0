//! Turns a directory that was restored from a backup into the data directory of a member.
//!
//! Like a clone, it is built in a staging directory. The old data stay until it is complete.

use crate::{
    Error, History, Instance, MarkerFile, Options, Result, Session, member_of, quoted,
    repair::copy::COPY,
    server::disk::{MARKER_FILE, write_durably, write_json},
};
use sempre_fs_util::if_found;
use std::{fs, path::Path};

/// Marks data that have no position in a Galera group. The storage engine still has the position of
/// the backup, but later transactions were applied outside the group.
const OUTSIDE_GROUP: &str = "sempre.restored";

/// A staging directory for a restore.
pub struct Staged(Instance);

/// Marks restored data as those of the first member of a cluster with this identifier.
pub fn mark_restored(data_dir: &Path, system_identifier: u64, is_galera: bool) -> Result<()> {
    if is_galera {
        write_durably(&data_dir.join(OUTSIDE_GROUP), b"")?;
    }
    let marks = MarkerFile { format: 1, system_identifier, primary: true, end: None, own: None };
    write_json(&data_dir.join(MARKER_FILE), &marks)
}

impl Instance {
    /// Creates an empty staging directory. The old data are removed first if there is no space for
    /// both. The option file must have been written before, because that removes the directory.
    pub fn begin_restore(&self) -> Result<Staged> {
        self.remove_staging()?;
        self.free_space_for_clone()?;
        Ok(Staged(self.staging(COPY)?))
    }

    pub(crate) fn is_outside_group(&self) -> bool {
        self.layout.data_dir.join(OUTSIDE_GROUP).exists()
    }

    /// Records that the server has a position in a group again.
    pub fn mark_in_group(&self) -> Result<()> {
        let dir = &self.layout.data_dir;
        let path = dir.join(OUTSIDE_GROUP);
        let removed = fs::remove_file(&path).and_then(|()| sempre_fs_util::sync(dir));
        if_found(removed).map(drop).map_err(Error::io("remove", &path))
    }
}

impl Staged {
    /// The directory to restore into.
    pub fn dir(&self) -> &Path {
        &self.0.layout.data_dir
    }

    /// Gives the restored data the agent's current password, and returns their history.
    pub async fn adopt(&self, password: &str) -> Result<History> {
        let old = self.0.open_unmanaged(&Options::default()).await?;
        let history = old.history.clone();
        old.take(&self.0, password).await?;
        Ok(history)
    }

    /// Makes the next Galera group of this server begin a new history, and any other clone it.
    pub fn mark_outside_group(&self) -> Result<()> {
        write_durably(&self.dir().join(OUTSIDE_GROUP), b"")
    }

    /// Replaces the data of `instance`.
    pub fn install(self, instance: &Instance, system_identifier: u64) -> Result<()> {
        self.0.install_clone(&instance.layout.data_dir, system_identifier)?;
        instance.remove_staging()
    }
}

impl Session {
    /// Drops the members' replication accounts. Those of a backup may have older passwords, or
    /// those of another cluster. The agent creates missing accounts.
    pub(crate) async fn drop_member_accounts(&mut self) -> Result<()> {
        let known = self.accounts().await?.into_keys().filter(|name| member_of(name).is_some());
        let drop = |name: String| format!("DROP USER IF EXISTS {}@'%'", quoted(&name));
        self.run(known.map(drop).collect::<Vec<_>>()).await
    }
}
