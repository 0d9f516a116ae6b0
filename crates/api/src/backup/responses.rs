//! The responses to backup requests. Each `version` is that of the cluster state with the change.
//!
//! A command also reads the responses of agents of 0.4.0, so a later field is optional.
//! The response to `key` and `rotate_key` is `RepositoryKey` in `sempre-backup-jobs`.

use super::Listing;
use sempre_model::MemberId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response to `detach`, `cancel`, `cancel_restore`, `counted`, `verified` and `prove`, and to
/// `remove` and `prove` of a file set.
#[derive(Debug, Serialize, Deserialize)]
pub struct Changed {
    /// The state version.
    pub version: u64,
}

/// The response to `init`, `attach` and `credentials`, and to `add` of a copy.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepositoryChanged {
    /// The repository or the copy.
    pub repository: String,
    /// The fingerprint of the key of a new repository or copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_fingerprint: Option<String>,
    /// The state version.
    pub version: u64,
    /// The settings of a new store that the operator should change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The response to `run` and `restore_in_place`. The response to `run` of a file set or an image has
/// these fields too.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobStarted {
    /// The repository.
    pub repository: String,
    /// The member that runs the job.
    pub member: MemberId,
    /// The state version, which identifies the job.
    pub version: u64,
    /// The ID of its long operation, for the database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<u64>,
}

/// The response to `add` and `run` of a file set.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileSetChanged {
    /// The file set.
    pub files: String,
    /// Its repository.
    pub repository: String,
    /// For `run`: its member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberId>,
    /// The state version.
    pub version: u64,
    /// For `add`: the warnings about its paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
}

/// The response to every request about an image.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImageChanged {
    /// The image.
    pub image: String,
    /// Its repository.
    pub repository: String,
    /// Its member.
    pub member: MemberId,
    /// The state version.
    pub version: u64,
    /// The warnings about the path of a new image.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The response to `run` and `prune` of a copy.
#[derive(Debug, Serialize, Deserialize)]
pub struct CopyStarted {
    /// The copy.
    pub copy: String,
    /// The state version, which identifies the job. A request that stops the copy starts none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// The contents of the backup repositories.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupList {
    /// One listing per repository.
    pub repositories: Vec<Listing>,
}

/// The response to `forget`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Forgotten {
    /// The backup.
    pub forgotten: String,
    /// The earlier backup that was put under a hold, because the forgotten one had an anomaly.
    pub held: Option<String>,
}

/// The response to `unforget`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Unforgotten {
    /// The backup's full ID.
    pub remembered: String,
}

/// The response to `hold`.
#[derive(Debug, Serialize, Deserialize)]
pub struct HoldChanged {
    /// The backup.
    pub backup: String,
    /// Whether it is now under a hold.
    pub held: bool,
}

/// The response to `accept`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Accepted {
    /// The backup's full ID.
    pub accepted: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    fn read<T: DeserializeOwned>(response: &Value) -> T {
        T::deserialize(response).unwrap()
    }

    fn assert_unchanged<T: DeserializeOwned + Serialize>(response: Value) {
        assert_eq!(json!(read::<T>(&response)), response);
    }

    #[test]
    fn optional_keys_are_written_as_in_earlier_releases() {
        assert_unchanged::<RepositoryChanged>(json!({"repository": "r", "version": 1}));
        assert_unchanged::<CopyStarted>(json!({"copy": "c"}));
        assert_unchanged::<Forgotten>(json!({"forgotten": "b", "held": null}));
        assert_unchanged::<FileSetChanged>(
            json!({"files": "f", "repository": "r", "version": 1, "warnings": []}),
        );
        assert_unchanged::<FileSetChanged>(
            json!({"files": "f", "repository": "r", "member": "m1", "version": 1}),
        );
    }

    #[test]
    fn responses_of_earlier_releases_are_read() {
        assert_eq!(read::<Forgotten>(&json!({"forgotten": "b"})).held, None);
        let added = json!({"files": "f", "repository": "r", "version": 1});
        assert_eq!(read::<FileSetChanged>(&added).warnings, None);
        let started = json!({"image": "i", "repository": "r", "member": "m1", "version": 7});
        assert!(read::<ImageChanged>(&started).warnings.is_empty());
        assert_eq!(read::<JobStarted>(&started).version, 7);
    }
}
