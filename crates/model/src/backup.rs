//! The backup part of the cluster state: repositories, backup jobs and their results.

mod apply;
pub mod browse;
pub mod copies;
mod files;
mod images;
mod in_place;
pub mod machines;
mod newest;
mod recovery_target;
mod source;
mod source_id;
mod source_jobs;
mod store;

pub use files::{FileSet, FilesChange, KeptFiles, PendingFileBackup};
pub use images::{DiskImage, ImageChange, ImageState, PendingImageBackup};
pub use in_place::{InPlace, InPlaceChange, Restored, Stage};
pub use newest::NewestBackup;
pub use recovery_target::{RecoveryTarget, TargetPoint};
pub use source::SourceState;
pub use source_id::{DATABASE, SourceId};
pub use store::{
    BackupKey, Bucket, BucketService, CredentialProvider, OnMember, ServerLocation, SftpLocation,
    StoreAt,
};

use crate::{
    cluster_state::{ClusterState, Phase, SyncSet},
    command::Rejected,
    ids::{Lsn, MemberId, Timeline},
    refusal::refused,
    repository_maintenance::BackupAlarm,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of repositories of a cluster.
pub const REPOSITORIES_MAX: usize = 8;
/// The prefix of a repository's name in the names of its replication slots.
pub(crate) const ARCHIVER_PREFIX: &str = "archive-";
/// The maximum length of a repository name.
pub const NAME_MAX: usize = 32;

/// A repository of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// The storage location.
    pub store: StoreAt,
    /// The members that can access it. Empty means all members.
    #[serde(default)]
    pub members: BTreeSet<MemberId>,
    /// The encryption key.
    pub key: BackupKey,
    /// The creation time, Unix ms.
    pub made_unix_ms: u64,
}

impl Repository {
    /// Whether this member can access the repository.
    pub fn is_reached_by(&self, member: &MemberId) -> bool {
        self.members.is_empty() || self.members.contains(member)
    }
}

/// A requested base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PendingBackup {
    /// The member that takes the backup.
    pub member: MemberId,
    /// Take a full backup instead of an incremental one.
    pub full: bool,
    /// The state version of the request, which identifies it.
    pub version: u64,
    /// The time of the request, Unix ms.
    pub at_unix_ms: u64,
    /// An operator has allowed retention to remove many backups after this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_forget_many: bool,
    /// The number of backups at the last count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<u32>,
}

/// A requested restore drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDrill {
    /// The member that runs the drill.
    pub member: MemberId,
    /// The state version of the request, which identifies it.
    pub version: u64,
    /// The time of the request, Unix ms.
    pub at_unix_ms: u64,
}

/// A completed backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupResult {
    /// The backup's ID.
    pub id: String,
    /// The size of the files, bytes.
    pub bytes: u64,
    /// The size added to the repository, bytes.
    pub stored_bytes: u64,
    /// The duration, ms.
    pub took_ms: u64,
    /// Descriptions of the anomalies that were found.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// A description of the mass deletion that retention was prevented from doing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_from: Option<String>,
    /// The number of backups after retention, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<u32>,
    /// What the backup does not have exactly, and what a restore needs besides it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The alarm of an earlier backup that suspends retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_alarm: Option<BackupAlarm>,
    /// Older releases drop them, so no command may depend on them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub warnings: BackupWarnings,
}

/// What needs an operator although a backup has completed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupWarnings {
    /// The SQLite databases that were not copied at one point in time.
    pub inconsistent: Option<String>,
    /// Why a system cannot be restored onto empty disks.
    pub layout: Option<String>,
    /// Why expired backups or their data were not removed.
    pub retention: Option<String>,
}

/// The result of the last backup job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BackupEnded {
    /// The member that ran the job.
    pub member: MemberId,
    /// The end time, Unix ms.
    pub at_unix_ms: u64,
    /// The backup, or the error.
    #[schema(value_type = Object)]
    pub outcome: Result<BackupResult, String>,
}

/// Backup repositories, jobs and results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// Repositories by name.
    pub repositories: BTreeMap<String, Repository>,
    /// Base backups in progress, by repository.
    pub orders: BTreeMap<String, PendingBackup>,
    /// The result of the last backup job, by repository.
    pub ended: BTreeMap<String, BackupEnded>,
    /// The time of the newest successful backup, by repository, Unix ms.
    pub newest_unix_ms: BTreeMap<String, u64>,
    /// The newest backup that must exist, by the key of its source's alarms.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub newest: BTreeMap<String, NewestBackup>,
    /// The result of the last restore drill, by repository.
    pub proved: BTreeMap<String, Result<DrillReport, String>>,
    /// The time of the last restore drill, by repository, Unix ms.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub drilled_unix_ms: BTreeMap<String, u64>,
    /// Restore drills in progress, by repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub drills: BTreeMap<String, PendingDrill>,
    /// Members that are to be seeded from a backup, each with the repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fills: BTreeMap<MemberId, String>,
    /// The earliest alarms that no operator has accepted, by repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub alarms: BTreeMap<String, Vec<BackupAlarm>>,
    /// The damage that the last verification found, by repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub damage: BTreeMap<String, String>,
    /// The number of backups at the last count, by repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub there: BTreeMap<String, u32>,
    /// Repositories in which an operator has allowed the next retention run to remove many backups.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub may_forget_many: BTreeSet<String>,
    /// The new keys of key rotations in progress. Until one ends, either the old or the new key
    /// opens the repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub next_keys: BTreeMap<String, BackupKey>,
    /// The file sets that are backed up, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, KeptFiles>,
    /// The disk images that are backed up, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, ImageState>,
    /// The copies of repositories, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, copies::RepositoryCopy>,
    /// The jobs that read a whole repository, by the name of the copy or the verified repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<String, copies::RepositoryJobs>,
    /// The in-place restore in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_place: Option<InPlace>,
}

impl Backups {
    /// The repository with this name, or the only one, among those that `member` can access.
    pub fn reached_by(&self, member: &MemberId, name: Option<&str>) -> Result<&str, Rejected> {
        let reached = |(_, known): &(&String, &Repository)| known.is_reached_by(member);
        let fitting = |(known, _): &(&String, &Repository)| name.is_none_or(|name| *known == name);
        let mut found = self.repositories.iter().filter(reached).filter(fitting);
        match (found.next(), found.next()) {
            (Some((known, _)), None) => Ok(known),
            (None, _) => Err(refused(match name {
                Some(name) => format!("there is no repository `{name}` that {member} can access"),
                None => format!("there is no repository that {member} can access"),
            })),
            (Some(_), Some(_)) => {
                Err(refused(format!("{member} can access several repositories: specify one")))
            }
        }
    }
}

/// The state of a repository's WAL archive, as its archiver reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ArchiveView {
    /// The timeline.
    pub timeline: Timeline,
    /// The position up to which WAL is durable in the repository.
    pub flushed: Lsn,
    /// The primary's last position that is known to the archiver.
    pub server: Lsn,
    /// A range of missing WAL.
    pub gap: Option<(Lsn, Lsn)>,
    /// How long the archive has been behind the primary, ms. Commits of this period would be lost
    /// with the primary.
    #[serde(default)]
    pub behind_ms: u64,
    /// The number of backups that depend on objects whose Object Lock retention has ended.
    #[serde(default)]
    pub unprotected: u32,
}

/// The progress of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BackupProgress {
    /// The bytes processed.
    pub done_bytes: u64,
    /// The total bytes, or 0 while unknown.
    pub total_bytes: u64,
    /// The rate, bytes per second.
    pub bytes_per_s: u64,
    /// The remaining time at this rate, ms.
    pub left_ms: Option<u64>,
}

/// The result of a successful restore drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillReport {
    /// The backup that was restored, together with the WAL that follows it.
    pub backup: String,
    /// The time at which the result was recorded, Unix ms.
    #[serde(default)]
    pub at_unix_ms: u64,
    /// The time from the start of the restore until the server responded, ms.
    pub rto_ms: u64,
    /// The size of the files, bytes.
    pub bytes: u64,
    /// Descriptions of the checks that passed.
    pub checks: Vec<String>,
    /// The WAL that the primary had at the start and that was not restored, bytes. Absent if not
    /// measured.
    pub lost_bytes: Option<u64>,
    /// The same loss as a period of commits, ms.
    pub rpo_ms: Option<u64>,
    /// The comparison of a restored database with the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<crate::compare::DrillComparison>,
}

/// A change of the backup state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChange {
    /// Adds a repository, or updates an existing one.
    PutRepository {
        /// The repository's name.
        name: String,
        /// The complete repository.
        repository: Repository,
    },
    /// Removes a repository from the cluster. Its contents are kept.
    RemoveRepository {
        /// The repository's name.
        name: String,
    },
    /// Requests a base backup.
    Order {
        /// The repository.
        repository: String,
        /// The member that takes the backup.
        member: MemberId,
        /// Take a full backup instead of an incremental one.
        full: bool,
    },
    /// Reports the result of a base backup.
    End {
        /// The repository.
        repository: String,
        /// The version of the request.
        version: u64,
        /// The backup, or the error.
        outcome: Result<BackupResult, String>,
    },
    /// Accepts the alarms of a backup, after an operator has examined them.
    Accept {
        /// The repository.
        repository: String,
        /// The backup.
        backup: String,
    },
    /// Reports backups that disappeared without retention or an operator removing them.
    Gone {
        /// The repository.
        repository: String,
        /// The newest backup, whether or not it still exists.
        backup: String,
        /// The text of the alarm.
        words: String,
    },
    /// Reports that an operator has forgotten the newest backup of a source.
    Forgotten {
        /// The key of the source's alarms.
        scope: String,
        /// The backup.
        backup: String,
        /// The newest backup that remains.
        previous: Option<NewestBackup>,
    },
    /// Gives a file set or an image that was taken over the time of its newest backup.
    Resume {
        /// The key of the source.
        scope: String,
        /// The end of that backup, Unix ms.
        newest_unix_ms: u64,
    },
    /// Records a number of backups that an operator has confirmed.
    Counted {
        /// The repository.
        repository: String,
        /// The number of backups.
        there: u32,
    },
    /// Reports the result of a verification.
    Verified {
        /// The repository.
        repository: String,
        /// A description of the damage, if there is any.
        damage: Option<String>,
    },
    /// Begins a key rotation.
    Rotate {
        /// The repository.
        repository: String,
        /// The new key.
        next: BackupKey,
    },
    /// Completes a key rotation.
    Rotated {
        /// The repository.
        repository: String,
        /// The new key.
        key: BackupKey,
    },
    /// Reports the result of a restore drill.
    Prove {
        /// The repository.
        repository: String,
        /// The measurements, or the error.
        outcome: Result<DrillReport, String>,
    },
    /// Requests a restore drill. It replaces an earlier request.
    Drill {
        /// The repository.
        repository: String,
        /// The member that runs the drill.
        member: MemberId,
    },
    /// Requests that a member's next copy of the data be seeded from a backup.
    Fill {
        /// The member.
        member: MemberId,
        /// The repository. `None` selects the only one that the member can access.
        repository: Option<String>,
    },
    /// Reports the result of seeding.
    Filled {
        /// The member.
        member: MemberId,
        /// A description of the result, or the error.
        outcome: Result<String, String>,
    },
    /// Changes a file set.
    Files {
        /// The name of the file set.
        name: String,
        /// The change.
        change: FilesChange,
    },
    /// Changes a disk image.
    Image {
        /// The name of the image.
        name: String,
        /// The change.
        change: ImageChange,
    },
    /// Changes a copy, or the jobs of a repository.
    Copy {
        /// The name of the copy or the repository.
        name: String,
        /// The change.
        change: copies::CopyChange,
    },
    /// Changes the in-place restore.
    InPlace(InPlaceChange),
}

/// The name of a repository's archiver. It has a replication slot on each member, so that the next
/// primary still has the WAL that is not archived yet.
pub fn archiver_of(repository: &str) -> Result<MemberId, crate::ids::BadMemberId> {
    MemberId::new(format!("{ARCHIVER_PREFIX}{repository}"))
}

impl ClusterState {
    /// The repository whose archiver has this name, if any.
    pub fn archive(&self, name: &MemberId) -> Option<&str> {
        let repository = name.as_str().strip_prefix(ARCHIVER_PREFIX)?;
        let (known, _) = self.backups.repositories.get_key_value(repository)?;
        // An older cluster may have a member with such a name.
        (!self.members.contains_key(name)).then_some(known)
    }

    /// Whether commits wait for this repository, or a failover relies on it.
    pub fn waits_for(&self, repository: &str) -> bool {
        let of = |sync: &SyncSet| sync.members.iter().any(|m| self.archive(m) == Some(repository));
        let first = matches!(&self.phase, Phase::Promoting { sync, .. } if of(sync));
        first || of(&self.sync) || of(&self.sync_wanted)
    }
}

#[cfg(test)]
mod tests;
