//! Snapshots, and the facts that sempre stores with them.

use crate::{
    Error, Files, Result,
    format::{FileType, Id, Objects, Time, empty_if_null},
};
use sempre_backup::Stats;
use sempre_model::backup::BackupWarnings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Precedes the set name in a snapshot's tag.
pub(crate) const TAG_PREFIX: &str = "sempre:";

/// The content of a snapshot's object. It is never rewritten, so unknown fields are ignored.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) time: Time,
    #[serde(default)]
    pub(crate) program_version: String,
    pub(crate) tree: Id,
    #[serde(deserialize_with = "empty_if_null")]
    pub(crate) paths: BTreeSet<String>,
    #[serde(default)]
    pub(crate) hostname: String,
    #[serde(default)]
    pub(crate) tags: BTreeSet<String>,
    pub(crate) summary: Option<Summary>,
    /// It is absent from the snapshots of `restic`, and of releases before 0.3.0.
    pub(crate) sempre: Option<Details>,
}

/// The statistics that `restic` and releases before 0.3.0 read.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) total_files_processed: u64,
    pub(crate) total_bytes_processed: u64,
    pub(crate) data_added: u64,
    pub(crate) data_added_packed: u64,
    pub(crate) backup_start: Option<Time>,
    pub(crate) backup_end: Option<Time>,
    /// In seconds.
    pub(crate) backup_duration: f64,
}

/// The part of a snapshot that `restic` ignores.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Details {
    pub(crate) stats: Stats,
    pub(crate) alarms: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) volumes: BTreeSet<String>,
    /// A lower limit of [`Snapshot::order`].
    pub(crate) order_min: u64,
    pub(crate) warnings: BackupWarnings,
    /// It is absent from the snapshots of releases before 0.4.0.
    pub(crate) exclusions: Option<Exclusions>,
}

/// What a backup has not read below the paths of its set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exclusions {
    pub(crate) patterns: Vec<String>,
    /// What the backup of a system has left out.
    pub(crate) paths: Vec<String>,
}

/// A snapshot, as listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Snapshot {
    /// Snapshot ID: 64 hexadecimal digits.
    pub id: String,
    /// The file set, or `None` if the snapshot was created directly with `restic`.
    pub set: Option<String>,
    /// The member that was backed up.
    pub member: String,
    /// Start time, in milliseconds since the Unix epoch.
    pub at_unix_ms: u64,
    /// The paths that were backed up.
    pub paths: Vec<String>,
    /// Number of files and other entries.
    pub entries: u64,
    /// Total size of the files.
    pub bytes: u64,
    /// Bytes added to the repository.
    pub stored_bytes: u64,
    /// Duration in milliseconds.
    pub took_ms: u64,
    /// The anomalies that were detected.
    pub alarms: Vec<String>,
    /// What the snapshot does not have exactly, such as files that changed while they were read.
    pub notes: Vec<String>,
    /// What a restore will lack.
    #[serde(skip)]
    pub warnings: BackupWarnings,
    #[serde(skip)]
    pub(crate) exclusions: Option<Exclusions>,
    /// The statistics with which later snapshots are compared.
    #[serde(skip)]
    pub stats: Stats,
    /// The sort key: its time, or if the clock went back, the next number after the previous snapshot's.
    #[serde(skip)]
    pub(crate) order: u64,
    #[serde(skip)]
    pub(crate) tree: Id,
    /// The mount points that had files.
    #[serde(skip)]
    pub(crate) volumes: BTreeSet<String>,
    /// Whether its entries say which files have holes.
    #[serde(skip)]
    pub(crate) marks_sparse_files: bool,
}

impl Snapshot {
    /// The key of its object.
    pub(crate) fn key(&self) -> String {
        crate::format::directory(FileType::Snapshot) + &self.id
    }

    pub(crate) fn new(id: Id, file: Stored) -> Self {
        let (summary, marks_sparse_files) =
            (file.summary.unwrap_or_default(), file.sempre.is_some());
        let estimated = Stats {
            files: summary.total_files_processed,
            bytes: summary.total_bytes_processed,
            new_bytes: summary.data_added,
            noise_bytes: summary.data_added_packed.min(summary.data_added),
            stored_bytes: summary.data_added_packed,
            took_ms: (summary.backup_duration * 1000.0) as u64,
            ..Stats::default()
        };
        let at_unix_ms = u64::try_from(file.time.0.as_millisecond()).unwrap_or(0);
        let Details { stats, alarms, notes, volumes, order_min, warnings, exclusions } =
            file.sempre.unwrap_or(Details { stats: estimated, ..Details::default() });
        Self {
            id: id.to_string(),
            set: file.tags.iter().find_map(|tag| tag.strip_prefix(TAG_PREFIX)).map(str::to_owned),
            member: file.hostname,
            at_unix_ms,
            order: at_unix_ms.max(order_min),
            paths: file.paths.into_iter().collect(),
            entries: stats.files,
            bytes: stats.bytes,
            stored_bytes: stats.stored_bytes,
            took_ms: stats.took_ms,
            tree: file.tree,
            alarms,
            notes,
            stats,
            volumes,
            warnings,
            exclusions,
            marks_sparse_files,
        }
    }
}

/// The snapshots of a repository.
#[derive(Clone, Debug, Default)]
pub struct Snapshots {
    /// Oldest first.
    pub readable: Vec<Snapshot>,
    /// The IDs of the snapshots whose own object is damaged.
    pub unreadable: Vec<String>,
    /// When each of those was written, ms since 1970.
    unreadable_unix_ms: Vec<u64>,
}

impl Snapshots {
    /// Reads all snapshots but those in `omitted`.
    pub(crate) fn read(objects: &Objects, omitted: &BTreeSet<String>) -> Result<Self> {
        let (mut all, mut failed) = (Self::default(), Vec::new());
        let ids = objects.list(FileType::Snapshot)?.into_keys();
        let ids = Vec::from_iter(ids.filter(|id| !omitted.contains(&id.to_string())));
        for (id, stored) in objects.read_all(FileType::Snapshot, &ids)? {
            match stored {
                Some(stored) => all.readable.push(Snapshot::new(id, stored)),
                None => failed.push(id),
            }
        }
        if !failed.is_empty() {
            // Retention may have removed them meanwhile.
            let left = objects.list(FileType::Snapshot)?;
            failed.retain(|id| left.contains_key(id));
            all.unreadable_unix_ms = failed.iter().map(|id| left[id].written_unix_ms).collect();
        }
        all.unreadable = failed.iter().map(|id| id.to_string()).collect();
        all.readable.sort_by_key(|snapshot| snapshot.order);
        Ok(all)
    }

    /// The snapshots of a set, oldest first.
    pub fn of<'a>(&'a self, set: &str) -> impl DoubleEndedIterator<Item = &'a Snapshot> {
        self.readable.iter().filter(move |snapshot| snapshot.set.as_deref() == Some(set))
    }

    /// The last snapshot of a set that began no later than a time.
    pub fn as_of(&self, set: &str, unix_ms: u64) -> Result<&Snapshot> {
        let found = self.of(set).rfind(|snapshot| snapshot.at_unix_ms <= unix_ms);
        let found = found.ok_or_else(|| {
            Error::Refused(format!(
                "file set {set} has no snapshot at or before that time; `sempre backup list` shows \
             them"
            ))
        })?;
        match self
            .unreadable
            .iter()
            .zip(&self.unreadable_unix_ms)
            .find(|(_, at)| **at >= found.at_unix_ms)
        {
            Some((id, _)) => Err(Error::Refused(format!(
                "snapshot {id} is damaged, and may be the one of that time. Choose one with --snapshot"
            ))),
            None => Ok(found),
        }
    }

    /// The snapshot of a set whose ID begins with `wanted`, or else the latest.
    pub fn select(&self, set: &str, wanted: Option<&str>) -> Result<&Snapshot> {
        let latest = self.of(set).next_back();
        let mut unreadable = self.unreadable.iter().zip(&self.unreadable_unix_ms);
        let later =
            unreadable.find(|(_, at)| latest.is_none_or(|latest| **at >= latest.at_unix_ms));
        let found = match (wanted.filter(|wanted| *wanted != "latest"), later) {
            (None, Some((id, _))) => {
                return Err(Error::Refused(format!(
                    "snapshot {id} is damaged, and may be the latest. Choose one with --snapshot; `sempre backup list` shows them"
                )));
            }
            (None, None) => latest,
            (Some(wanted), _) => {
                let mut matching = self.of(set).filter(|snapshot| snapshot.id.starts_with(wanted));
                matching.next().filter(|_| matching.next().is_none())
            }
        };
        found.ok_or_else(|| Error::NoSnapshot {
            wanted: wanted.unwrap_or("latest").to_owned(),
            there: self.of(set).map(|snapshot| snapshot.id[..8].to_owned()).collect(),
        })
    }
}

impl Files {
    /// Lists the snapshots that are not forgotten. There are none if no files were ever backed up.
    pub async fn snapshots(&self) -> Result<Snapshots> {
        if !self.exist().await? {
            return Ok(Snapshots::default());
        }
        self.run("list the snapshots", |files, objects| Snapshots::read(objects, &files.forgotten))
            .await
    }
}
