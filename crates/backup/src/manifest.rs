//! The manifest of a backup, and its file list. The list is sorted by path and split into segments,
//! each of which is an object. A segment names the packs that it uses, so it can be read alone.

mod part;
mod segment;

pub use part::{PART_BYTES, Part};
pub use segment::Segment;
pub(crate) use segment::{Files, SegmentBuilder};

use crate::{Repository, Result, names, seal::Kind};
use sempre_model::{Lsn, MemberId, Timeline};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The manifest of a published backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The ID: the start time and random digits.
    pub id: String,
    /// The backup whose blocks it reuses.
    pub parent: Option<String>,
    /// The member that was backed up.
    pub member: MemberId,
    /// Whether that member was a standby.
    pub from_standby: bool,
    /// The server's version, such as 150018.
    pub version_num: u32,
    /// When it began, ms since 1970.
    pub began_unix_ms: u64,
    /// When it ended, ms since 1970. This is the first point in time that it can restore.
    pub ended_unix_ms: u64,
    /// The timeline on which it ended. Recovery may begin on an earlier one.
    pub timeline: Timeline,
    /// Recovery begins here.
    pub start: Lsn,
    /// Recovery must reach this position.
    pub stop: Lsn,
    /// The size of a WAL segment.
    pub wal_segment_bytes: u64,
    /// The `backup_label` that the server returned.
    pub label: String,
    /// The OID of each tablespace, and its directory on the member.
    pub tablespaces: Vec<(String, String)>,
    /// The size of a block.
    pub block_bytes: u32,
    /// The number of file list segments that are sorted by path.
    pub sorted_segments: u32,
    /// The number of further segments: the files that are restored last, or those of a stream.
    pub late_segments: u32,
    /// Statistics.
    pub stats: Stats,
    /// The anomalies that were detected.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// What the backup does not have exactly, and what a restore needs besides it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Whether data checksums were enabled. None in backups of an older release.
    pub data_checksums: Option<bool>,
    /// The number of consecutive backups, including this one, that relied on WAL summaries.
    #[serde(default)]
    pub relied_on_summaries: u32,
    /// Why all possibly changed files were read. None if WAL summaries were used.
    pub compared_because: Option<String>,
}

/// The statistics of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The number of files.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// Bytes read from disk. Unchanged files are not read.
    pub read_bytes: u64,
    /// Bytes not read because WAL summaries show them to be unchanged. For files, their holes.
    #[serde(default)]
    pub unread_bytes: u64,
    /// Bytes of blocks that the parent does not have.
    pub new_bytes: u64,
    /// Of those, the bytes that replace other blocks of the parent.
    #[serde(default)]
    pub rewritten_bytes: u64,
    /// Of the new bytes, those that are incompressible: encrypted or already compressed.
    #[serde(default)]
    pub noise_bytes: u64,
    /// Of those, the bytes that replace compressible blocks of the parent.
    #[serde(default)]
    pub turned_bytes: u64,
    /// Of the new bytes, those that a failed attempt had already stored.
    #[serde(default)]
    pub adopted_bytes: u64,
    /// Pages whose checksums were verified.
    #[serde(default)]
    pub checked_pages: u64,
    /// Pages with checksum failures.
    #[serde(default)]
    pub wrong_pages: u64,
    /// The size of the new bytes in the repository.
    pub stored_bytes: u64,
    /// The duration.
    pub took_ms: u64,
}

/// The outcome of a writer. The first one that is stored counts: the writer's own when it finishes,
/// or that of garbage collection after the writer's lease has expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The backup is complete.
    Published(Box<Backup>),
    /// The writer was revoked at this time, ms since 1970.
    Revoked(u64),
    /// The attempt failed, and the named attempt has adopted its objects.
    Adopted(String),
}

/// A reference to a pack.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackRef {
    /// The backup that wrote it.
    pub backup: Arc<str>,
    /// Its number in that backup.
    pub number: u32,
}

impl PackRef {
    pub(crate) fn name(&self) -> String {
        names::pack(&self.backup, self.number)
    }
}

/// A block of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Block {
    /// A block of zeros.
    Zero,
    /// A block in a pack.
    Stored {
        /// The keyed hash of its content.
        id: [u8; 32],
        /// The pack.
        pack: PackRef,
        /// Its offset in the pack.
        offset: u64,
        /// Its size in the pack.
        bytes: u32,
    },
}

/// The metadata that shows whether a file has changed on the same member. Every write changes
/// `ctime`, and no program can set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Inode number.
    pub inode: u64,
    /// Last change of the content, ns since 1970.
    pub mtime_ns: i64,
    /// Last change of the content or the inode, ns since 1970.
    pub ctime_ns: i64,
}

/// The type and content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryContent {
    /// A directory.
    Dir,
    /// A symbolic link.
    Link(String),
    /// A file, or a part of a large one.
    File {
        /// The part.
        part: Part,
        /// The size of the part.
        bytes: u64,
        /// Its change stamp.
        stamp: Stamp,
        /// The content of the part. It is empty for a part of a large file that is all zeros.
        blocks: Vec<Block>,
    },
}

/// An entry of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The path, relative to the data directory.
    pub path: String,
    /// Permissions.
    pub mode: u32,
    /// The type and content.
    pub what: EntryContent,
}

impl Backup {
    /// The keys of the segments of its file list.
    pub(crate) fn file_lists(&self) -> Vec<String> {
        let numbers = 0..self.sorted_segments.saturating_add(self.late_segments);
        numbers.map(|number| names::segment(&self.id, number)).collect()
    }
}

impl Repository {
    /// The outcome of a backup's writer.
    pub(crate) async fn outcome(&self, backup: &str) -> Result<Outcome> {
        self.get(Kind::Backup, &names::backup(backup)).await
    }
}
