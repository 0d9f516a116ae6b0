//! Requests and responses for backups of disk images.

use sempre_model::{
    MemberId,
    backup::{BackupEnded, BackupProgress, DiskImage, DrillReport, PendingImageBackup},
    repository_maintenance::BackupAlarm,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An operation on a disk image, selected by the field `images`. The request's `do` is `images`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "images", rename_all = "snake_case", deny_unknown_fields)]
pub enum ImagesRequest {
    /// Adds an image to the backup schedule.
    Add {
        /// The image's name.
        name: String,
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The member that reads the image.
        member: MemberId,
        /// A block device or raw file on that member, or the URL of an NBD export.
        path: String,
        /// The dirty bitmap of the NBD export.
        bitmap: Option<String>,
        /// The interval between scheduled backups. 0 disables them. The default is the policy's
        /// `backup_interval_ms`.
        interval_ms: Option<u64>,
    },
    /// Stops backing up an image, and keeps its backups.
    Remove {
        /// The image's name.
        name: String,
    },
    /// Backs up an image now.
    Run {
        /// The image's name.
        name: String,
        /// Read and store all blocks again.
        #[serde(default)]
        full: bool,
    },
    /// Records the result of a restore drill.
    Prove {
        /// The image's name.
        name: String,
        /// The measurements under the key `Ok`, or the error message under the key `Err`.
        #[schema(value_type = Object)]
        outcome: Result<DrillReport, String>,
    },
}

/// The status of a disk image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageStatus {
    /// The image's name.
    pub name: String,
    /// The image's definition.
    #[serde(flatten)]
    pub image: DiskImage,
    /// The backup in progress.
    pub order: Option<PendingImageBackup>,
    /// The progress of that backup.
    pub progress: Option<BackupProgress>,
    /// The result of the last backup.
    pub ended: Option<BackupEnded>,
    /// Remarks about how the last backup read the image.
    pub notes: Vec<String>,
    /// The time of the newest successful backup.
    pub newest_unix_ms: Option<u64>,
    /// The last restore drill: measurements under the key `Ok`, or an error under the key `Err`.
    #[schema(value_type = Option<Object>)]
    pub proved: Option<Result<DrillReport, String>>,
    /// The backup anomalies that no operator has accepted.
    pub alarms: Vec<BackupAlarm>,
}

/// A backup of a disk image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedImageBackup {
    /// The backup's ID.
    pub id: String,
    /// The image's name.
    pub image: String,
    /// The backup whose blocks it reuses.
    pub parent: Option<String>,
    /// The member that read the image.
    pub member: MemberId,
    /// The device, file or NBD export that was read.
    pub path: String,
    /// The time whose content the backup has.
    pub at_unix_ms: u64,
    /// The size of the image.
    pub bytes: u64,
    /// The size of the blocks that are not zero.
    pub data_bytes: u64,
    /// The amount of data that was read.
    pub read_bytes: u64,
    /// The size of the data that the parent does not have.
    pub new_bytes: u64,
    /// The stored size of the new data.
    pub stored_bytes: u64,
    /// The duration.
    pub took_ms: u64,
    /// Whether a hold exempts the backup from retention.
    pub held: bool,
    /// The anomalies that were detected.
    pub alarms: Vec<String>,
    /// Whether an operator has accepted the anomalies.
    pub accepted: bool,
    /// The earliest time at which Object Lock stops protecting an object that the backup needs.
    pub protected_until_unix_ms: Option<u64>,
}
