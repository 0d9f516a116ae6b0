//! Replays the archived oplog with MongoDB's own crash recovery.
//!
//! A stand-alone server appends the entries to the restored oplog. The next start applies all
//! entries after the checkpoint, as a secondary would. That start must have a replica set: the
//! stand-alone recovery gives an index with the simple collation the collection's default instead.

use super::{
    entry::{commit_of, for_each_operation, timestamp},
    scratch::{Files, Scratch},
    seed::{put_config, stored_config},
    source::{OPLOG, last_entry},
};
use crate::{
    Connection,
    cursor::{Cursor, Inserter},
};
use anyhow::{Result, ensure};
use bson::{RawDocument, doc};
use sempre_backup_log::{Commit, Piece, Plan};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{BufRead, BufReader},
};

/// The ID of the log message "Completed oplog application for recovery".
const RECOVERY_COMPLETED: u64 = 21_536;

/// The only member during the recovery. No server can have this socket.
const NO_HOST: &str = "/dev/null/none.sock";

/// The UUIDs of the collections in which the replay inserts or deletes documents.
pub type Resized = BTreeSet<Vec<u8>>;

/// Brings restored files to the end of a plan. Returns a stand-alone server on them.
pub async fn run(files: &Files, plan: &Plan) -> Result<(Scratch, Resized)> {
    let mut server = files.start().await?;
    let resized = append(&mut server.private.connection, plan).await?;
    let config = stored_config(&mut server.private.connection).await?;
    let (set, members) = (config.get_str("_id")?, [doc! { "_id": 0, "host": NO_HOST }]);
    let isolated =
        doc! { "_id": set, "version": 1, "protocolVersion": 1_i64, "members": &members[..] };
    put_config(&mut server.private.connection, isolated).await?;
    server.stop().await?;
    let failed = |error| super::job_error(error).in_replay();
    let server = files.recover(set).await.map_err(failed)?;
    expect_applied(&server, plan).map_err(failed)?;
    server.stop().await?;
    let mut server = files.start().await?;
    put_config(&mut server.private.connection, config).await?;
    let (last, end) = (last_entry(&mut server.private.connection).await?, &plan.end);
    ensure!(last.state == end.state, "the restored oplog ends at {}, not at {}", last.id, end.id);
    Ok((server, resized))
}

/// The entries after the checkpoint that the restored oplog already has. They may have holes.
struct Present {
    cursor: Cursor,
    next: Option<Commit>,
}

impl Present {
    async fn open(connection: &mut Connection, plan: &Plan) -> Result<Self> {
        let last = last_entry(connection).await?.lsn.min(plan.end.lsn);
        let range = doc! { "$gt": timestamp(plan.label.start.lsn), "$lte": timestamp(last) };
        let find = doc! {
            "find": OPLOG, "filter": { "ts": range }, "projection": { "ts": 1, "t": 1, "wall": 1 },
            "noCursorTimeout": true,
        };
        let mut present =
            Self { cursor: Cursor::open(connection, "local", find).await?, next: None };
        present.advance(connection).await?;
        Ok(present)
    }

    async fn advance(&mut self, connection: &mut Connection) -> Result<()> {
        self.next =
            self.cursor.next(connection).await?.map(|entry| commit_of(&entry)).transpose()?;
        Ok(())
    }

    /// Whether the oplog has this archived entry. Fails if it has one that the archive lacks.
    async fn has(&mut self, connection: &mut Connection, commit: &Commit) -> Result<bool> {
        let Some(next) = self.next.as_ref().filter(|next| next.lsn <= commit.lsn) else {
            return Ok(false);
        };
        ensure!(
            next.state == commit.state,
            "the backup has the oplog entry {}, which the archive lacks. Restore another backup",
            next.id
        );
        self.advance(connection).await?;
        Ok(true)
    }
}

async fn append(connection: &mut Connection, plan: &Plan) -> Result<Resized> {
    let mut present = Present::open(connection, plan).await?;
    let mut inserter = Inserter::new("local", doc! { "insert": OPLOG });
    let (mut replay, mut entry, mut resized) = (plan.replay(), Vec::new(), Resized::new());
    while let Some(piece) = replay.next().await? {
        let commit = match piece {
            Piece::Data(part) => {
                entry.extend_from_slice(&part);
                continue;
            }
            Piece::Commit(commit) => commit,
        };
        for_each_operation(RawDocument::from_bytes(&entry)?, &mut |operation| {
            if matches!(operation.get_str("op")?, "i" | "d")
                && let Ok(uuid) = operation.get_binary("ui")
                && !resized.contains(uuid.bytes)
            {
                resized.insert(uuid.bytes.to_vec());
            }
            Ok(())
        })?;
        if !present.has(connection, &commit).await? {
            inserter.push(connection, &entry).await?;
        }
        entry.clear();
    }
    inserter.flush(connection).await?;
    // Recovery first removes the entries after this point.
    const POINT: &str = "oplogTruncateAfterPoint";
    let update =
        doc! { "q": { "_id": POINT }, "u": { POINT: timestamp(plan.end.lsn) }, "upsert": true };
    let command = doc! { "update": format!("replset.{POINT}"), "updates": [update] };
    connection.run("local", command).await?;
    Ok(resized)
}

/// Fails unless recovery has applied the oplog exactly up to the end of the plan.
fn expect_applied(server: &Scratch, plan: &Plan) -> Result<()> {
    // A server outside its set reports its position only in its log.
    let (end, mut applied) = (&plan.end, Value::Null);
    for line in BufReader::new(File::open(server.log_file())?).split(b'\n') {
        let mut entry: Value = serde_json::from_slice(&line?).unwrap_or_default();
        if entry["id"] == RECOVERY_COMPLETED {
            applied = entry["attr"]["applyThroughOpTime"]["ts"]["$timestamp"].take();
        }
    }
    let stamp = timestamp(end.lsn);
    ensure!(
        plan.transactions == 0 || applied == json!({ "t": stamp.time, "i": stamp.increment }),
        "MongoDB did not apply the oplog up to {}; it reports {applied}",
        end.id
    );
    Ok(())
}
