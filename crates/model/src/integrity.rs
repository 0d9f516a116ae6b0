//! A member's integrity report: the known damage to its files, and the state of its scrub.
//!
//! The member stores these facts in its directory and sends them with each heartbeat.

use crate::Observation;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// The number of damaged pages that a heartbeat lists.
pub const LISTED_MAX: usize = 16;

/// A page or file of the database that fails its checksum or cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Damage {
    /// The file, relative to the data directory if it is below it.
    pub file: String,
    /// The page, as the server numbers it. Absent if only the file is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<u64>,
    /// The database, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The table or collection, with its schema in PostgreSQL, if it is known. For an index or a
    /// TOAST table, it is the table to which they belong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// The index, if the page belongs to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<String>,
}

impl Damage {
    /// Damage whose table is not known yet.
    pub fn new(file: impl Into<String>, page: Option<u64>) -> Self {
        Self { file: file.into(), page, database: None, table: None, index: None }
    }

    /// Whether both describe the same page of one member, with or without its names.
    pub fn is_same_place(&self, other: &Self) -> bool {
        (&self.file, self.page) == (&other.file, other.page)
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(page) = self.page {
            write!(f, "page {page} of ")?;
        }
        let Some(table) = &self.table else { return write!(f, "file {}", self.file) };
        if let Some(index) = &self.index {
            write!(f, "index {index} of ")?;
        }
        write!(f, "table {table}")?;
        if let Some(database) = &self.database {
            write!(f, " in database {database}")?;
        }
        write!(f, " (file {})", self.file)
    }
}

/// A place in the member's data. The agent stores it, so that a scrub resumes after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The file. A scrub takes the files in the order of their names. The default precedes all.
    pub file: String,
    /// The offset in it, bytes.
    pub offset: u64,
}

/// The result of one step of a scrub.
#[derive(Clone, Debug, Default)]
pub struct Scanned {
    /// Where the next step begins. `None` after the last page.
    pub next: Option<Position>,
    /// The amount that the step read, bytes.
    pub bytes: u64,
    /// The estimated size of all files that a scrub reads, bytes.
    pub total_bytes: u64,
    /// The damage that it found.
    pub damage: Vec<Damage>,
}

/// The result of an attempt to repair a page in place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// The page is intact on disk. The text says where it came from, and where the damaged bytes
    /// are kept.
    Done(String),
    /// Nothing was changed, and a later attempt may succeed. The text gives the reason.
    Later(String),
    /// Nothing was changed, and only a clone or a restore helps. The text gives the reason.
    Impossible(String),
}

/// What a server's counters and log say.
#[derive(Clone, Debug, Default)]
pub struct Noticed {
    /// The places that the server named. The agent confirms each on disk.
    pub damage: Vec<Damage>,
    /// The server has met damage whose place is not known, so a scrub must find it.
    pub needs_scrub: bool,
}

/// A scrub that has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RunningScrub {
    /// Its number, or that of a scrub that was requested to follow it. The numbers only grow.
    pub run: u64,
    /// The amount that it has verified, bytes.
    pub done_bytes: u64,
    /// The estimated amount that it has to verify in all, bytes.
    pub total_bytes: u64,
}

/// A scrub that has read the member's present data to the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CompletedScrub {
    /// Its number.
    pub run: u64,
    /// When it began, Unix ms.
    pub began_unix_ms: u64,
    /// When it ended, Unix ms.
    pub ended_unix_ms: u64,
    /// The amount that it verified, bytes.
    pub bytes: u64,
    /// The number of damaged pages that it found, including those that are repaired.
    pub found: u64,
}

/// A member's report on its own files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Integrity {
    /// The first [`LISTED_MAX`] of the pages that are damaged now.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damage: Vec<Damage>,
    /// The number of all pages that are damaged now.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub damaged_pages: u64,
    /// Why some damage cannot be repaired in place. Only a clone or a restore then removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_repairable: Option<String>,
    /// The server has no page checksums, so most damage cannot be found.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub lacks_checksums: bool,
    /// The scrub in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running: Option<RunningScrub>,
    /// The last scrub that ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<CompletedScrub>,
    /// Why the scrub in progress does not advance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrub_error: Option<String>,
    /// When the scrub in progress first began, Unix ms. A restart for new data keeps this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_since_unix_ms: Option<u64>,
    /// Why the last attempt to repair a page was postponed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair_postponed: Option<String>,
    /// The number of pages that the member has ever repaired in place.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub repaired_pages: u64,
}

impl Integrity {
    /// The first damaged pages in words, and the number of the others.
    pub fn describe_damage(&self, named_max: usize) -> String {
        let named = Vec::from_iter(self.damage.iter().take(named_max).map(Damage::to_string));
        match self.damaged_pages.saturating_sub(named.len() as u64) {
            0 => named.join(", "),
            more if named.is_empty() => format!("{more} pages that the next scrub names"),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }
}

impl Observation {
    /// The member's report, if it has known damage.
    pub fn damage(&self) -> Option<&Integrity> {
        self.integrity.as_deref().filter(|integrity| integrity.damaged_pages > 0)
    }

    /// Whether the member has damage that only a clone or a restore removes.
    pub fn has_lasting_damage(&self) -> bool {
        self.damage().is_some_and(|integrity| integrity.not_repairable.is_some())
    }
}
