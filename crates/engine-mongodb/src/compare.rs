//! Reads a MongoDB server for a comparison.
//!
//! All members read a range of `_id` at the same cluster time, so a mismatch is a difference. The
//! agent hashes the documents: `dbHash` locks the database and cannot read a range.

use crate::{
    Connection, Server,
    backup::catalog,
    client::{error_code, flag, text},
    cursor::Cursor,
};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use base64::{Engine, prelude::BASE64_STANDARD};
use bson::{Bson, Document, RawDocument, Timestamp, doc};
use sempre_engine::compare::{
    DataObject, DataReader, ITEMS_MAX, ObjectKind, Plan, Read, Reading, Select,
};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::{path::PathBuf, sync::Arc};
use tokio::net::UnixStream;

const NAMESPACE_NOT_FOUND: i64 = 26;
/// The documents that are hashed without letting other tasks run.
const BATCH_DOCUMENTS: i32 = 1_000;
/// The server ends a query of an agent that has died after this time.
const QUERY_LIMIT_MS: i32 = 60_000;

/// The server that is read.
enum Source {
    Member(Arc<Server>),
    /// The socket of a stand-alone server, which has no snapshot reads.
    Restored(PathBuf),
}

pub(crate) struct Reader {
    source: Source,
    connection: Option<Connection>,
}

impl Reader {
    pub(crate) fn new(server: Arc<Server>) -> Self {
        Self { source: Source::Member(server), connection: None }
    }

    pub(crate) fn restored(socket: PathBuf) -> Self {
        Self { source: Source::Restored(socket), connection: None }
    }

    async fn connection(&mut self) -> Result<&mut Connection> {
        let mut connection = match (self.connection.take(), &self.source) {
            (Some(connection), _) => connection,
            (None, Source::Member(server)) => server.session().await?,
            (None, Source::Restored(socket)) => {
                Connection::over(UnixStream::connect(socket).await?)
            }
        };
        // The agent limits each request of a comparison.
        connection.remove_timeout();
        Ok(self.connection.insert(connection))
    }

    async fn all(&mut self, database: &str, command: Document) -> Result<Vec<Document>> {
        match Cursor::all(self.connection().await?, database, command).await {
            Err(error) if error_code(&error) == Some(NAMESPACE_NOT_FOUND) => Ok(Vec::new()),
            result => result,
        }
    }

    async fn collection(&mut self, object: &DataObject) -> Result<Option<Document>> {
        let command = doc! { "listCollections": 1, "filter": { "name": &object.table } };
        Ok(self.all(&object.database, command).await?.pop())
    }

    /// The time of the last applied write (`opTime`) or majority write (`majorityOpTime`).
    async fn last_write(&mut self, kind: &str) -> Result<Timestamp> {
        let hello = self.connection().await?.admin(doc! { "hello": 1 }).await?;
        let last = hello.get_document("lastWrite").context("the server does not replicate")?;
        Ok(last.get_document(kind)?.get_timestamp("ts")?)
    }

    async fn accounts(&mut self) -> Result<Reading> {
        let mut reading = Reading::default();
        for (kind, collection) in [("user", "system.users"), ("role", "system.roles")] {
            for account in self.all("admin", doc! { "find": collection }).await? {
                reading.add(&format!("{kind} {}", text(&account, "_id")), account.to_vec()?);
            }
        }
        Ok(reading)
    }

    async fn definition(&mut self, object: &DataObject) -> Result<Reading> {
        let mut reading = Reading::default();
        let Some(collection) = self.collection(object).await? else { return Ok(reading) };
        reading.add("the collection", text(&collection, "type"));
        add_options(&mut reading, "the collection", collection.get_document("options")?);
        if text(&collection, "type") != "view" {
            for index in self.all(&object.database, doc! { "listIndexes": &object.table }).await? {
                let name = format!("the collection's index {}", text(&index, "name"));
                add_options(&mut reading, &name, &index);
            }
        }
        Ok(reading)
    }

    async fn rows(&mut self, read: &Read) -> Result<Reading> {
        let mut find = decode(&read.chunk)?;
        if matches!(self.source, Source::Restored(_)) {
            find.remove("readConcern");
        }
        let is_exact = find.contains_key("readConcern");
        if is_exact {
            find.get_document_mut("readConcern")?.insert("atClusterTime", time(&read.position)?);
        }
        if matches!(read.select, Select::Any) {
            find.remove("max");
            find.insert("limit", 1);
        }
        let mut reading = Reading { is_exact, ..Reading::default() };
        let connection = self.connection().await?;
        let mut cursor = Cursor::open(connection, &read.object.database, find).await?;
        loop {
            while let Some(document) = cursor.buffered() {
                add_document(&mut reading, &read.select, &document)?;
            }
            ensure!(reading.digests.len() <= ITEMS_MAX, "too many documents need a closer look");
            if !cursor.fetch(connection, doc! { "batchSize": BATCH_DOCUMENTS }).await? {
                return Ok(reading);
            }
        }
    }
}

/// Adds options regardless of their order, and without those that have no effect.
fn add_options(reading: &mut Reading, name: &str, options: &Document) {
    for (key, value) in options {
        let is_void = matches!(
            (key.as_str(), value.as_str()),
            ("ns" | "background", _)
                | ("validationLevel", Some("strict"))
                | ("validationAction", Some("error"))
        );
        if !is_void && *value != Bson::Boolean(false) {
            reading.add(name, format!("{key}: {value}"));
        }
    }
}

/// Only a capped collection is read by item. An item's name is a hash of the `_id`.
fn add_document(reading: &mut Reading, select: &Select, document: &[u8]) -> Result<()> {
    let id = || {
        let id = format!("{:?}", RawDocument::from_bytes(document)?.get("_id")?);
        anyhow::Ok(u64::from_le_bytes(Sha256::digest(id)[..8].try_into()?))
    };
    let name = match select {
        Select::Any => {
            reading.add("", "");
            None
        }
        Select::Total => Some(String::new()),
        Select::Buckets(count) => Some((id()? % count).to_string()),
        Select::InBuckets(count, buckets) => {
            Some(id()?).filter(|id| buckets.contains(&(id % count))).map(|id| id.to_string())
        }
        Select::Items(names) => Some(id()?.to_string()).filter(|name| names.contains(name)),
    };
    if let Some(name) = name {
        reading.add(&name, document);
        reading.rows += 1;
    }
    Ok(())
}

fn time(position: &str) -> Result<Timestamp> {
    let (time, increment) = position.split_once(' ').context("invalid position")?;
    Ok(Timestamp { time: time.parse()?, increment: increment.parse()? })
}

fn encode(document: &Document) -> Result<Value> {
    Ok(BASE64_STANDARD.encode(document.to_vec()?).into())
}

fn decode(value: &Value) -> Result<Document> {
    let bytes = BASE64_STANDARD.decode(value.as_str().context("invalid chunk")?)?;
    Ok(Document::from_reader(&bytes[..])?)
}

#[async_trait]
impl DataReader for Reader {
    async fn databases(&mut self) -> Result<Vec<String>> {
        let mut names = catalog::databases(self.connection().await?).await?;
        names.retain(|name| name != "local" && name != "config");
        Ok(names)
    }

    async fn objects(&mut self, database: &str) -> Result<Vec<DataObject>> {
        let all = self.all(database, doc! { "listCollections": 1, "nameOnly": true }).await?;
        let mut objects = Vec::new();
        for collection in &all {
            let (name, kind) = (text(collection, "name"), text(collection, "type"));
            let is_internal = ["system.profile", "system.views"].contains(&name)
                || (database == "admin" && name.starts_with("system."));
            if is_internal {
                continue;
            }
            objects.push(DataObject::new(ObjectKind::Definition, database, name));
            let is_buckets =
                |c: &Document| text(c, "name").strip_prefix("system.buckets.") == Some(name);
            if kind == "collection" || (kind != "view" && !all.iter().any(is_buckets)) {
                objects.push(DataObject::new(ObjectKind::Rows, database, name));
            }
        }
        Ok(objects)
    }

    async fn position(&mut self, strict: bool) -> Result<String> {
        // A snapshot read would wait until its time is committed on a majority.
        let kind = if strict { "opTime" } else { "majorityOpTime" };
        let Timestamp { time, increment } = self.last_write(kind).await?;
        Ok(format!("{time} {increment}"))
    }

    async fn has_applied(&mut self, position: &str) -> Result<bool> {
        Ok(self.last_write("majorityOpTime").await? >= time(position)?)
    }

    async fn plan(&mut self, object: &DataObject, from: &Value, rows: u64) -> Result<Plan> {
        let Some(collection) = self.collection(object).await? else { return Ok(Plan::gone()) };
        if text(&collection, "type") != "collection" {
            return Ok(Plan::Skip("the server does not show how it stores the documents".into()));
        }
        let mut find = doc! { "find": &object.table, "maxTimeMS": QUERY_LIMIT_MS };
        let mut next = None;
        let options = collection.get_document("options")?;
        if collection.contains_key("idIndex") || options.contains_key("clusteredIndex") {
            // Index bounds span all types, which `$gte` does not.
            find.insert("hint", doc! { "_id": 1 });
            if !from.is_null() {
                find.insert("min", decode(from)?);
            }
            let mut bound = find.clone();
            bound.extend(
                doc! { "projection": { "_id": 1 }, "skip": i64::try_from(rows)?, "limit": 1 },
            );
            if let Some(first) = self.all(&object.database, bound).await?.pop() {
                next = Some(encode(&first)?);
                find.insert("max", first);
            }
        }
        if !flag(options, "capped") {
            find.insert("readConcern", doc! { "level": "snapshot" });
        }
        Ok(Plan::Chunk { chunk: encode(&find)?, next })
    }

    async fn read(&mut self, read: &Read) -> Result<Reading> {
        match read.object.kind {
            ObjectKind::Accounts => self.accounts().await,
            ObjectKind::Definition => self.definition(&read.object).await,
            ObjectKind::Rows => self.rows(read).await,
            // A database is only the sum of its collections.
            _ => Ok(Reading::default()),
        }
    }
}
