//! Reads and inserts many documents without decoding them.

use crate::Connection;
use anyhow::{Context, Result};
use bson::{Document, RawDocument, doc};
use bytes::Bytes;
use std::collections::VecDeque;

/// An insert is sent when it has this size, or this many documents.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_DOCUMENTS: usize = 10_000;

/// A cursor of the server.
pub struct Cursor {
    database: String,
    collection: String,
    id: i64,
    batch: VecDeque<Bytes>,
}

impl Cursor {
    /// Runs a command that returns a cursor.
    pub async fn open(
        connection: &mut Connection,
        database: &str,
        command: Document,
    ) -> Result<Self> {
        let reply = connection.run_raw(database, command, &[]).await?;
        let namespace = RawDocument::from_bytes(&reply)?.get_document("cursor")?.get_str("ns")?;
        let (database, collection) = namespace.split_once('.').context("invalid namespace")?;
        let (database, collection) = (database.to_owned(), collection.to_owned());
        let mut cursor = Self { database, collection, id: 0, batch: VecDeque::new() };
        cursor.load(&reply, "firstBatch")?;
        Ok(cursor)
    }

    /// Runs a command with a small result, and decodes all its documents.
    pub async fn all(
        connection: &mut Connection,
        database: &str,
        command: Document,
    ) -> Result<Vec<Document>> {
        let (mut cursor, mut all) = (Self::open(connection, database, command).await?, Vec::new());
        while let Some(bytes) = cursor.next(connection).await? {
            all.push(Document::from_reader(&bytes[..])?);
        }
        Ok(all)
    }

    fn load(&mut self, reply: &Bytes, key: &str) -> Result<()> {
        let cursor = RawDocument::from_bytes(reply)?.get_document("cursor")?;
        self.id = cursor.get_i64("id")?;
        for value in cursor.get_array(key)? {
            let document = value?.as_document().context("a batch has only documents")?;
            self.batch.push_back(reply.slice_ref(document.as_bytes()));
        }
        Ok(())
    }

    /// The next document that has already arrived.
    pub fn buffered(&mut self) -> Option<Bytes> {
        self.batch.pop_front()
    }

    /// Fetches one batch, with further fields of `getMore`. Returns false at the end.
    pub async fn fetch(&mut self, connection: &mut Connection, options: Document) -> Result<bool> {
        if self.id == 0 {
            return Ok(false);
        }
        let mut command = doc! { "getMore": self.id, "collection": &self.collection };
        command.extend(options);
        self.load(&connection.run_raw(&self.database, command, &[]).await?, "nextBatch")?;
        Ok(true)
    }

    /// The next document, or `None` at the end.
    pub async fn next(&mut self, connection: &mut Connection) -> Result<Option<Bytes>> {
        while self.batch.is_empty() && self.fetch(connection, doc! {}).await? {}
        Ok(self.buffered())
    }
}

/// Inserts documents in batches, in their order.
pub struct Inserter {
    database: String,
    command: Document,
    batch: Vec<u8>,
    count: usize,
}

impl Inserter {
    /// `command` is an `insert` without its documents.
    pub fn new(database: &str, command: Document) -> Self {
        Self { database: database.to_owned(), command, batch: Vec::new(), count: 0 }
    }

    pub async fn push(&mut self, connection: &mut Connection, document: &[u8]) -> Result<()> {
        self.batch.extend_from_slice(document);
        self.count += 1;
        if self.batch.len() >= BATCH_BYTES || self.count >= BATCH_DOCUMENTS {
            self.flush(connection).await?;
        }
        Ok(())
    }

    pub async fn flush(&mut self, connection: &mut Connection) -> Result<()> {
        if self.count > 0 {
            connection.run_raw(&self.database, self.command.clone(), &self.batch).await?;
        }
        self.batch.clear();
        self.count = 0;
        Ok(())
    }
}
