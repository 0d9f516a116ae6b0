//! The status of a backup source of any kind, read from the JSON layouts of the three kinds.

use super::RepositoryStatus;
use crate::Status;
use sempre_model::{
    backup::{BackupEnded, BackupProgress, DrillReport, SourceId},
    repository_maintenance::BackupAlarm,
};

/// The status of the database in one repository, of a file set, or of an image.
#[derive(Clone, Debug)]
pub struct SourceStatus<'a> {
    /// The source.
    pub id: SourceId,
    /// The repository that stores its backups.
    pub repository: &'a str,
    /// The state version of the request of the backup in progress.
    pub request: Option<u64>,
    /// The progress of that backup.
    pub progress: Option<BackupProgress>,
    /// The result of the last backup.
    pub ended: Option<&'a BackupEnded>,
    /// Remarks about how the last backup read an image.
    pub notes: &'a [String],
    /// The time of the newest successful backup.
    pub newest_unix_ms: Option<u64>,
    /// The result of the last drill.
    pub last_drill: Option<&'a Result<DrillReport, String>>,
    /// The backup anomalies that no operator has accepted.
    pub alarms: &'a [BackupAlarm],
}

impl RepositoryStatus {
    /// Its sources: the database, the file sets and the images, in this order.
    pub fn sources(&self) -> Vec<SourceStatus<'_>> {
        // The three layouts have these fields under the same names.
        macro_rules! status {
            ($kind:ident, $layout:expr, $notes:expr) => {
                SourceStatus {
                    id: SourceId::$kind($layout.name.clone()),
                    repository: &self.name,
                    request: $layout.order.as_ref().map(|request| request.version),
                    progress: $layout.progress,
                    ended: $layout.ended.as_ref(),
                    notes: $notes,
                    newest_unix_ms: $layout.newest_unix_ms,
                    last_drill: $layout.proved.as_ref(),
                    alarms: &$layout.alarms,
                }
            };
        }
        let mut all = vec![status!(Database, self, &[])];
        all.extend(self.files.iter().map(|set| status!(Files, set, &[])));
        all.extend(self.images.iter().map(|image| status!(Image, image, &image.notes)));
        all
    }
}

impl Status {
    /// The backup sources of all repositories.
    pub fn sources(&self) -> impl Iterator<Item = SourceStatus<'_>> {
        self.repositories.iter().flat_map(RepositoryStatus::sources)
    }

    /// One backup source.
    pub fn source(&self, id: &SourceId) -> Option<SourceStatus<'_>> {
        self.sources().find(|source| source.id == *id)
    }
}
