//! The reads that an engine provides for a comparison of the members' data.
//!
//! An object is a set of named *items*, each with a digest: the rows of a table by key, the parts of
//! a definition, or the accounts. Rows are read in chunks, which the primary plans.

use anyhow::Result;
use async_trait::async_trait;
pub use sempre_model::compare::{DataObject, ObjectKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The most items that one read of rows returns. A larger result is an error.
pub const ITEMS_MAX: usize = 50_000;

/// Reads one server. It connects when needed, and is dropped after an error.
#[async_trait]
pub trait DataReader: Send {
    /// The databases.
    async fn databases(&mut self) -> Result<Vec<String>>;

    /// The definitions, rows and indexes of a database. Empty if the database does not exist.
    async fn objects(&mut self, database: &str) -> Result<Vec<DataObject>>;

    /// The primary's position in the log. If `strict`, the position includes everything that a read
    /// has seen on any member, and later reads on the primary see all of that.
    async fn position(&mut self, strict: bool) -> Result<String>;

    /// Whether the server has applied the log up to a position. It may wait for up to a second.
    async fn has_applied(&mut self, position: &str) -> Result<bool>;

    /// Plans a chunk of about `rows` rows. `from` is null, or the `next` of the previous chunk.
    async fn plan(&mut self, object: &DataObject, from: &Value, rows: u64) -> Result<Plan>;

    /// Reads digests. It fails with [`Damaged`] if the server reports corruption.
    async fn read(&mut self, read: &Read) -> Result<Reading>;

    /// Like [`Self::read`] on a standby, but replication cannot change the items until
    /// [`Self::unpin`]. An engine whose row digests include a version needs no locks.
    /// Without `gaps`, rows may still be inserted.
    async fn pin(&mut self, read: &Read, _gaps: bool) -> Result<Reading> {
        self.read(read).await
    }

    /// Releases the locks of [`Self::pin`]. It fails if they were lost earlier.
    async fn unpin(&mut self) -> Result<()> {
        Ok(())
    }

    /// The watchdog of this reader, if its reads take locks.
    fn watchdog(&self) -> Option<Box<dyn Watchdog>> {
        None
    }
}

/// Observes and ends the statements of a [`DataReader`] through another connection.
#[async_trait]
pub trait Watchdog: Send {
    /// Whether another session waits for the reader's lock on this table.
    async fn is_blocking(&mut self, table: &str) -> Result<bool>;

    /// Ends the reader's statement.
    async fn cancel(&mut self) -> Result<()>;
}

/// The next step in the rows of a table or an index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Plan {
    /// A range of rows. The first and the last chunk are open-ended.
    Chunk {
        /// The range, in the engine's format.
        chunk: Value,
        /// The start of the next chunk.
        next: Option<Value>,
    },
    /// The object cannot be compared, for this reason.
    Skip(String),
}

impl Plan {
    /// The plan for an object that the primary does not have.
    pub fn gone() -> Self {
        Self::Skip(
            "the primary does not have it, or it was dropped or renamed during the comparison"
                .into(),
        )
    }
}

/// A request for digests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The object.
    pub object: DataObject,
    /// The chunk of a [`Plan`]. It is null for an object without rows, which is read by item.
    pub chunk: Value,
    /// The digests to return.
    pub select: Select,
    /// A position that the server has applied. An engine that can do so reads at exactly this one.
    pub position: String,
}

/// The digests of a [`Read`]. A hash of its name puts each item into a bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Select {
    /// One constant digest if the whole table has a row.
    Any,
    /// One digest of all items.
    Total,
    /// One digest for each of this many buckets, named by its number.
    Buckets(u64),
    /// The items in some of this many buckets.
    InBuckets(u64, Vec<u64>),
    /// At least the items with these names.
    Items(Vec<String>),
}

/// The result of a [`Read`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reading {
    /// The digests by name.
    pub digests: BTreeMap<String, u64>,
    /// The number of rows in them.
    pub rows: u64,
    /// The data is that of exactly the requested position.
    pub is_exact: bool,
}

impl Reading {
    /// Adds content to the digest of `name`. The order of the calls does not matter.
    pub fn add(&mut self, name: &str, content: impl AsRef<[u8]>) {
        let mut first = [0; 8];
        first.copy_from_slice(&Sha256::digest(content)[..8]);
        let digest = self.digests.entry(name.to_owned()).or_default();
        *digest = digest.wrapping_add(u64::from_le_bytes(first));
    }

    /// Converts the result of an aggregate query: name, row count and checksum.
    pub fn of_groups(groups: &[Vec<String>]) -> Result<Self> {
        anyhow::ensure!(groups.len() <= ITEMS_MAX, "more than {ITEMS_MAX} rows need a closer look");
        let mut reading = Self::default();
        for group in groups {
            let [name, count, sum] = &group[..] else { anyhow::bail!("unexpected columns") };
            reading.rows += count.parse::<u64>()?;
            reading.add(name, format!("{count} {sum}"));
        }
        Ok(reading)
    }
}

/// The context of an error with which the server reports corrupt or missing files.
#[derive(Debug)]
pub struct Damaged;

impl std::fmt::Display for Damaged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the data is damaged")
    }
}

/// Numbers as an SQL list.
pub fn number_list<'a>(numbers: impl IntoIterator<Item = &'a u64>) -> String {
    numbers.into_iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}
