//! Runs MongoDB's `validate`: as the check of a drill, and to correct document counts.

use super::{
    catalog::{Collection, stored_collections},
    job_error,
    replay::Resized,
    scratch::Scratch,
};
use crate::{
    Connection,
    client::{flag, number},
};
use anyhow::{Result, ensure};
use async_trait::async_trait;
use bson::doc;
use sempre_backup_jobs::{Error, ScratchServer};
use sempre_model::text::abridged;
use std::path::{Path, PathBuf};
use tokio::{net::UnixStream, process::Command};

/// A restore reads at most this much data to correct document counts.
const RECOUNT_BYTES: i64 = 256 << 20;
/// The number of collections that a note names.
const NAMED_MAX: usize = 10;

async fn validate(connection: &mut Connection, collection: &Collection, full: bool) -> Result<()> {
    let command = doc! { "validate": &collection.name, "full": full };
    let reply = connection.run(&collection.database, command).await?;
    let errors = reply.get("errors").map(ToString::to_string).unwrap_or_default();
    ensure!(flag(&reply, "valid"), "{} is damaged: {errors}", collection.namespace());
    Ok(())
}

/// Validates every collection of the server that listens on `socket` without authentication.
pub async fn validate_server(socket: &Path) -> Result<()> {
    let mut connection = Connection::over(UnixStream::connect(socket).await?);
    connection.remove_timeout();
    for collection in stored_collections(&mut connection).await? {
        validate(&mut connection, &collection, true).await?;
    }
    Ok(())
}

/// Corrects the stored document counts, which recovery does not maintain. A capped collection
/// depends on its count, so it is always corrected. Returns a note if others were too large.
pub async fn recount(connection: &mut Connection, resized: &Resized) -> Result<Option<String>> {
    let mut sized = Vec::new();
    for collection in stored_collections(connection).await? {
        if resized.contains(&collection.uuid) {
            let command = doc! { "collStats": &collection.name };
            let stats = connection.run(&collection.database, command).await?;
            let bytes = number(&stats, "size").max(number(&stats, "storageSize"));
            sized.push((bytes.unwrap_or_default(), collection));
        }
    }
    sized.sort_by_key(|(bytes, _)| *bytes);
    let (mut read, mut left) = (0, Vec::new());
    for (bytes, collection) in sized {
        read += bytes;
        match read <= RECOUNT_BYTES || flag(&collection.options, "capped") {
            true => validate(connection, &collection, false).await?,
            false => left.push(collection.namespace()),
        }
    }
    Ok((!left.is_empty()).then(|| {
        format!(
            "as after a crash, estimatedDocumentCount is inexact until you run `validate` on {}",
            abridged(&left, NAMED_MAX)
        )
    }))
}

/// The server of a drill.
pub struct DrillServer {
    pub server: Scratch,
    /// The `sempre` binary.
    pub program: PathBuf,
}

#[async_trait]
impl ScratchServer for DrillServer {
    fn consistency_check(&self) -> Option<(String, Command)> {
        let mut command = Command::new(&self.program);
        command.arg("validate-mongodb").arg(self.server.socket());
        Some(("validate".to_owned(), command))
    }

    fn set_environment(&self, command: &mut Command) {
        command.env("MONGODB_URI", self.server.uri());
    }

    fn socket(&self) -> PathBuf {
        self.server.socket()
    }

    fn administrator(&self) -> (Option<String>, Option<String>) {
        (None, None)
    }

    async fn stop(self: Box<Self>) -> Result<(), Error> {
        self.server.stop().await.map_err(job_error)
    }
}
