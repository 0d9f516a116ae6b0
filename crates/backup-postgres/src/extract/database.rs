//! Dumps a whole database, and loads it under a new name.
//!
//! CREATE DATABASE cannot be rolled back. So the copy is loaded under a temporary name and renamed
//! at the end. The command holds an advisory lock whose key is in that name, so a later command can
//! tell a leftover from a restore in progress.

use super::{
    client::Client,
    live::{Live, load_failed},
    search_path,
    table::recomputed,
};
use postgres_protocol::escape::escape_identifier;
use sempre_backup_jobs::Result;
use std::{
    hash::{BuildHasher, RandomState},
    path::Path,
    process::Stdio,
};

/// The temporary name is this prefix and the key in hexadecimal.
const PREFIX: &str = "sempre_restore_";

/// Writes a script that can be loaded into any empty database.
pub(super) async fn dump(private: &Client, file: &Path, notes: &mut Vec<String>) -> Result<()> {
    notes.extend(omissions(private).await?);
    private.dump(file, &[] as &[&str]).await
}

/// Creates the database in the running cluster, and returns the number of rows.
pub(super) async fn copy(
    private: &Client,
    database: &str,
    live: &Live<'_>,
    file: &Path,
    notes: &mut Vec<String>,
) -> Result<u64> {
    notes.extend(omissions(&private.of(database)).await?);
    let key = RandomState::new().hash_one(database) >> 1;
    let (temporary, old) = (format!("{PREFIX}{key:016x}"), escape_identifier(database));
    let other = private.of(if database == "postgres" { "template1" } else { "postgres" });
    other
        .execute(&format!(
            "ALTER DATABASE {old} IS_TEMPLATE false; ALTER DATABASE {old} RENAME TO {temporary};"
        ))
        .await?;
    private.of(&temporary).dump(file, &["--create"]).await?;

    let lock = live.session().await?;
    lock.execute(&format!("SELECT pg_advisory_lock({key})")).await.map_err(crate::Error::from)?;
    let leftovers = format!(
        "SELECT format('DROP DATABASE IF EXISTS %I WITH (FORCE)', datname) FROM pg_database \
         WHERE datname ~ '^{PREFIX}[0-9a-f]{{16}}$' AND NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' \
           AND datname = '{PREFIX}' || lpad(to_hex(classid::int8), 8, '0') || lpad(to_hex(objid::int8), 8, '0')) \\gexec"
    );
    live.client.execute(&leftovers).await?;
    let mut loader = live.client.clone();
    loader.application = temporary.clone();
    let mut unfinished = Unfinished { client: &live.client, name: Some(&temporary) };
    let mut loaded = loader.load(&[], file, &["--command=ANALYZE"]).await;
    if search_path::is_needed(&loaded) {
        let source = private.of(&temporary);
        notes.push(search_path::set(file, &source, search_path::Schemas::All).await?);
        loader.execute(&format!("DROP DATABASE IF EXISTS {temporary} WITH (FORCE);")).await?;
        loaded = loader.load(&[], file, &["--command=ANALYZE"]).await;
    }
    let rows = loaded.map_err(load_failed)?;
    loader
        .execute(&format!("ALTER DATABASE {temporary} RENAME TO {};", escape_identifier(live.name)))
        .await?;
    unfinished.name = None;
    Ok(rows)
}

/// What a dump of the database lacks.
async fn omissions(private: &Client) -> Result<Vec<String>> {
    let changed = recomputed(private, "SELECT oid FROM pg_class WHERE oid >= 16384").await?;
    let lacking = private
        .texts(
            "SELECT format('subscription %I was left out', subname) FROM pg_subscription \
               JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database() \
             UNION ALL SELECT 'unlogged tables are empty, because backups do not contain their rows' \
               WHERE EXISTS (SELECT FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u') \
             UNION ALL SELECT 'materialized views are refreshed, so they can differ from those at the target: ' \
               || string_agg(oid::regclass::text, ', ') FROM pg_class WHERE relkind = 'm' AND relispopulated \
               HAVING count(*) > 0",
        )
        .await?;
    Ok([lacking, changed].concat())
}

/// Drops the temporary database after an error or an interruption.
struct Unfinished<'a> {
    client: &'a Client,
    name: Option<&'a str>,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        let Some(name) = self.name else { return };
        // The loader's backend may still be creating the database.
        let terminate = format!(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = '{name}'"
        );
        let drop = format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)");
        let mut psql = self.client.psql();
        psql.args(["--command", &terminate, "--command", &drop]).stdin(Stdio::null());
        if !psql.output().is_ok_and(|output| output.status.success()) {
            eprintln!(
                "warning: the unfinished database {name} may remain; the next restore of a database drops it"
            );
        }
    }
}
