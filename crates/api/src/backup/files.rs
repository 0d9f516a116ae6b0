//! Requests and responses for file backups.

use sempre_model::{
    MemberId,
    backup::{BackupEnded, BackupProgress, DrillReport, FileSet, PendingFileBackup},
    repository_maintenance::BackupAlarm,
};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use utoipa::ToSchema;

/// A file backup operation, selected by the field `files`. The request's `do` is `files`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "files", rename_all = "snake_case", deny_unknown_fields)]
pub enum FilesRequest {
    /// Adds a file set to the backup schedule.
    Add {
        /// The file set's name.
        name: String,
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The member that has the files.
        member: MemberId,
        /// The directories and files to back up.
        #[schema(value_type = Vec<String>)]
        paths: Vec<PathBuf>,
        /// Exclusion patterns, in the format of `.gitignore`.
        #[serde(default)]
        excludes: Vec<String>,
    },
    /// Stops backing up a file set, and keeps its snapshots.
    Remove {
        /// The file set's name.
        name: String,
    },
    /// Backs up a file set now.
    Run {
        /// The file set's name.
        name: String,
        /// Read and store all files again.
        #[serde(default)]
        full: bool,
    },
    /// Records the result of a restore drill.
    Prove {
        /// The file set's name.
        name: String,
        /// The measurements under the key `Ok`, or the error message under the key `Err`.
        #[schema(value_type = Object)]
        outcome: Result<DrillReport, String>,
    },
}

/// The status of a file set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FilesStatus {
    /// The file set's name.
    pub name: String,
    /// The file set's definition.
    #[serde(flatten)]
    pub set: FileSet,
    /// The backup in progress.
    pub order: Option<PendingFileBackup>,
    /// The progress of that backup.
    pub progress: Option<BackupProgress>,
    /// The result of the last backup.
    pub ended: Option<BackupEnded>,
    /// The time of the newest successful backup.
    pub newest_unix_ms: Option<u64>,
    /// The last restore drill: measurements under the key `Ok`, or an error under the key `Err`.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    pub proved: Option<Result<DrillReport, String>>,
    /// The backup anomalies that no operator has accepted.
    #[serde(default)]
    pub alarms: Vec<BackupAlarm>,
}

/// A snapshot of a file set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedSnapshot {
    /// The snapshot's `restic` ID.
    pub id: String,
    /// The file set. It is null if the snapshot was made with `restic` itself.
    pub files: Option<String>,
    /// The member that has the files.
    pub member: String,
    /// The start time.
    pub at_unix_ms: u64,
    /// The directories and files in the snapshot.
    pub paths: Vec<String>,
    /// The number of files and links.
    pub entries: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The stored size of the new data.
    pub stored_bytes: u64,
    /// The duration.
    pub took_ms: u64,
    /// Whether a hold exempts the snapshot from retention.
    #[serde(default)]
    pub held: bool,
    /// The anomalies that were detected.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// Whether an operator has accepted the anomalies.
    #[serde(default)]
    pub accepted: bool,
    /// What the snapshot does not have exactly, such as files that changed while they were read.
    #[serde(default)]
    pub notes: Vec<String>,
}
