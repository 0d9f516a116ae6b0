//! Disk images: block devices, raw files and NBD exports that are backed up in addition to the
//! database. Commands that run on a member are in its config file, never here.

use super::{BackupEnded, BackupResult, Backups, DrillReport, NAME_MAX, PendingDrill};
use crate::{
    cluster_state::ClusterState,
    command::Rejected,
    ids::MemberId,
    refusal::{refused, stale},
};
use serde::{Deserialize, Serialize};

/// The maximum number of images of a cluster.
pub const IMAGES_MAX: usize = 64;
/// The maximum length of a path or of a bitmap's name.
const TEXT_MAX: usize = 4096;
/// The shortest and the longest interval between scheduled backups, ms: a second and ten years.
const INTERVALS_MS: std::ops::RangeInclusive<u64> = 1000..=3650 * 86_400_000;
/// The prefix of an [`image_scope`].
const SCOPE: &str = "images:";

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
    #[serde(default)]
    pub bitmap: Option<String>,
    /// The interval between scheduled backups, ms. 0 disables them. The default is the policy's
    /// `backup_interval_ms`.
    #[serde(default)]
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

/// The key of an image's progress, alarms and count of backups, where the database's have the
/// repository's name. The two cannot collide, because a repository's name has no colon.
pub fn image_scope(name: &str) -> String {
    format!("{SCOPE}{name}")
}

/// The inverse of [`image_scope`].
pub fn image_of(scope: &str) -> Option<&str> {
    scope.strip_prefix(SCOPE)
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
    /// Whether `scope` is the [`image_scope`] of an image.
    pub(crate) fn is_image_scope(&self, scope: &str) -> bool {
        image_of(scope).is_some_and(|name| self.images.contains_key(name))
    }

    /// An image whose backup to this repository is in progress.
    pub(crate) fn image_written_to(&self, repository: &str) -> Option<&String> {
        let mut running = self.images.iter().filter(|(_, state)| state.order.is_some());
        running.find(|(_, state)| state.image.repository == repository).map(|(name, _)| name)
    }

    /// Removes the images that `is_removed` selects, with their alarms.
    pub(super) fn remove_images(&mut self, is_removed: impl Fn(&str, &DiskImage) -> bool) {
        let removed = self.images.extract_if(.., |name, state| is_removed(name, &state.image));
        for (name, _) in Vec::from_iter(removed) {
            self.remove_alarms(&image_scope(&name));
        }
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
        let mut state = match (change, self.backups.images.get(name)) {
            (ImageChange::Add(image), _) => {
                self.check_image(name, image)?;
                ImageState::new(image.clone(), at_unix_ms)
            }
            (_, Some(state)) => state.clone(),
            (_, None) => return Err(refused(format!("there is no image `{name}`"))),
        };
        let (member, scope) = (state.image.member.clone(), image_scope(name));
        let next_version = self.version + 1;
        let text = match change {
            ImageChange::Add(image) => {
                format!("image {name} on {member} added to repository {}", image.repository)
            }
            ImageChange::Remove => {
                self.backups.remove_images(|known, _| known == name);
                return Ok(format!("image {name} was removed; its backups are kept"));
            }
            ImageChange::Order { full } => {
                self.known(&member)?;
                if state.order.is_some() {
                    return Err(refused(format!("a backup of image {name} is already running")));
                }
                state.order = Some(PendingImageBackup {
                    full: *full,
                    version: next_version,
                    at_unix_ms,
                    may_forget_many: self.backups.may_forget_many.contains(&scope),
                    there: self.backups.there.get(&scope).copied(),
                });
                format!("{member} started a backup of image {name}")
            }
            ImageChange::End { version, outcome, notes } => {
                let order = state.order.take().filter(|order| order.version == *version);
                let order = order.ok_or_else(|| stale("the request was cancelled or replaced"))?;
                let text = match outcome {
                    Ok(made) => {
                        state.newest_unix_ms = Some(at_unix_ms);
                        self.set_newest_backup(&scope, &made.id, at_unix_ms);
                        let agreed = order.may_forget_many;
                        let alarm = self.backups.raise(&scope, made, agreed, at_unix_ms);
                        format!("backup {} of image {name} completed on {member}{alarm}", made.id)
                    }
                    Err(why) => format!("backup of image {name} failed on {member}: {why}"),
                };
                state.ended = Some(BackupEnded { member, at_unix_ms, outcome: outcome.clone() });
                state.notes = notes.clone();
                text
            }
            ImageChange::Drill => {
                self.known(&member)?;
                let text = format!("{member} started a restore drill of image {name}");
                state.drill = Some(PendingDrill { member, version: next_version, at_unix_ms });
                text
            }
            ImageChange::Prove(outcome) => {
                state.drill = None;
                state.drilled_unix_ms = Some(at_unix_ms);
                state.proved = Some(outcome.clone().map(|done| DrillReport { at_unix_ms, ..done }));
                super::drill_text(&format!("of image {name}"), outcome)
            }
        };
        self.backups.images.insert(name.to_owned(), state);
        Ok(text)
    }

    fn check_image(&self, name: &str, image: &DiskImage) -> Result<(), Rejected> {
        let DiskImage { repository, member, path, bitmap, interval_ms } = image;
        let backups = &self.backups;
        self.known(member)?;
        let is_invalid = |text: &String| {
            text.is_empty() || text.len() > TEXT_MAX || text.contains(char::is_control)
        };
        let why = match backups.repositories.get(repository) {
            _ if name.len() > NAME_MAX || MemberId::new(name).is_err() => format!(
                "`{name}` is not a valid image name: use up to {NAME_MAX} lower-case letters, digits, `_` or `-`, starting with a letter"
            ),
            _ if backups.images.contains_key(name) => {
                format!("image `{name}` already exists: remove it first")
            }
            _ if backups.images.len() >= IMAGES_MAX => {
                format!("the cluster already has the maximum of {IMAGES_MAX} images")
            }
            None => format!("there is no repository `{repository}`"),
            Some(known) if !known.is_reached_by(member) => {
                format!("{member} cannot access repository {repository}")
            }
            _ if is_invalid(path) || bitmap.as_ref().is_some_and(is_invalid) => format!(
                "a path or bitmap must have 1 to {TEXT_MAX} bytes, and no control characters"
            ),
            _ if interval_ms.is_some_and(|ms| ms != 0 && !INTERVALS_MS.contains(&ms)) => {
                "the interval must be 0, or from one second to ten years".to_owned()
            }
            _ => return Ok(()),
        };
        Err(refused(why))
    }
}
