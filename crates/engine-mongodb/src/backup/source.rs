//! Reads the majority-committed oplog of the primary.

use super::{
    MongoServer,
    entry::{commit_of, lsn, timestamp},
    job_error,
};
use crate::{Connection, client::flag, cursor::Cursor};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use bson::{Document, Timestamp, doc};
use bytes::Bytes;
use sempre_backup_jobs::Error;
use sempre_backup_log::{Commit, Event, LogSource};
use std::time::{Duration, Instant};

pub const OPLOG: &str = "oplog.rs";
/// How long the server waits for new entries before it returns an empty batch, ms.
const AWAIT_MS: i32 = 250;
/// The interval between reports of the primary's position.
const POSITION_INTERVAL: Duration = Duration::from_millis(500);
/// The largest part of a body.
const PART_BYTES: usize = 1 << 20;

/// The first entry of the oplog that matches, or the last if `direction` is -1.
async fn one_entry(
    connection: &mut Connection,
    filter: Document,
    direction: i32,
) -> Result<Option<Commit>> {
    let find = doc! {
        "find": OPLOG, "filter": filter, "sort": { "$natural": direction },
        "projection": { "ts": 1, "t": 1, "wall": 1 }, "limit": 1, "singleBatch": true,
    };
    let entry = Cursor::open(connection, "local", find).await?.buffered();
    entry.map(|entry| commit_of(&entry)).transpose()
}

/// The last entry of a server's oplog.
pub async fn last_entry(connection: &mut Connection) -> Result<Commit> {
    one_entry(connection, doc! {}, -1).await?.context("the oplog is empty")
}

/// Whether a server's oplog has this entry. `None` if the oplog begins later.
pub async fn has(connection: &mut Connection, commit: &Commit) -> Result<Option<bool>> {
    // The server seeks to a timestamp only in a forward scan.
    let found = one_entry(connection, doc! { "ts": { "$gte": timestamp(commit.lsn) } }, 1).await?;
    if found.is_some_and(|found| found.state == commit.state) {
        return Ok(Some(true));
    }
    let first = one_entry(connection, doc! {}, 1).await?;
    Ok(first.filter(|first| first.lsn <= commit.lsn).map(|_| false))
}

async fn last_until(connection: &mut Connection, stamp: Timestamp) -> Result<Option<Commit>> {
    // A backward scan reads every later entry, and a majority may lag by millions.
    let found = one_entry(connection, doc! { "ts": { "$gte": stamp } }, 1).await?;
    if found.as_ref().is_some_and(|found| found.lsn == lsn(stamp)) {
        return Ok(found);
    }
    one_entry(connection, doc! { "ts": { "$lte": stamp } }, -1).await
}

/// The [`LogSource`] of MongoDB.
pub struct Oplog {
    connection: Connection,
    cursor: Option<Cursor>,
    /// The rest of the current entry, and its position.
    current: Option<(Bytes, Commit)>,
    reported: Instant,
}

impl Oplog {
    pub async fn open(server: &MongoServer) -> Result<Self> {
        let connection = server.primary().await?;
        let mut oplog = Self { connection, cursor: None, current: None, reported: Instant::now() };
        // A secondary may lack entries, which would count as discarded.
        oplog.committed().await?;
        Ok(oplog)
    }

    /// The timestamp of the last majority-committed entry. Fails on a server that is no primary.
    async fn committed(&mut self) -> Result<Timestamp> {
        let hello = self.connection.admin(doc! { "hello": 1 }).await?;
        ensure!(flag(&hello, "isWritablePrimary"), "the server is not the primary");
        let optime = hello.get_document("lastWrite")?.get_document("majorityOpTime");
        Ok(optime.context("no write has reached a majority yet")?.get_timestamp("ts")?)
    }

    async fn tail(&mut self, after: &Commit) -> Result<bool> {
        let find = doc! {
            "find": OPLOG, "filter": { "ts": { "$gte": timestamp(after.lsn) } },
            "tailable": true, "awaitData": true, "readConcern": { "level": "majority" },
        };
        self.cursor = Some(Cursor::open(&mut self.connection, "local", find).await?);
        loop {
            if let Some(first) = self.entry().await? {
                return Ok(commit_of(&first)?.state == after.state);
            }
            // A new primary learns the commit point only after its own first write.
            self.committed().await?;
        }
    }

    /// The next entry, or `None` if none has arrived for a moment.
    async fn entry(&mut self) -> Result<Option<Bytes>> {
        let cursor = self.cursor.as_mut().context("the oplog is not being read")?;
        if let Some(entry) = cursor.buffered() {
            return Ok(Some(entry));
        }
        let is_open = cursor.fetch(&mut self.connection, doc! { "maxTimeMS": AWAIT_MS }).await?;
        ensure!(is_open, "the primary closed the cursor on its oplog");
        Ok(cursor.buffered())
    }

    async fn event(&mut self) -> Result<Event> {
        loop {
            if let Some((mut rest, commit)) = self.current.take() {
                if rest.is_empty() {
                    return Ok(Event::Commit(commit));
                }
                // A slice would keep its whole batch in memory while it waits in the queue.
                let part = Bytes::copy_from_slice(&rest.split_to(rest.len().min(PART_BYTES)));
                self.current = Some((rest, commit));
                return Ok(Event::Data(part));
            }
            if self.reported.elapsed() >= POSITION_INTERVAL {
                let position = lsn(self.committed().await?);
                self.reported = Instant::now();
                return Ok(Event::Primary(position));
            }
            if let Some(entry) = self.entry().await? {
                let commit = commit_of(&entry)?;
                self.current = Some((entry, commit));
            }
        }
    }
}

#[async_trait]
impl LogSource for Oplog {
    async fn position(&mut self) -> Result<Commit, Error> {
        let found = async {
            let stamp = self.committed().await?;
            last_until(&mut self.connection, stamp)
                .await?
                .context("no write has reached a majority yet")
        };
        found.await.map_err(job_error)
    }

    async fn has(&mut self, commit: &Commit) -> Result<bool, Error> {
        Ok(has(&mut self.connection, commit).await.map_err(job_error)?.unwrap_or(true))
    }

    async fn follow(&mut self, after: &Commit) -> Result<bool, Error> {
        self.tail(after).await.map_err(job_error)
    }

    async fn next(&mut self) -> Result<Event, Error> {
        self.event().await.map_err(job_error)
    }
}
