//! Requests for the entries of a file snapshot.

use serde::{Deserialize, Serialize};
use std::ffi::OsString;

/// A directory to list, or a file to read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrowseRequest {
    /// The repository.
    pub repository: String,
    /// The file set.
    pub set: String,
    /// The snapshot's ID, or `latest`.
    pub snapshot: String,
    /// The original path.
    pub path: OsString,
    /// Whether the content of the file follows its entry.
    pub with_content: bool,
}

/// An entry of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotEntry {
    /// Its original path.
    pub path: OsString,
    /// Its type.
    pub kind: EntryKind,
    /// The size of a file.
    pub bytes: u64,
    /// Its permissions.
    pub mode: u32,
    /// The IDs of its user and its group.
    pub owner: (u32, u32),
    /// Its modification time, Unix ms.
    pub modified_unix_ms: u64,
}

/// The type of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Link,
    /// A device, a FIFO or a socket.
    Special,
}
