//! Disk images: block devices, raw files and NBD exports that are backed up in addition to the
//! database. Commands that run on a member are in its config file, never here.

use super::{BackupEnded, BackupResult, Backups, DrillReport, PendingDrill, SourceId, SourceState};
use crate::{cluster_state::ClusterState, command::Rejected, ids::MemberId, refusal::refused};
use serde::{Deserialize, Serialize};

/// The maximum length of a path or of a bitmap's name.
const TEXT_MAX: usize = 4096;
/// The shortest and the longest interval between scheduled backups, ms: a second and ten years.
const INTERVALS_MS: std::ops::RangeInclusive<u64> = 1000..=3650 * 86_400_000;

/// A disk image that is backed up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DiskImage {
    /// The repository that stores the backups.
    pub repository: String,
    /// The member that reads the image.
    pub member: MemberId,
    /// A block device or raw file on that member, or the URL of an NBD export.
    pub path: String,
    /// The dirty bitmap of the NBD export.
    pub bitmap: Option<String>,
    /// The interval between scheduled backups, ms. 0 disables them. The default is the policy's
    /// `backup_interval_ms`.
    pub interval_ms: Option<u64>,
}

/// A requested backup of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PendingImageBackup {
    /// Read and store all blocks again.
    pub full: bool,
    /// The state version of the request, which identifies it.
    pub version: u64,
    /// The time of the request, Unix ms.
    pub at_unix_ms: u64,
    /// An operator has allowed retention to remove many backups after this one.
    pub may_forget_many: bool,
    /// The number of backups at the last count.
    pub there: Option<u32>,
}

/// An image with the state of its backups and drills.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageState {
    /// The definition of the image.
    pub image: DiskImage,
    /// The time at which it was added, Unix ms.
    pub added_unix_ms: u64,
    /// The backup in progress.
    pub order: Option<PendingImageBackup>,
    /// The result of the last backup job.
    pub ended: Option<BackupEnded>,
    /// Remarks about how the last backup read the image.
    pub notes: Vec<String>,
    /// The time of the newest successful backup, Unix ms.
    pub newest_unix_ms: Option<u64>,
    /// The drill in progress.
    pub drill: Option<PendingDrill>,
    /// The result of the last drill.
    pub proved: Option<Result<DrillReport, String>>,
    /// The time of the last drill, Unix ms.
    pub drilled_unix_ms: Option<u64>,
}

/// A change of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImageChange {
    /// Adds the image.
    Add(DiskImage),
    /// Stops backing up the image. Its backups are kept.
    Remove,
    /// Requests a backup.
    Order {
        /// Read and store all blocks again.
        full: bool,
    },
    /// Reports the result of a backup.
    End {
        /// The version of the request.
        version: u64,
        /// The backup, or the error.
        outcome: Result<BackupResult, String>,
        /// Remarks about how the image was read.
        notes: Vec<String>,
    },
    /// Requests a drill on the image's member. It replaces an earlier request.
    Drill,
    /// Reports the result of a drill.
    Prove(Result<DrillReport, String>),
}

impl ImageState {
    /// A new image.
    pub fn new(image: DiskImage, added_unix_ms: u64) -> Self {
        let (order, ended, notes, newest_unix_ms, drill, proved, drilled_unix_ms) =
            Default::default();
        Self {
            image,
            added_unix_ms,
            order,
            ended,
            notes,
            newest_unix_ms,
            drill,
            proved,
            drilled_unix_ms,
        }
    }
}

impl Backups {
    /// An image whose backup to this repository is in progress.
    pub(crate) fn image_written_to(&self, repository: &str) -> Option<&String> {
        let mut running = self.images.iter().filter(|(_, state)| state.order.is_some());
        running.find(|(_, state)| state.image.repository == repository).map(|(name, _)| name)
    }
}

impl DiskImage {
    fn check(&self) -> Result<(), Rejected> {
        let is_invalid = |text: &String| {
            text.is_empty() || text.len() > TEXT_MAX || text.contains(char::is_control)
        };
        if is_invalid(&self.path) || self.bitmap.as_ref().is_some_and(is_invalid) {
            return Err(refused(format!(
                "a path or bitmap must have 1 to {TEXT_MAX} bytes, and no control characters"
            )));
        }
        if self.interval_ms.is_some_and(|ms| ms != 0 && !INTERVALS_MS.contains(&ms)) {
            return Err(refused("the interval must be 0, or from one second to ten years"));
        }
        Ok(())
    }
}

impl ClusterState {
    /// Applies a change, and returns the text of its event.
    pub(super) fn change_image(
        &mut self,
        at_unix_ms: u64,
        name: &str,
        change: &ImageChange,
    ) -> Result<String, Rejected> {
        let id = SourceId::Image(name.to_owned());
        let source = self.known_source(&id);
        match change {
            ImageChange::Add(image @ DiskImage { repository, member, .. }) => {
                self.check_new_source(&id, self.backups.images.len(), repository, member)?;
                image.check()?;
                let added = ImageState::new(image.clone(), at_unix_ms);
                self.backups.images.insert(name.to_owned(), added);
                Ok(format!("{id} on {member} added to repository {repository}"))
            }
            ImageChange::Remove => {
                self.backups.remove_source(&source?.id);
                Ok(format!("{id} was removed; its backups are kept"))
            }
            ImageChange::Order { full } => self.begin_backup(at_unix_ms, source?, None, *full),
            ImageChange::End { version, outcome, notes } => {
                let source = SourceState { notes: notes.clone(), ..source? };
                self.finish_backup(at_unix_ms, source, *version, outcome)
            }
            ImageChange::Drill => self.begin_drill(at_unix_ms, source?, None),
            ImageChange::Prove(outcome) => Ok(self.finish_drill(at_unix_ms, source?, outcome)),
        }
    }
}
