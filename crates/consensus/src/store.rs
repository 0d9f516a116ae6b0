//! The store on disk: one redb file and its seal.
//!
//! # Keys of `record.redb`
//!
//! | table | key | value (see `format`) |
//! |---|---|---|
//! | `log` (u64) | index of the entry | [`StoredEntry`] |
//! | `meta` (str) | `node` | the ID of the node that owns the store |
//! | `meta` | `vote` | [`StoredVote`], absent before the first vote |
//! | `meta` | `committed` | [`StoredLogId`] up to which entries may be applied |
//! | `meta` | `purged` | [`StoredLogId`] of the last entry removed from `log` |
//! | `meta` | `promised` | the highest promised generation |
//! | `meta` | `longest_grant_ms` | the longest lease that may have been granted, ms; optional |
//! | `meta` | `commits` | the number of write transactions |
//! | `snapshot` (str) | `current` | [`StoredSnapshot`] |
//!
//! # The seal
//! redb keeps the last two commits, and falls back to the older one when the newer is corrupt.
//! After a crash that is correct, because the newer one was not acknowledged. If an acknowledged
//! commit is corrupted, the fallback would forget a vote. So the number of commits is also written
//! to `record.seal` after each commit and before its acknowledgement, and a file with fewer commits
//! is rejected. The seal is not synced. It survives a killed process, but may lose its last writes
//! in a power failure. It then records too few commits, never too many.

use crate::{
    check::Content,
    error::StoreError,
    format::{self, StoredEntry, StoredLogId, StoredSnapshot, StoredVote},
};
use redb::{
    Database, Durability, KeyRange, ReadTransaction, ReadableDatabase, ReadableTable,
    TableDefinition, WriteTransaction,
};
use sempre_model::Generation;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

pub(crate) const FILE: &str = "record.redb";
pub(crate) const SEAL: &str = "record.seal";

pub(crate) const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
pub(crate) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
pub(crate) const SNAPSHOT: TableDefinition<&str, &[u8]> = TableDefinition::new("snapshot");

pub(crate) const NODE: &str = "node";
pub(crate) const VOTE: &str = "vote";
pub(crate) const COMMITTED: &str = "committed";
pub(crate) const PURGED: &str = "purged";
pub(crate) const PROMISED: &str = "promised";
pub(crate) const LONGEST_GRANT_MS: &str = "longest_grant_ms";
pub(crate) const COMMITS: &str = "commits";
pub(crate) const CURRENT: &str = "current";

/// The maximum size of the rows in one limited read, so that a call to a follower stays small.
const READ_BYTES_MAX: usize = 1 << 20;

/// The seal file. The trait is narrow, so that the simulator can implement it.
pub(crate) trait SealFile: Send + Sync {
    /// Overwrites the seal.
    fn write(&self, bytes: &[u8]) -> io::Result<()>;
    /// Syncs the seal to disk.
    fn sync(&self) -> io::Result<()>;
}

impl SealFile for File {
    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, 0)
    }
    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The open store. Its methods block, so call them outside the async threads.
pub(crate) struct Store {
    file: PathBuf,
    seal: Box<dyn SealFile>,
    /// None once closed.
    database: RwLock<Option<Database>>,
    /// The number of commits. The lock is held during a write, so that seals are written in order.
    commits: Mutex<u64>,
    promised: AtomicU64,
    longest_grant_ms: AtomicU64,
    snapshots: watch::Sender<Snapshots>,
}

/// The state of the snapshot on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Snapshots {
    /// The last entry that it includes.
    pub upto: Option<StoredLogId>,
    /// Writing a snapshot failed.
    pub failed: bool,
}

/// A failure to decode a row, or an error of redb.
pub(crate) enum Failure {
    /// The content is corrupt.
    Content(String),
    /// An intact row that this release cannot read.
    Newer(String),
    /// An error of redb.
    Database(redb::Error),
}

impl<E: Into<redb::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure::Database(error.into())
    }
}

impl Failure {
    /// A row could not be decoded.
    fn undecodable(place: &str, key: &[u8], row: &[u8], what: String) -> Self {
        match format::is_intact(place, key, row) {
            true => Failure::Newer(what),
            false => Failure::Content(what),
        }
    }

    /// Converts to an error about the operation `doing` on `file`.
    pub fn about(self, file: PathBuf, doing: &'static str) -> StoreError {
        match self {
            Failure::Content(what) => StoreError::Corrupt { file, what },
            Failure::Newer(what) => StoreError::Newer { file, what },
            Failure::Database(redb::Error::Io(error))
                if error.kind() != io::ErrorKind::InvalidData
                    && error.kind() != io::ErrorKind::UnexpectedEof =>
            {
                StoreError::Io { file, doing, why: error.to_string() }
            }
            Failure::Database(redb::Error::PreviousIo) => StoreError::Io {
                file,
                doing,
                why: "an earlier write failed; the store must be reopened".into(),
            },
            Failure::Database(redb::Error::DatabaseClosed) => StoreError::Closed { file },
            Failure::Database(error) => StoreError::Corrupt { file, what: error.to_string() },
        }
    }
}

/// Reads one row of `meta` or `snapshot`.
pub(crate) fn read_row<T: DeserializeOwned>(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    place: &str,
    key: &str,
) -> Result<Option<T>, Failure> {
    let Some(row) = table.get(key)? else { return Ok(None) };
    format::decode(place, key.as_bytes(), row.value()).map(Some).map_err(|why| {
        let what = format!("row `{key}` of table `{place}`: {why}");
        Failure::undecodable(place, key.as_bytes(), row.value(), what)
    })
}

/// Reads one row of `log`.
pub(crate) fn read_entry(index: u64, row: &[u8]) -> Result<StoredEntry, Failure> {
    let bad = |why: String| Failure::Content(format!("log entry {index}: {why}"));
    let key = index.to_be_bytes();
    let entry: StoredEntry = format::decode("log", &key, row).map_err(|why| {
        Failure::undecodable("log", &key, row, format!("log entry {index}: {why}"))
    })?;
    match entry.id.index == index {
        true => Ok(entry),
        false => Err(bad(format!("the row contains entry {}", entry.id.index))),
    }
}

/// A write transaction.
pub(crate) struct Write<'a>(&'a WriteTransaction);

impl<'a> Write<'a> {
    /// Wraps `transaction`.
    pub fn of(transaction: &'a WriteTransaction) -> Self {
        Self(transaction)
    }

    /// Writes a row of `meta`.
    pub fn meta<T: Serialize>(&self, key: &'static str, value: &T) -> Result<(), Failure> {
        let row = format::encode("meta", key.as_bytes(), value).map_err(Failure::Content)?;
        self.0.open_table(META)?.insert(key, row.as_slice())?;
        Ok(())
    }

    /// Writes the snapshot, unless a newer one exists.
    pub fn snapshot(&self, snapshot: &StoredSnapshot) -> Result<(), Failure> {
        let mut table = self.0.open_table(SNAPSHOT)?;
        let present: Option<StoredSnapshot> = read_row(&table, "snapshot", CURRENT)?;
        if present.is_some_and(|present| present.last > snapshot.last) {
            return Ok(());
        }
        let row =
            format::encode("snapshot", CURRENT.as_bytes(), snapshot).map_err(Failure::Content)?;
        table.insert(CURRENT, row.as_slice())?;
        Ok(())
    }

    /// Writes log entries.
    pub fn entries(&self, entries: &[StoredEntry]) -> Result<(), Failure> {
        let mut table = self.0.open_table(LOG)?;
        for entry in entries {
            let index = entry.id.index;
            let row =
                format::encode("log", &index.to_be_bytes(), entry).map_err(Failure::Content)?;
            table.insert(index, row.as_slice())?;
        }
        Ok(())
    }

    /// Writes a log row without encoding it.
    #[cfg(test)]
    pub fn raw_entry(&self, index: u64, row: &[u8]) -> Result<(), Failure> {
        self.0.open_table(LOG)?.insert(index, row)?;
        Ok(())
    }

    /// Removes log entries.
    pub fn remove_entries(&self, range: impl KeyRange<u64>) -> Result<(), Failure> {
        self.0.open_table(LOG)?.retain_in(range, |_, _| false)?;
        Ok(())
    }

    /// Creates the tables, so that readers can open them.
    pub fn make_tables(&self) -> Result<(), Failure> {
        self.0.open_table(LOG)?;
        self.0.open_table(META)?;
        self.0.open_table(SNAPSHOT)?;
        Ok(())
    }
}

impl Store {
    /// Wraps an open and validated database.
    pub fn new(
        file: PathBuf,
        seal: Box<dyn SealFile>,
        database: Database,
        content: &Content,
    ) -> Self {
        let upto = content.snapshot.as_ref().and_then(|snapshot| snapshot.last);
        Self {
            file,
            seal,
            database: RwLock::new(Some(database)),
            commits: Mutex::new(content.commits),
            promised: AtomicU64::new(content.promised.0),
            longest_grant_ms: AtomicU64::new(content.longest_grant_ms),
            snapshots: watch::Sender::new(Snapshots { upto, failed: false }),
        }
    }

    /// The state of the snapshot on disk. It is updated directly after each write.
    pub fn snapshots(&self) -> watch::Receiver<Snapshots> {
        self.snapshots.subscribe()
    }

    /// Writes the snapshot, unless a newer one exists, and notifies the watchers.
    pub fn write_snapshot(&self, snapshot: &StoredSnapshot) -> Result<(), StoreError> {
        let written = self.write(|write| write.snapshot(snapshot));
        self.snapshots.send_modify(|known| match &written {
            Ok(()) => known.upto = known.upto.max(snapshot.last),
            Err(_) => known.failed = true,
        });
        written
    }

    fn seal_error(&self, doing: &'static str, error: io::Error) -> StoreError {
        StoreError::Io { file: self.file.with_file_name(SEAL), doing, why: error.to_string() }
    }

    fn commits(&self) -> MutexGuard<'_, u64> {
        // The number is updated last, so it stays correct after a panic.
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Runs `work` on the open database.
    fn with<T>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&Database) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        let guard = self.database.read().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = guard.as_ref() else {
            return Err(StoreError::Closed { file: self.file.clone() });
        };
        work(database).map_err(|failure| failure.about(self.file.clone(), doing))
    }

    /// Runs `work` in one write transaction, which is on disk when this returns.
    pub fn write(
        &self,
        work: impl FnOnce(&Write<'_>) -> Result<(), Failure>,
    ) -> Result<(), StoreError> {
        let mut commits = self.commits();
        let next = *commits + 1;
        self.with("write", |database| {
            let mut transaction = database.begin_write()?;
            transaction.set_durability(Durability::Immediate)?;
            let write = Write::of(&transaction);
            work(&write)?;
            write.meta(COMMITS, &next)?;
            transaction.commit()?;
            Ok(())
        })?;
        *commits = next;
        let seal = seal_bytes(next);
        self.seal.write(&seal).map_err(|error| self.seal_error("write", error))
    }

    fn read<T>(
        &self,
        work: impl FnOnce(&ReadTransaction) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        self.with("read", |database| work(&database.begin_read()?))
    }

    /// A row of `meta`.
    pub fn meta<T: DeserializeOwned>(&self, key: &'static str) -> Result<Option<T>, StoreError> {
        self.read(|transaction| read_row(&transaction.open_table(META)?, "meta", key))
    }

    /// The vote.
    pub fn vote(&self) -> Result<Option<StoredVote>, StoreError> {
        self.meta(VOTE)
    }

    /// The snapshot.
    pub fn snapshot(&self) -> Result<Option<StoredSnapshot>, StoreError> {
        self.read(|transaction| read_row(&transaction.open_table(SNAPSHOT)?, "snapshot", CURRENT))
    }

    /// The last purged entry and the last entry. For an empty log, both are the last purged entry.
    pub fn last(&self) -> Result<(Option<StoredLogId>, Option<StoredLogId>), StoreError> {
        self.read(|transaction| {
            let purged = read_row(&transaction.open_table(META)?, "meta", PURGED)?;
            let table = transaction.open_table(LOG)?;
            let last = match table.last()? {
                Some((index, row)) => Some(read_entry(index.value(), row.value())?.id),
                None => purged,
            };
            Ok((purged, last))
        })
    }

    /// The entries in `range`. With `limited`, at least one entry and at most [`READ_BYTES_MAX`].
    pub fn entries(
        &self,
        range: impl KeyRange<u64>,
        limited: bool,
    ) -> Result<Vec<StoredEntry>, StoreError> {
        self.read(|transaction| {
            let table = transaction.open_table(LOG)?;
            let mut entries = vec![];
            let mut bytes = 0;
            for row in table.range(range)? {
                let (index, row) = row?;
                bytes += row.value().len();
                if limited && bytes > READ_BYTES_MAX && !entries.is_empty() {
                    break;
                }
                entries.push(read_entry(index.value(), row.value())?);
            }
            Ok(entries)
        })
    }

    /// The highest generation promised.
    pub fn promised(&self) -> Generation {
        Generation(self.promised.load(Ordering::SeqCst))
    }

    /// Raises the promise, on disk first.
    pub fn promise(&self, generation: Generation) -> Result<(), StoreError> {
        if generation <= self.promised() {
            return Ok(());
        }
        self.write(|write| {
            // Check again under the write lock, because a concurrent promise may be higher.
            let highest = generation.max(self.promised());
            write.meta(PROMISED, &highest)
        })?;
        self.promised.fetch_max(generation.0, Ordering::SeqCst);
        Ok(())
    }

    /// The longest lease that this member may have granted, ms.
    pub fn longest_grant_ms(&self) -> u64 {
        self.longest_grant_ms.load(Ordering::SeqCst)
    }

    /// Writes the longest lease that this member grants from now on.
    pub fn set_longest_grant_ms(&self, longest_ms: u64) -> Result<(), StoreError> {
        self.write(|write| write.meta(LONGEST_GRANT_MS, &longest_ms))?;
        self.longest_grant_ms.store(longest_ms, Ordering::SeqCst);
        Ok(())
    }

    /// Forces the seal to disk.
    pub fn sync_seal(&self) -> Result<(), StoreError> {
        self.seal.sync().map_err(|error| self.seal_error("sync", error))
    }

    /// Closes the files after the running operations finish. Later operations fail.
    pub fn close(&self) {
        let _commits = self.commits();
        let taken = self.database.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(database) = taken {
            if let Err(error) = database.close() {
                tracing::warn!(file = %self.file.display(), %error, "the store did not close cleanly");
            }
            if let Err(error) = self.seal.sync() {
                tracing::warn!(file = %self.file.display(), %error, "could not sync the seal file");
            }
        }
    }
}

const SEAL_LENGTH: usize = 13;

/// Version, crc32c of what follows, number of commits; all little endian.
pub(crate) fn seal_bytes(commits: u64) -> [u8; SEAL_LENGTH] {
    let number = commits.to_le_bytes();
    let mut bytes = [1; SEAL_LENGTH];
    bytes[1..5].copy_from_slice(&crc32c::crc32c(&number).to_le_bytes());
    bytes[5..].copy_from_slice(&number);
    bytes
}

/// The number of commits that a seal records. `None` if the seal is absent or torn.
pub(crate) fn seal_number(bytes: &[u8]) -> Option<u64> {
    let number: [u8; 8] = bytes.get(5..SEAL_LENGTH)?.try_into().ok()?;
    let number = u64::from_le_bytes(number);
    (bytes.get(..SEAL_LENGTH)? == seal_bytes(number)).then_some(number)
}
