//! Data that only this server has: collections in the database `local`, and oplog entries that no
//! majority is known to have.

use crate::{Connection, Server, client::text, cursor::Cursor};
use anyhow::Result;
use bson::{Document, doc};
use sempre_member::clock;
use sempre_model::unreplicated::Unreplicated;
use std::path::{Path, PathBuf};
use tokio::{
    fs::{self, File},
    io::{AsyncWriteExt, BufWriter},
};

/// The server's own collections in `local`, including those that older versions have left.
const SERVER_NAMES: [&str; 5] = ["oplog.rs", "startup_log", "temp_oplog_buffer", "me", "slaves"];
const SERVER_PREFIXES: [&str; 2] = ["system.", "replset."];

/// The collections with documents that clients have created in `local`.
async fn local_collections(connection: &mut Connection) -> Result<Vec<String>> {
    let list = doc! { "listCollections": 1, "nameOnly": true };
    let mut names = Vec::new();
    for collection in Cursor::all(connection, "local", list).await? {
        let name = text(&collection, "name");
        let is_servers = SERVER_NAMES.contains(&name)
            || SERVER_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if is_servers || text(&collection, "type") == "view" {
            continue;
        }
        let first = doc! { "find": name, "limit": 1, "projection": { "_id": 1 } };
        if Cursor::open(connection, "local", first).await?.buffered().is_some() {
            names.push(name.to_owned());
        }
    }
    names.sort();
    Ok(names)
}

impl Server {
    /// See [`sempre_engine::Instance::unreplicated`].
    pub async fn unreplicated_collections(&self) -> Result<Vec<Unreplicated>> {
        // The connection is kept, because the server logs each new one.
        let kept = self.memory().search_session.take();
        let mut connection = match kept {
            Some(connection) => connection,
            None => self.session().await?,
        };
        let names = local_collections(&mut connection).await?;
        self.memory().search_session = Some(connection);
        let remedy = "move the documents to another database than `local`";
        let object = |name| Unreplicated::new("collection", format!("local.{name}"), remedy);
        Ok(names.into_iter().map(object).collect())
    }

    /// Saves what a clone would destroy, as BSON files. Returns their directory, if there are any.
    pub async fn save_before_clone(&self) -> Result<Option<PathBuf>> {
        let mut connection = self.session().await?;
        // The server may scan much of its oplog for one batch.
        connection.remove_timeout();
        // A majority has all entries up to the last stable checkpoint, and the server keeps all
        // later ones.
        let status = connection.admin(doc! { "replSetGetStatus": 1, "initialSync": 0 }).await?;
        let mut uncertain = doc! { "op": { "$ne": "n" } };
        if let Ok(stable) = status.get_timestamp("lastStableRecoveryTimestamp") {
            uncertain.insert("ts", doc! { "$gt": stable });
        }
        let (salvage, work) = (self.dir.salvage(), self.dir.salvage().join("clone.unfinished"));
        sempre_fs_util::remove(&work)?;
        let mut is_any = save(&mut connection, "oplog.rs", uncertain, &work).await?;
        for name in local_collections(&mut connection).await? {
            is_any |= save(&mut connection, &name, doc! {}, &work).await?;
        }
        if !is_any {
            return Ok(None);
        }
        let target = salvage.join(format!("clone-{}", clock::now_unix_ms()));
        fs::rename(&work, &target).await?;
        for dir in [&target, &salvage] {
            File::open(dir).await?.sync_all().await?;
        }
        Ok(Some(target))
    }
}

/// Writes the matching documents of a collection of `local`. Returns whether there were any.
async fn save(
    connection: &mut Connection,
    name: &str,
    filter: Document,
    dir: &Path,
) -> Result<bool> {
    let mut cursor =
        Cursor::open(connection, "local", doc! { "find": name, "filter": filter }).await?;
    let Some(first) = cursor.next(connection).await? else { return Ok(false) };
    fs::create_dir_all(dir).await?;
    let path = dir.join(format!("{}.bson", name.replace('%', "%25").replace('/', "%2F")));
    let mut file = BufWriter::new(File::create(path).await?);
    file.write_all(&first).await?;
    while let Some(document) = cursor.next(connection).await? {
        file.write_all(&document).await?;
    }
    file.flush().await?;
    file.get_ref().sync_all().await?;
    Ok(true)
}
