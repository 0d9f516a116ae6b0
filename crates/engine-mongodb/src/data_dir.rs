//! The data directory: the marker that ties it to a cluster, and the files of rollbacks.

use anyhow::{Context, Result};
use sempre_api::codes;
use sempre_decide::member::DataDir;
use sempre_fs_util::{create_private_dir, if_found};
use sempre_member::{
    MemberDir, clock,
    member_dir::{read_json, write_json},
};
use sempre_model::Engine;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub const MARKER_FILE: &str = "sempre.json";
/// The file that exists while a restore replays the oplog.
pub const INCOMPLETE_FILE: &str = "sempre-restore.incomplete";

/// The content of the marker file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The cluster that owns the data.
    pub cluster_id: String,
    /// The name of the replica set.
    pub set_name: String,
    /// The set was adopted, and may still have servers that sempre does not run.
    #[serde(default)]
    pub is_adopting: bool,
    /// The in-place restore from which the data descend, or 0.
    #[serde(default)]
    pub restore: u64,
}

impl Marker {
    pub fn new(cluster_id: String, set_name: &str, restore: u64) -> Self {
        Self { cluster_id, set_name: set_name.into(), is_adopting: false, restore }
    }

    pub fn read(data: &Path) -> Result<Option<Self>> {
        Ok(read_json(&data.join(MARKER_FILE))?)
    }

    /// Writes the marker, and creates the directory if it is missing.
    pub fn write(&self, data: &Path) -> Result<()> {
        create_private_dir(data).with_context(|| format!("cannot create {}", data.display()))?;
        Ok(write_json(&data.join(MARKER_FILE), self)?)
    }
}

/// Whether the directory holds a MongoDB database.
pub fn has_database(data: &Path) -> bool {
    data.join(Engine::Mongodb.capabilities().data_file).exists()
        && !sempre_fs_util::is_vacant(data).unwrap_or(false)
}

/// The error for data that the member must not use.
pub fn foreign(data: &Path, why: &str) -> codes::Failure {
    codes::FOREIGN_DATA.failure(format!("{} {why}; nothing was changed", data.display()))
}

/// Classifies the directory. A database without a marker is examined before its first start.
pub fn inspect(data: &Path, cluster_id: &str) -> DataDir {
    let marker = match sempre_fs_util::is_vacant(data) {
        Ok(true) => return DataDir::Missing,
        Ok(false) => Marker::read(data),
        Err(error) => Err(error.into()),
    };
    match marker {
        Err(error) => DataDir::Unusable(
            codes::WRONG_OWNER.failure(format!("cannot read {}: {error:#}", data.display())),
        ),
        Ok(Some(marker)) if marker.cluster_id != cluster_id => DataDir::Unusable(foreign(
            data,
            &format!("belongs to another cluster, with the replica set {}", marker.set_name),
        )),
        Ok(None) if data.join(INCOMPLETE_FILE).exists() => {
            DataDir::Unusable(foreign(data, "holds a restore that did not finish"))
        }
        Ok(_) if has_database(data) => DataDir::Present { was_primary: false },
        Ok(Some(_)) => DataDir::Missing,
        Ok(None) => DataDir::Unusable(foreign(data, "is not empty, and holds no MongoDB database")),
    }
}

/// Moves the documents that MongoDB has rolled back to `salvage/`. Returns the text of the event,
/// if there were any. No rollback may be in progress.
pub fn salvage(dir: &MemberDir) -> Result<Option<String>> {
    let source = dir.data().join("rollback");
    let target = dir.salvage().join(format!("rollback-{}", clock::now_unix_ms()));
    let mut files = files_below(&source)?;
    // With `directoryPerDB`, the directory also holds the files of a database named `rollback`.
    files.retain(|file| file.extension().is_none_or(|extension| extension != "wt"));
    for file in &files {
        let to = target.join(file.strip_prefix(&source)?);
        let parent = to.parent().unwrap_or(&target);
        fs::create_dir_all(parent)?;
        // The data directory may be on another file system.
        fs::copy(file, &to).with_context(|| format!("cannot copy {}", file.display()))?;
        for path in [&to, parent, &target, &dir.salvage()] {
            sempre_fs_util::sync(path)?;
        }
        fs::remove_file(file)?;
    }
    Ok((!files.is_empty()).then(|| {
        format!(
            "writes that no majority had were rolled back; the affected documents are in {} (read them with bsondump)",
            target.display()
        )
    }))
}

fn files_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = if_found(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => files.extend(files_below(&entry.path())?),
            false => files.push(entry.path()),
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_directory_or_a_database_of_this_cluster_is_usable() {
        let dir = tempfile::tempdir().unwrap();
        let is_foreign = |id| matches!(inspect(dir.path(), id), DataDir::Unusable(_));
        assert_eq!(inspect(dir.path(), "a"), DataDir::Missing);
        fs::write(dir.path().join("PG_VERSION"), "15").unwrap();
        assert!(is_foreign("a"));
        let marker = Marker::new("a".into(), "s", 0);
        marker.write(dir.path()).unwrap();
        assert_eq!(inspect(dir.path(), "a"), DataDir::Missing);
        fs::write(dir.path().join("WiredTiger"), "").unwrap();
        assert_eq!(inspect(dir.path(), "a"), DataDir::Present { was_primary: false });
        assert!(is_foreign("b"));
    }

    #[test]
    fn interrupted_restore_of_release_0_2_0_is_refused() {
        let data = sempre_test_support::released::fixture("f1aa77d5", "state/mongodb-restore");
        let why = foreign(&data, "holds a restore that did not finish");
        assert_eq!(inspect(&data, "a"), DataDir::Unusable(why));
    }

    #[test]
    fn marker_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Marker>("f1aa77d5", "mongodb-marker");
    }
}
