//! The state of a backup source of any kind.
//!
//! The three kinds are stored in different layouts, which earlier releases must still read. This
//! module converts between those layouts and [`SourceState`].

use super::{
    BackupEnded, Backups, DrillReport, PendingBackup, PendingDrill, PendingFileBackup,
    PendingImageBackup, SourceId,
};
use crate::MemberId;
use std::collections::BTreeMap;

/// The state of the database in one repository, of a file set, or of an image. Its anomalies and its
/// count of backups are in [`Backups`], under [`SourceId::key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceState {
    /// The source.
    pub id: SourceId,
    /// The repository that stores its backups.
    pub repository: String,
    /// The member that runs its jobs. For the database, a member is chosen for each job.
    pub member: Option<MemberId>,
    /// The time at which it was added, Unix ms.
    pub added_unix_ms: u64,
    /// Its own interval between scheduled backups, ms.
    pub interval_ms: Option<u64>,
    /// The backup in progress.
    pub request: Option<PendingBackup>,
    /// The result of the last backup job.
    pub ended: Option<BackupEnded>,
    /// Remarks about how the last backup read an image.
    pub notes: Vec<String>,
    /// The time of the newest successful backup, Unix ms.
    pub newest_unix_ms: Option<u64>,
    /// The drill in progress.
    pub drill: Option<PendingDrill>,
    /// The result of the last drill.
    pub last_drill: Option<Result<DrillReport, String>>,
    /// The time of the last drill, Unix ms.
    pub drilled_unix_ms: Option<u64>,
}

/// Reads `KeptFiles` or `ImageState`, which have most fields under the same names.
macro_rules! read_layout {
    ($id:expr, $stored:ident . $definition:ident, $interval_ms:expr, $notes:expr) => {
        SourceState {
            id: $id.clone(),
            repository: $stored.$definition.repository.clone(),
            member: Some($stored.$definition.member.clone()),
            added_unix_ms: $stored.added_unix_ms,
            interval_ms: $interval_ms,
            request: $stored.order.as_ref().map(|request| PendingBackup {
                member: $stored.$definition.member.clone(),
                full: request.full,
                version: request.version,
                at_unix_ms: request.at_unix_ms,
                may_forget_many: request.may_forget_many,
                there: request.there,
            }),
            ended: $stored.ended.clone(),
            notes: $notes,
            newest_unix_ms: $stored.newest_unix_ms,
            drill: $stored.drill.clone(),
            last_drill: $stored.proved.clone(),
            drilled_unix_ms: $stored.drilled_unix_ms,
        }
    };
}

/// The inverse of `read_layout`, for the fields that jobs change.
macro_rules! write_layout {
    ($stored:ident, $source:ident, $request:ident) => {
        $stored.order = $source.request.map(|request| {
            let PendingBackup { full, version, at_unix_ms, may_forget_many, there, .. } = request;
            $request { full, version, at_unix_ms, may_forget_many, there }
        });
        ($stored.ended, $stored.newest_unix_ms) = ($source.ended, $source.newest_unix_ms);
        ($stored.drill, $stored.proved) = ($source.drill, $source.last_drill);
        $stored.drilled_unix_ms = $source.drilled_unix_ms;
    };
}

impl Backups {
    /// All sources: the database in each repository, the file sets and the images.
    pub fn sources(&self) -> impl Iterator<Item = SourceState> {
        let databases = self.repositories.keys().cloned().map(SourceId::Database);
        let files = self.files.keys().cloned().map(SourceId::Files);
        let images = self.images.keys().cloned().map(SourceId::Image);
        databases.chain(files).chain(images).filter_map(|id| self.source(&id))
    }

    /// One source. The database in a copy is one too, but it has only the results of drills.
    pub fn source(&self, id: &SourceId) -> Option<SourceState> {
        match id {
            SourceId::Database(name) => Some(SourceState {
                id: id.clone(),
                repository: name.clone(),
                member: None,
                added_unix_ms: self.repository_or_copy(name)?.made_unix_ms,
                interval_ms: None,
                request: self.orders.get(name).cloned(),
                ended: self.ended.get(name).cloned(),
                notes: Vec::new(),
                newest_unix_ms: self.newest_unix_ms.get(name).copied(),
                drill: self.drills.get(name).cloned(),
                last_drill: self.proved.get(name).cloned(),
                drilled_unix_ms: self.drilled_unix_ms.get(name).copied(),
            }),
            SourceId::Files(name) => {
                self.files.get(name).map(|it| read_layout!(id, it.set, None, Vec::new()))
            }
            SourceId::Image(name) => {
                let it = self.images.get(name)?;
                Some(read_layout!(id, it.image, it.image.interval_ms, it.notes.clone()))
            }
        }
    }

    /// Stores the jobs and the results of a source that [`Self::source`] has returned.
    pub(super) fn store_source(&mut self, source: SourceState) {
        fn set<T>(all: &mut BTreeMap<String, T>, name: &str, value: Option<T>) {
            all.remove(name);
            all.extend(value.map(|value| (name.to_owned(), value)));
        }
        match &source.id {
            SourceId::Database(name) => {
                set(&mut self.orders, name, source.request);
                set(&mut self.ended, name, source.ended);
                set(&mut self.newest_unix_ms, name, source.newest_unix_ms);
                set(&mut self.drills, name, source.drill);
                set(&mut self.proved, name, source.last_drill);
                set(&mut self.drilled_unix_ms, name, source.drilled_unix_ms);
            }
            SourceId::Files(name) => {
                let Some(stored) = self.files.get_mut(name) else { return };
                write_layout!(stored, source, PendingFileBackup);
            }
            SourceId::Image(name) => {
                let Some(stored) = self.images.get_mut(name) else { return };
                write_layout!(stored, source, PendingImageBackup);
                stored.notes = source.notes;
            }
        }
    }

    /// Removes a source's state. The definition of the database is its repository, which stays.
    pub(super) fn remove_source(&mut self, id: &SourceId) {
        match id {
            SourceId::Database(name) => {
                self.orders.remove(name);
                self.ended.remove(name);
                self.newest_unix_ms.remove(name);
                self.drills.remove(name);
                self.proved.remove(name);
                self.drilled_unix_ms.remove(name);
            }
            SourceId::Files(name) => drop(self.files.remove(name)),
            SourceId::Image(name) => drop(self.images.remove(name)),
        }
        self.remove_alarms(&id.key());
    }

    /// Whether the next backup of a source must verify the data to which it would refer.
    pub fn may_be_damaged(&self, source: &SourceState) -> bool {
        let is_recent = source.drilled_unix_ms > source.newest_unix_ms;
        is_recent && matches!(source.last_drill, Some(Err(_)))
            || self.damage.contains_key(&source.repository)
    }
}
