//! The member directory, which holds all local state of a member.
//!
//! | path | content |
//! |---|---|
//! | `member.json` | the member's identity: name, Raft node ID, cluster ID, feature level |
//! | `tls/` | the member's key and certificate, and the cluster's CA certificate |
//! | `record/` | the Raft log and the cluster state |
//! | `data/` | the data directory, unless the config file names another one |
//! | `run/` | the private sockets of the database and the guard |
//! | `members.json` | the addresses of all members, used when the cluster state is damaged |
//! | `refused.json` | why the cluster refused this machine, if it did |
//! | `left` | exists once `sempre leave` has begun to stop the member |
//! | `repository-NAME.json` | the location and the key of a repository, after `sempre leave` |
//! | `incarnations.json` | the incarnations whose passwords a MariaDB or MySQL server has |
//! | `rest.token` | the token that authorizes local commands at the REST API |
//! | `rest.token.next` | the new token, in the first phase of a rotation |
//! | `applied.json` | the settings last applied to the database |
//! | `watermark.json` | how far the primary's log had come |
//! | `logical-slots.json` | which copies of the primary's logical slots are usable |
//! | `log/` | the database's log, and the previous one (`.1`) |
//! | `served/` | the clock state of each directory that is served as a repository |
//! | `salvage/` | diverged WAL that was saved before a rewind, and documents that MongoDB rolled back |
//! | `salvage-ages.json` | the hours for which the agent has seen each entry of `salvage/` |

mod format;

use crate::Config;
use sempre_model::{
    ClusterState, Engine, FeatureLevel, Member, MemberId, NodeId,
    applied::Applied,
    rotation::{RotationPhase, Secret},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// The version of `applied.json`.
const FORMAT: u16 = 1;

/// The paths and files of a member directory.
#[derive(Clone, Debug)]
pub struct MemberDir {
    root: PathBuf,
    data: PathBuf,
}

/// The identity of a member, stored in `member.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIdentity {
    /// The feature level that a binary must support to open this directory.
    #[serde(with = "format")]
    pub format: FeatureLevel,
    /// The member's name.
    pub name: MemberId,
    /// The member's Raft node ID.
    pub node: NodeId,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// This member created the cluster, so it creates or adopts the first data directory.
    #[serde(default)]
    pub first: bool,
    /// The cluster's database engine.
    #[serde(default)]
    pub engine: Engine,
}

/// An error in accessing a file of the member directory.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// A system call failed.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The directory requires a newer release.
    #[error(
        "{path} requires feature level {level}, but this sempre supports level {}; nothing was \
         changed. Reinstall the newer release of sempre",
        FeatureLevel::SUPPORTED
    )]
    Newer {
        /// The file that states the feature level.
        path: PathBuf,
        /// The required feature level.
        level: FeatureLevel,
    },
    /// The content of a file is invalid.
    #[error("{path} is damaged: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The JSON error.
        why: String,
    },
}

impl MemberDir {
    /// The member directory that `config` names.
    pub fn new(config: &Config) -> Self {
        let root = config.dir.clone();
        let configured = config.data_dir();
        // Remove the trailing slash that MySQL prints. With it, a sibling path that is formed by
        // appending a suffix would be inside the data directory.
        let data = configured.map_or_else(|| root.join("data"), |dir| dir.components().collect());
        Self { root, data }
    }

    /// Creates the directory and its subdirectories, accessible to their owner only.
    pub fn create(&self) -> Result<(), DirError> {
        for dir in
            [self.root.clone(), self.tls(), self.record(), self.run(), self.log(), self.salvage()]
        {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|source| {
                DirError::Io { operation: "create", path: dir.clone(), source }
            })?;
        }
        Ok(())
    }

    /// The member directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }
    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }
    /// The directory of the clock state of served repositories.
    pub fn served(&self) -> PathBuf {
        self.root.join("served")
    }
    /// The directory of keys and certificates.
    pub fn tls(&self) -> PathBuf {
        self.root.join("tls")
    }
    /// The directory of the Raft log and the cluster state.
    pub fn record(&self) -> PathBuf {
        self.root.join("record")
    }
    /// The directory of private sockets.
    pub fn run(&self) -> PathBuf {
        self.root.join("run")
    }
    /// The directory of the second guard, which runs an NDB data node or management node.
    pub fn node_guard(&self) -> PathBuf {
        self.run().join("ndb")
    }

    /// The links to the programs with which the agent runs NDB Cluster.
    pub fn ndb_programs(&self) -> PathBuf {
        self.root.join("mysql/bin")
    }

    /// The directory of the database's logs.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }
    /// The directory of diverged WAL.
    pub fn salvage(&self) -> PathBuf {
        self.root.join("salvage")
    }

    /// A link to the directory of the binaries that the last major upgrade installed.
    pub fn upgraded_binaries(&self) -> PathBuf {
        self.root.join("upgraded-binaries")
    }

    /// Reads the member's identity. Returns `None` before `sempre init` or `sempre join`.
    pub fn identity(&self) -> Result<Option<MemberIdentity>, DirError> {
        #[derive(Deserialize)]
        struct Header {
            #[serde(with = "format")]
            format: FeatureLevel,
        }
        let path = self.root.join("member.json");
        match read_json(&path)? {
            Some(Header { format }) if format > FeatureLevel::SUPPORTED => {
                Err(DirError::Newer { path, level: format })
            }
            _ => read_json(&path),
        }
    }

    /// Writes the member's identity.
    pub fn set_identity(&self, identity: &MemberIdentity) -> Result<(), DirError> {
        write_json(&self.root.join("member.json"), identity)
    }

    /// Whether `sempre leave` has taken the database from this member.
    pub fn has_left(&self) -> bool {
        self.root.join("left").exists()
    }

    /// Writes or removes the marker of `sempre leave`.
    pub fn set_left(&self, has_left: bool) -> Result<(), DirError> {
        let path = self.root.join("left");
        if has_left {
            return write_file(&path, b"`sempre leave` has stopped this member.\n");
        }
        fs::remove_file(&path).map_err(|source| DirError::Io { operation: "remove", path, source })
    }

    /// The last known members, which the agent contacts when its cluster state is damaged.
    pub fn members(&self) -> Vec<Member> {
        read_json(&self.root.join("members.json")).ok().flatten().unwrap_or_default()
    }

    /// Writes the list of members.
    pub fn set_members(&self, members: &[Member]) -> Result<(), DirError> {
        write_json(&self.root.join("members.json"), &members)
    }

    /// Writes the token files that differ from the cluster state.
    pub fn set_tokens_of(&self, record: &ClusterState) -> Result<(), DirError> {
        for (path, token) in self.outdated_tokens(record) {
            match token {
                Some(token) => write_file(&path, token.as_bytes())?,
                None => fs::remove_file(&path).map_err(|source| DirError::Io {
                    operation: "remove",
                    path,
                    source,
                })?,
            }
        }
        Ok(())
    }

    /// Whether the token files match the cluster state.
    pub fn has_tokens_of(&self, record: &ClusterState) -> bool {
        self.outdated_tokens(record).is_empty()
    }

    fn outdated_tokens<'a>(&self, record: &'a ClusterState) -> Vec<(PathBuf, Option<&'a str>)> {
        let Some(cluster) = &record.cluster else { return Vec::new() };
        let is_next = record.rotations.phase_of(Secret::Token) == Some(RotationPhase::Trust);
        let next = record.rotations.alternates().filter(|_| is_next);
        let next = next.and_then(|next| next.token.as_deref());
        [("rest.token", Some(cluster.secrets.rest.as_str())), ("rest.token.next", next)]
            .into_iter()
            .map(|(name, token)| (self.root.join(name), token))
            .filter(|(path, token)| fs::read_to_string(path).ok().as_deref() != *token)
            .collect()
    }

    /// Reads the settings last applied. A damaged file is treated as missing, so all settings are
    /// applied again.
    pub fn applied(&self) -> Applied {
        match read_json(&self.root.join("applied.json")) {
            Ok(applied) => applied.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "could not read the applied settings; applying all settings again");
                Applied::default()
            }
        }
    }

    /// Whether sempre has configured the database at least once.
    pub fn was_configured(&self) -> bool {
        self.root.join("applied.json").exists()
    }

    /// Writes the applied settings.
    pub fn set_applied(&self, applied: &Applied) -> Result<(), DirError> {
        write_json(&self.root.join("applied.json"), &Applied { format: FORMAT, ..applied.clone() })
    }
}

/// Reads a JSON file. `None` if the file does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, DirError> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| DirError::Damaged { path: path.to_owned(), why: e.to_string() }),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DirError::Io { operation: "read", path: path.to_owned(), source }),
    }
}

/// Replaces a JSON file atomically and durably.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), DirError> {
    let bytes = serde_json::to_vec_pretty(value)
        .map_err(|e| DirError::Damaged { path: path.to_owned(), why: e.to_string() })?;
    write_file(path, &bytes)
}

/// Replaces a file atomically and durably. A disk that hangs blocks only the calling task.
pub fn write_file(path: &Path, bytes: &[u8]) -> Result<(), DirError> {
    sempre_fs_util::write_durably(path, bytes, 0o600).map_err(|source| DirError::Io {
        operation: "write",
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_slash_of_data_dir_is_removed() {
        let text = "name = 'db1'\ndir = '/x/sempre'\naddresses = ['10.0.0.1']\n\
                    [mariadb]\ndata_dir = '/x/mysql/'";
        let data = MemberDir::new(&Config::parse(text).unwrap()).data();
        assert_eq!(data.as_os_str(), "/x/mysql");
    }

    #[test]
    fn json_file_round_trips_and_damage_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("member.json");
        let identity = MemberIdentity {
            format: FeatureLevel::FIRST,
            name: MemberId::new("m1").unwrap(),
            node: 1,
            cluster_id: "x".into(),
            first: true,
            engine: Engine::default(),
        };
        assert_eq!(read_json::<MemberIdentity>(&path).unwrap(), None);
        write_json(&path, &identity).unwrap();
        assert_eq!(read_json(&path).unwrap(), Some(identity));
        fs::write(&path, b"{\"name\"").unwrap();
        let error = read_json::<MemberIdentity>(&path).unwrap_err().to_string();
        assert!(error.contains("member.json is damaged"), "{error}");
    }
}
