//! Requests and responses of `/v1/backups`, and the status of repositories.

pub mod copies;
mod files;
mod images;
pub mod responses;
mod source;

pub use files::{FilesRequest, FilesStatus, ListedSnapshot};
pub use images::{ImageStatus, ImagesRequest, ListedImageBackup};
pub use source::SourceStatus;

use sempre_model::{
    Engine, Lsn, MemberId, Timeline,
    backup::{
        ArchiveView, BackupEnded, BackupKey, BackupProgress, DrillReport, PendingBackup,
        RecoveryTarget, SourceId, StoreAt,
    },
    engine::Positions,
    repository_maintenance::BackupAlarm,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The time of a repository's newest backup after the database has returned to earlier data. That
/// backup may belong to the discarded history.
pub const BEFORE_RESTORE: u64 = 0;

/// A backup operation, selected by the field `do`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum BackupRequest {
    /// Creates a repository.
    Init {
        /// The repository's name.
        name: String,
        /// The storage location.
        store: StoreAt,
        /// The members that can access it. Empty means all.
        #[serde(default)]
        members: Vec<MemberId>,
    },
    /// Attaches an existing repository of this database.
    Attach {
        /// The repository's name.
        name: String,
        /// The storage location.
        store: StoreAt,
        /// The repository's encryption key.
        key: BackupKey,
        /// The members that can access it. Empty means all.
        #[serde(default)]
        members: Vec<MemberId>,
        /// Fence out the cluster that currently owns it.
        #[serde(default)]
        take_over: bool,
    },
    /// An operation on a copy of a repository.
    Copy(copies::CopyRequest),
    /// Replaces the credentials of a repository.
    Credentials {
        /// The repository's name.
        name: String,
        /// The same bucket, with the new credentials.
        store: StoreAt,
    },
    /// Stops using a repository, without deleting its contents.
    Detach {
        /// The repository's name.
        name: String,
    },
    /// Ends the backup or the scheduled drill that is running.
    Cancel {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// End the job of this file set instead of the database's.
        files: Option<String>,
        /// End the job of this disk image instead of the database's.
        images: Option<String>,
        /// End the scheduled drill instead of the backup.
        #[serde(default)]
        drill: bool,
    },
    /// Makes a base backup.
    Run {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The member to back up. The default is a standby, if there is one.
        member: Option<MemberId>,
        /// Make a full backup, without a parent.
        #[serde(default)]
        full: bool,
    },
    /// Lists the backups.
    List {
        /// The repository. The default is all repositories.
        repository: Option<String>,
    },
    /// Marks a backup for removal.
    Forget {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The backup's ID, or a prefix of it.
        backup: String,
    },
    /// Reverses `forget`.
    Unforget {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The backup's ID, or a prefix of it.
        backup: String,
    },
    /// Exempts a backup from retention, or ends the exemption.
    Hold {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The backup's ID, or a prefix of it.
        backup: String,
        /// End the hold.
        #[serde(default)]
        release: bool,
        /// The reason for the hold.
        #[serde(default)]
        reason: String,
    },
    /// Accepts a backup's anomalies, so that they are no longer reported.
    Accept {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The backup's ID, or a prefix of it.
        backup: String,
    },
    /// Confirms that the current number of backups is intended.
    Counted {
        /// The repository.
        repository: String,
        /// The number of backups.
        there: u32,
    },
    /// Records the result of a verification.
    Verified {
        /// The repository.
        repository: String,
        /// A description of the damage, or null if there is none.
        damage: Option<String>,
    },
    /// Starts or resumes the rotation of a repository's key.
    RotateKey {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
    },
    /// Restores the whole cluster in place to a recovery target.
    RestoreInPlace {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
        /// The member that is restored and becomes the primary. The default is a standby, if there
        /// is one.
        member: Option<MemberId>,
        /// The recovery target.
        moment: RecoveryTarget,
    },
    /// Cancels an in-place restore.
    CancelRestore {},
    /// Runs a file backup operation.
    Files(FilesRequest),
    /// Runs an operation on a disk image.
    Images(ImagesRequest),
    /// Records the result of a restore drill.
    Prove {
        /// The repository.
        repository: String,
        /// The measurements under the key `Ok`, or the error message under the key `Err`.
        #[schema(value_type = Object)]
        outcome: Result<DrillReport, String>,
    },
    /// Returns a repository's location and key, for a restore or for safekeeping.
    Key {
        /// The repository. It may be omitted if there is only one.
        repository: Option<String>,
    },
}

impl BackupRequest {
    /// The request that records the result of a drill.
    pub fn drill_result(source: SourceId, outcome: Result<DrillReport, String>) -> Self {
        match source {
            SourceId::Database(repository) => Self::Prove { repository, outcome },
            SourceId::Files(name) => Self::Files(FilesRequest::Prove { name, outcome }),
            SourceId::Image(name) => Self::Images(ImagesRequest::Prove { name, outcome }),
        }
    }
}

/// The status of a backup repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RepositoryStatus {
    /// The repository's name.
    pub name: String,
    /// The storage location.
    pub place: String,
    /// The member that archives WAL to it.
    pub archiver: Option<MemberId>,
    /// The archiver's progress.
    pub archive: Option<ArchiveView>,
    /// The amount of the primary's WAL that is not archived yet.
    pub lag_bytes: Option<u64>,
    /// The primary's position. The archive is current when `archive.flushed` has reached it.
    pub primary_position: Option<Lsn>,
    /// The base backup in progress.
    pub order: Option<PendingBackup>,
    /// The progress of that backup.
    pub progress: Option<BackupProgress>,
    /// The result of the last base backup.
    pub ended: Option<BackupEnded>,
    /// The time of the newest successful base backup.
    pub newest_unix_ms: Option<u64>,
    /// The time span of commits that the loss of all members would lose, if known.
    pub rpo_ms: Option<u64>,
    /// The last restore drill: measurements under the key `Ok`, or an error under the key `Err`.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    pub proved: Option<Result<DrillReport, String>>,
    /// The backup anomalies that no operator has accepted.
    #[serde(default)]
    pub alarms: Vec<BackupAlarm>,
    /// The damage that the last verification found.
    pub damage: Option<String>,
    /// Whether a key rotation is incomplete.
    #[serde(default)]
    pub key_is_replaced: bool,
    /// The newest backup that must exist, for `database`, `files:NAME` and `images:NAME`.
    #[serde(default)]
    pub newest_backups: std::collections::BTreeMap<String, sempre_model::backup::NewestBackup>,
    /// The file sets that are backed up to this repository.
    #[serde(default)]
    pub files: Vec<FilesStatus>,
    /// The disk images that are backed up to this repository.
    #[serde(default)]
    pub images: Vec<ImageStatus>,
}

/// A base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedBackup {
    /// The backup's ID.
    pub id: String,
    /// The backup on which this incremental backup is based.
    pub parent: Option<String>,
    /// The member that was backed up.
    pub member: MemberId,
    /// The start time.
    pub began_unix_ms: u64,
    /// The end time.
    pub ended_unix_ms: u64,
    /// The timeline.
    pub timeline: Timeline,
    /// The last GTID or oplog timestamp of the backup. The other positions of such a backup
    /// are offsets in the archive.
    pub position: Option<String>,
    /// The position at which recovery starts.
    pub start: Lsn,
    /// The position that recovery must reach.
    pub stop: Lsn,
    /// The end of the contiguous log that follows the backup.
    pub reach: Lsn,
    /// The total size of the files.
    pub bytes: u64,
    /// The size of the data that the parent does not have.
    pub new_bytes: u64,
    /// The stored size of the new data.
    pub stored_bytes: u64,
    /// The duration.
    pub took_ms: u64,
    /// Whether a hold exempts the backup from retention.
    pub held: bool,
    /// The part of the new data that replaces data of the parent.
    #[serde(default)]
    pub rewritten_bytes: u64,
    /// The part of the new data that is incompressible, such as encrypted or compressed data.
    #[serde(default)]
    pub noise_bytes: u64,
    /// The number of pages whose checksums were verified.
    #[serde(default)]
    pub checked_pages: u64,
    /// The amount of data that was read.
    #[serde(default)]
    pub read_bytes: u64,
    /// The amount of data that was skipped, because WAL summaries show that it is unchanged.
    #[serde(default)]
    pub unread_bytes: u64,
    /// The reason why WAL summaries were not used.
    pub compared_because: Option<String>,
    /// The anomalies that were detected.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// What the backup does not have exactly, and what a restore needs besides it.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Whether an operator has accepted the anomalies.
    #[serde(default)]
    pub accepted: bool,
    /// The earliest time at which Object Lock stops protecting an object that the backup needs.
    pub protected_until_unix_ms: Option<u64>,
}

/// A recovery window: a period to which point-in-time recovery is possible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Window {
    /// The start of the period.
    pub from_unix_ms: u64,
    /// The end of the period.
    pub to_unix_ms: u64,
    /// Whether archiving is still extending the period.
    pub open: bool,
}

/// The contents of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Listing {
    /// The repository's name.
    pub repository: String,
    /// The storage location.
    pub place: String,
    /// The base backups, sorted by start time.
    pub backups: Vec<ListedBackup>,
    /// The recovery windows.
    pub windows: Vec<Window>,
    /// The total size of all objects.
    pub stored_bytes: u64,
    /// Whether the size may be larger, because the bucket has too many objects to list them all.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stored_bytes_is_lower_bound: bool,
    /// The file snapshots, sorted by start time.
    #[serde(default)]
    pub files: Vec<ListedSnapshot>,
    /// The engine whose backups the repository has.
    #[serde(default)]
    pub engine: Engine,
    /// The backups of disk images, sorted by image and then by age.
    #[serde(default)]
    pub images: Vec<ListedImageBackup>,
    /// The ranges of the log that are missing after a backup.
    #[serde(default)]
    pub gaps: Vec<(Lsn, Lsn)>,
    /// The IDs of the backups whose later log a restore could not replay. The windows leave out the
    /// time between each of them and the next backup.
    #[serde(default)]
    pub failed_replays: std::collections::BTreeSet<String>,
    /// Why the file snapshots could not be listed.
    pub files_error: Option<String>,
    /// For a long log: when its older part was last checked for gaps, ms since 1970. Otherwise the
    /// whole log was checked for this listing.
    pub log_checked_unix_ms: Option<u64>,
    /// Whether the cluster has never run a drill of the base backups.
    #[serde(default)]
    pub never_drilled: bool,
    /// The IDs of the backups and snapshots in which the last verification found damage.
    #[serde(default)]
    pub damaged: std::collections::BTreeSet<String>,
    /// The bucket's default retention, if it has Object Lock.
    pub object_lock: Option<ObjectLock>,
}

impl Listing {
    /// Names each backup whose later log a restore could not replay.
    pub fn failed_replay_texts(&self) -> impl Iterator<Item = String> {
        let text = |id| format!("a restore could not replay all of the log after backup {id}");
        self.failed_replays.iter().map(text)
    }

    /// Says how old the listing of a long log is.
    pub fn log_checked_text(&self, now_unix_ms: u64) -> Option<String> {
        let age = crate::units::show_ms(now_unix_ms.saturating_sub(self.log_checked_unix_ms?));
        Some(format!("the older log was checked {age} ago: `sempre backup verify` checks it now"))
    }

    /// Names the listed backups that cannot be restored completely, if there are any.
    pub fn damage_text(&self) -> Option<String> {
        let backups = self.backups.iter().map(|b| &b.id).chain(self.images.iter().map(|b| &b.id));
        let all = backups.chain(self.files.iter().map(|snapshot| &snapshot.id));
        let damaged =
            Vec::from_iter(all.filter(|id| self.damaged.contains(*id)).cloned()).join(", ");
        let damaged = (!damaged.is_empty())
            .then(|| format!("the last verification found damage in {damaged}"));
        let files =
            self.files_error.iter().map(|why| format!("the file backups are not usable: {why}"));
        damaged.into_iter().chain(files).reduce(|all, next| all + "; " + &next)
    }

    /// The size of the repository, for people.
    pub fn size_text(&self) -> String {
        let bound = if self.stored_bytes_is_lower_bound { "at least " } else { "" };
        format!("{bound}{}", crate::units::show_bytes(self.stored_bytes))
    }
}

/// Describes a gap in the archive. Only the positions of WAL mean something to an administrator.
pub fn gap_text(engine: Engine, (from, to): (Lsn, Lsn)) -> String {
    let capabilities = engine.capabilities();
    match capabilities.positions {
        Positions::Bytes => format!("WAL is missing from {from} to {to}"),
        _ => format!("a part of the {} is missing", capabilities.log_name),
    }
}

/// The default retention of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectLock {
    /// `COMPLIANCE` or `GOVERNANCE`.
    pub mode: String,
    /// How long a new object is protected.
    pub retention_ms: u64,
}

/// Entries of a file snapshot, and the content of a requested file.
pub type Browsed = (
    Vec<sempre_model::backup::browse::SnapshotEntry>,
    Box<dyn tokio::io::AsyncRead + Send + Unpin>,
);
