//! File sets: directories that are backed up in addition to the database, such as an application's
//! uploads or configuration.

use super::{
    BackupEnded, BackupResult, Backups, DrillReport, PendingDrill, Repository, SourceId, StoreAt,
};
use crate::{cluster_state::ClusterState, command::Rejected, ids::MemberId, refusal::refused};
use serde::{Deserialize, Serialize};
use std::path::{Component, Path, PathBuf};

/// The maximum number of paths, and of patterns, in one set.
const LINES_MAX: usize = 128;
/// The maximum length of a path or pattern.
const LINE_MAX: usize = 4096;

/// Directories and files that are backed up together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FileSet {
    /// The repository that stores the backups.
    pub repository: String,
    /// The member that has the files.
    pub member: MemberId,
    /// The directories and files on that member.
    #[schema(value_type = Vec<String>)]
    pub paths: Vec<PathBuf>,
    /// Patterns to exclude, in `.gitignore` syntax, relative to each path.
    #[serde(default)]
    pub excludes: Vec<String>,
}

/// A requested backup of a file set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PendingFileBackup {
    /// Read and store all files again.
    pub full: bool,
    /// The state version of the request, which identifies it.
    pub version: u64,
    /// The time of the request, Unix ms.
    pub at_unix_ms: u64,
    /// An operator has allowed retention to remove many snapshots after this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_forget_many: bool,
    /// The number of snapshots at the last count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<u32>,
}

/// A file set with the state of its backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFiles {
    /// The definition of the set.
    pub set: FileSet,
    /// The time at which it was added, Unix ms.
    pub added_unix_ms: u64,
    /// The backup in progress.
    pub order: Option<PendingFileBackup>,
    /// The result of the last backup job.
    pub ended: Option<BackupEnded>,
    /// The time of the newest successful backup, Unix ms.
    pub newest_unix_ms: Option<u64>,
    /// The drill in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<PendingDrill>,
    /// The result of the last drill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proved: Option<Result<DrillReport, String>>,
    /// The time of the last drill, Unix ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drilled_unix_ms: Option<u64>,
}

impl KeptFiles {
    /// A new file set.
    pub fn new(set: FileSet, added_unix_ms: u64) -> Self {
        let (order, ended, newest_unix_ms, drill, proved, drilled_unix_ms) = Default::default();
        Self { set, added_unix_ms, order, ended, newest_unix_ms, drill, proved, drilled_unix_ms }
    }
}

/// A change of a file set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FilesChange {
    /// Adds the set.
    Add(FileSet),
    /// Stops backing up the set. Its snapshots are kept.
    Remove,
    /// Requests a backup.
    Order {
        /// Read and store all files again.
        full: bool,
    },
    /// Reports the result of a backup.
    End {
        /// The version of the request.
        version: u64,
        /// The snapshot, or the error.
        outcome: Result<BackupResult, String>,
    },
    /// Requests a drill on the set's member. It replaces an earlier request.
    Drill,
    /// Reports the result of a drill.
    Prove(Result<DrillReport, String>),
}

impl FileSet {
    fn check(&self, repository: &Repository) -> Result<(), Rejected> {
        if self.paths.is_empty() {
            return Err(refused("the file set has no paths"));
        }
        if self.paths.len() > LINES_MAX || self.excludes.len() > LINES_MAX {
            return Err(refused(format!(
                "a file set can have at most {LINES_MAX} paths and {LINES_MAX} patterns"
            )));
        }
        for path in &self.paths {
            let shown = path.display();
            let is_plain = |part| !matches!(part, Component::ParentDir | Component::CurDir);
            if !path.is_absolute() || !path.components().all(is_plain) {
                return Err(refused(format!("{shown} must be an absolute path without `..`")));
            }
            if path.to_str().is_none_or(|path| path.len() > LINE_MAX) {
                return Err(refused(format!("{shown} is too long or is not valid UTF-8")));
            }
            // The backup of a system leaves out the repositories.
            if path == Path::new("/") {
                continue;
            }
            let folder = match &repository.store {
                StoreAt::Folder(folder) => Some(folder),
                StoreAt::Member(on) if on.member == self.member => Some(&on.folder),
                _ => None,
            };
            if let Some(folder) = folder
                && (path.starts_with(folder) || folder.starts_with(path))
            {
                let folder = folder.display();
                return Err(refused(format!("{shown} and the repository in {folder} overlap")));
            }
        }
        let is_invalid =
            |glob: &&String| glob.is_empty() || glob.len() > LINE_MAX || glob.contains('\n');
        match self.excludes.iter().find(is_invalid) {
            Some(invalid) => Err(refused(format!("`{invalid}` is not a valid exclude pattern"))),
            None => Ok(()),
        }
    }
}

impl Backups {
    /// Whether a file backup to this repository is in progress. Only one runs at a time.
    pub fn files_are_written(&self, repository: &str) -> bool {
        let mut sets = self.files.values();
        sets.any(|kept| kept.set.repository == repository && kept.order.is_some())
    }

    /// Drops the backup requests of a removed member.
    pub(crate) fn forget_orders_of(&mut self, member: &MemberId) {
        self.orders.retain(|_, order| order.member != *member);
        let sets = self.files.values_mut().filter(|kept| kept.set.member == *member);
        sets.for_each(|kept| (kept.order, kept.drill) = (None, None));
        let images = self.images.values_mut().filter(|state| state.image.member == *member);
        images.for_each(|state| (state.order, state.drill) = (None, None));
    }
}

impl ClusterState {
    /// Applies a change, and returns the text of its event.
    pub(super) fn change_files(
        &mut self,
        at_unix_ms: u64,
        name: &str,
        change: &FilesChange,
    ) -> Result<String, Rejected> {
        let id = SourceId::Files(name.to_owned());
        let source = self.known_source(&id);
        match change {
            FilesChange::Add(set @ FileSet { repository, member, .. }) => {
                let count = self.backups.files.len();
                set.check(self.check_new_source(&id, count, repository, member)?)?;
                self.backups.files.insert(name.to_owned(), KeptFiles::new(set.clone(), at_unix_ms));
                Ok(format!("{id} on {member} added to repository {repository}"))
            }
            FilesChange::Remove => {
                self.backups.remove_source(&source?.id);
                Ok(format!("{id} was removed; its snapshots are kept"))
            }
            FilesChange::Order { full } => self.begin_backup(at_unix_ms, source?, None, *full),
            FilesChange::End { version, outcome } => {
                self.finish_backup(at_unix_ms, source?, *version, outcome)
            }
            FilesChange::Drill => self.begin_drill(at_unix_ms, source?, None),
            FilesChange::Prove(outcome) => Ok(self.finish_drill(at_unix_ms, source?, outcome)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Member, MemberKind,
        backup::{BackupKey, OnMember},
        member::Ports,
    };

    fn record() -> ClusterState {
        let mut record = ClusterState::default();
        for name in ["m1", "m2"] {
            let name = MemberId::new(name).unwrap();
            let member = Member {
                name: name.clone(),
                node: 1,
                kind: MemberKind::Data,
                paths: Vec::new(),
                ports: Ports::default(),
                zone: None,
                tags: Default::default(),
                own_certificate: false,
            };
            record.members.insert(name, member);
        }
        let repository = Repository {
            store: StoreAt::Folder("/mnt/backup".into()),
            members: [MemberId::new("m1").unwrap()].into(),
            key: BackupKey("secret".into()),
            made_unix_ms: 1,
        };
        record.backups.repositories.insert("main".into(), repository);
        record
    }

    fn set(path: &str) -> FileSet {
        FileSet {
            repository: "main".into(),
            member: MemberId::new("m1").unwrap(),
            paths: vec![path.into()],
            excludes: Vec::new(),
        }
    }

    #[test]
    fn invalid_file_set_is_rejected() {
        let mut record = record();
        let mut add = |name: &str, set: FileSet| {
            record.change_files(1, name, &FilesChange::Add(set)).map_err(|error| error.to_string())
        };
        for path in ["uploads", "/srv/../mnt", "/mnt", "/mnt/backup/packs"] {
            assert!(add("uploads", set(path)).is_err(), "{path}");
        }
        assert!(add("Uploads", set("/srv")).is_err(), "a name");
        assert!(add("u", FileSet { repository: "other".into(), ..set("/srv") }).is_err());
        let elsewhere = MemberId::new("m2").unwrap();
        assert!(add("u", FileSet { member: elsewhere, ..set("/srv") }).is_err(), "not reached");
        assert!(add("u", FileSet { excludes: vec!["a\nb".into()], ..set("/srv") }).is_err());
        assert!(add("u", FileSet { paths: Vec::new(), ..set("/srv") }).is_err());
        add("u", set("/srv/uploads")).unwrap();
        assert!(add("u", set("/srv/uploads")).is_err(), "there is one");
        // A served directory overlaps only with paths on the member that serves it.
        for (on, is_it) in [("m1", true), ("m2", false)] {
            let member = MemberId::new(on).unwrap();
            let at = OnMember { member, folder: "/mnt/backup".into() };
            let repositories = &mut record.backups.repositories;
            repositories.get_mut("main").unwrap().store = StoreAt::Member(at);
            let added = record.change_files(1, "v", &FilesChange::Add(set("/mnt/backup/packs")));
            assert_eq!(added.is_err(), is_it, "{on}");
        }
    }

    #[test]
    fn file_backups_run_one_at_a_time_and_end_with_their_member() {
        let mut record = record();
        for name in ["a", "b"] {
            record.change_files(1, name, &FilesChange::Add(set("/srv"))).unwrap();
        }
        let order = FilesChange::Order { full: false };
        record.version = 6;
        record.change_files(2, "a", &order).unwrap();
        for name in ["a", "b"] {
            assert!(record.change_files(3, name, &order).is_err(), "one at a time");
        }
        let end = |version, outcome| FilesChange::End { version, outcome };
        assert!(record.change_files(4, "a", &end(6, Err("x".into()))).is_err(), "another order");
        record.change_files(4, "a", &end(7, Err("unreadable".into()))).unwrap();
        assert!(record.change_files(5, "a", &end(7, Err("again".into()))).is_err());
        let kept = &record.backups.files["a"];
        assert!(kept.order.is_none() && kept.newest_unix_ms.is_none() && kept.ended.is_some());
        record.change_files(6, "b", &order).unwrap();
        let made = BackupResult {
            id: "s".into(),
            bytes: 1,
            stored_bytes: 1,
            took_ms: 1,
            alarms: Vec::new(),
            kept_from: None,
            there: None,
            ..Default::default()
        };
        record.change_files(7, "b", &end(7, Ok(made))).unwrap();
        assert_eq!(record.backups.files["b"].newest_unix_ms, Some(7));
        record.change_files(8, "b", &order).unwrap();
        record.backups.forget_orders_of(&MemberId::new("m1").unwrap());
        assert!(!record.backups.files_are_written("main"));
        record.change_files(9, "b", &FilesChange::Remove).unwrap();
        assert!(record.change_files(9, "b", &FilesChange::Remove).is_err());
    }
}
