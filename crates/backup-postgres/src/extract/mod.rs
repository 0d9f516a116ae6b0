//! Restores one table or database: starts a private server on the backup, dumps the object with
//! `pg_dump`, and loads the dump into the running cluster with `psql`.

mod client;
mod database;
mod live;
mod private;
mod search_path;
mod table;

use crate::{Restore, installation_for};
use client::Client;
use live::Live;
use private::Private;
use sempre_backup::Progress;
use sempre_backup_jobs::{
    Error, Result,
    undo::{Destination, Extracted, Extraction},
};
use std::sync::Arc;

/// See [`sempre_backup_jobs::BackupEngine::extract`].
pub(crate) async fn extract(
    request: &Extraction<'_>,
    progress: Arc<Progress>,
) -> Result<Extracted> {
    let Extraction { restore, database, table, destination } = request;
    let installation = installation_for(restore).await?;
    if let Some(program) = ["pg_dump", "psql"].iter().find(|p| !installation.program(p).is_file()) {
        return Err(Error::Refused(format!(
            "{} has no `{program}`: install the client programs of PostgreSQL {}, or name another directory with --bin-dir",
            installation.bin_dir.display(),
            installation.major
        )));
    }
    let (live, file) = match destination {
        Destination::Dump(file) => (None, file.clone()),
        Destination::Into { name, server } => {
            let live = Live { client: Client::new(&installation, server.decode()?), name };
            match table {
                Some(table) => live.check_table(database, table).await?,
                None => live.check_database().await?,
            }
            (Some(live), restore.target.join("dump.sql"))
        }
    };
    let restore = Restore::of(restore, &installation);
    let mut private = Private::with_database(restore, database, progress).await?;
    let mut notes = std::mem::take(&mut private.notes);
    let (client, of_database) = (&private.client, &private.client.of(database));
    let rows = match (table, &live) {
        (Some(table), None) => {
            table::dump(of_database, table, &file, &mut notes).await.map(|()| None)
        }
        (Some(table), Some(live)) => {
            table::copy(of_database, table, live, &file, &mut notes).await.map(Some)
        }
        (None, None) => database::dump(of_database, &file, &mut notes).await.map(|()| None),
        (None, Some(live)) => {
            database::copy(client, database, live, &file, &mut notes).await.map(Some)
        }
    };
    let rows = rows.map_err(|error| private.explain(error));
    let (backup, fetched_bytes) = private.stop().await;
    Ok(Extracted { backup, rows: rows?, fetched_bytes, notes })
}
