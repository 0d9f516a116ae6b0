//! The configuration that a repository stores alongside the backups.

use sempre_backup::{Repository, unless_damaged};
use sempre_backup_jobs::{ClusterSettings, Result, unix_ms};
use sempre_model::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The configuration of a cluster and of its primary's server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    /// The settings that `sempre config` manages.
    pub cluster: ClusterSettings,
    /// The server's own configuration files, by a name that the engine chooses.
    pub files: BTreeMap<String, String>,
}

impl Configuration {
    /// Stores it, unless it is unchanged. `lsn` is the server's position.
    pub async fn save(&self, repository: &Repository, lsn: Lsn) -> Result<()> {
        Ok(repository.put_configuration(self, unix_ms(), lsn).await?)
    }

    /// The version that applied at a time, or else the first one after it. `None` if that version is
    /// damaged, which must not prevent a restore.
    pub(crate) async fn at(repository: &Repository, unix_ms: u64) -> Result<Option<Self>> {
        let versions = repository.configuration_versions().await?;
        match versions.iter().rfind(|version| version.unix_ms <= unix_ms).or(versions.first()) {
            Some(version) => Ok(unless_damaged(repository.configuration(*version).await)?),
            None => Ok(None),
        }
    }
}
