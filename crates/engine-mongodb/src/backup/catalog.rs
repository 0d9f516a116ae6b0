//! Lists the databases and collections of a server.

use crate::{
    Connection,
    client::{documents, text},
    cursor::Cursor,
};
use anyhow::Result;
use bson::{Bson, Document, doc};

/// The start of the name of the collection that stores a time series.
pub const BUCKETS: &str = "system.buckets.";

/// A collection, a time series or a view.
#[derive(Clone)]
pub struct Collection {
    pub database: String,
    pub name: String,
    /// `collection`, `timeseries` or `view`.
    pub kind: String,
    /// The options of `create`.
    pub options: Document,
    /// Empty for a time series and a view.
    pub uuid: Vec<u8>,
}

impl Collection {
    /// The name with its database.
    pub fn namespace(&self) -> String {
        format!("{}.{}", self.database, self.name)
    }

    /// The specifications of the indexes that are complete.
    pub async fn indexes(&self, connection: &mut Connection) -> Result<Vec<Document>> {
        let command = doc! { "listIndexes": &self.name, "includeBuildUUIDs": true };
        let mut all = Cursor::all(connection, &self.database, command).await?;
        all.retain(|index| !index.contains_key("buildUUID"));
        Ok(all)
    }
}

pub async fn databases(connection: &mut Connection) -> Result<Vec<String>> {
    let reply = connection.admin(doc! { "listDatabases": 1, "nameOnly": true }).await?;
    Ok(documents(&reply, "databases").map(|entry| text(entry, "name").to_owned()).collect())
}

pub async fn collections(connection: &mut Connection, database: &str) -> Result<Vec<Collection>> {
    let all = Cursor::all(connection, database, doc! { "listCollections": 1 }).await?;
    let collection = |entry: &Document| Collection {
        database: database.to_owned(),
        name: text(entry, "name").to_owned(),
        kind: text(entry, "type").to_owned(),
        options: entry.get_document("options").cloned().unwrap_or_default(),
        uuid: match entry.get_document("info").ok().and_then(|info| info.get("uuid")) {
            Some(Bson::Binary(uuid)) => uuid.bytes.clone(),
            _ => Vec::new(),
        },
    };
    Ok(all.iter().map(collection).collect())
}

/// The collections of all databases that store documents themselves, except those in `local`.
pub async fn stored_collections(connection: &mut Connection) -> Result<Vec<Collection>> {
    let mut all = Vec::new();
    for database in databases(connection).await?.iter().filter(|name| *name != "local") {
        all.extend(collections(connection, database).await?);
    }
    all.retain(|collection| collection.kind == "collection");
    Ok(all)
}
