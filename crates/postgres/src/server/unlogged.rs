//! Finds unlogged tables and sequences, whose contents are not in the WAL.
//!
//! Each has a file that ends in `_init`, so only the databases with such a file are visited. The
//! queries take no lock on a user's relation.

use crate::{Instance, Result, Session, Upstream, server::roles::DATABASE};
use nix::unistd::{User, geteuid};
use sempre_model::unreplicated::{Unreplicated, sample};
use std::{fs, path::Path};
use tokio_postgres::Config;

const DATABASES: &str = "WITH dirs (dir) AS (SELECT 'base' UNION ALL \
      SELECT format('pg_tblspc/%s/%s', space, version) FROM pg_ls_dir('pg_tblspc') space, \
        pg_ls_dir('pg_tblspc/' || space, true, false) version WHERE starts_with(version, 'PG_')) \
    SELECT datname, datallowconn FROM pg_database d WHERE datconnlimit <> -2 AND EXISTS ( \
      SELECT FROM dirs, pg_ls_dir(dir || '/' || d.oid, true, false) file \
      WHERE right(file, 5) = '_init') ORDER BY 1";

/// The sequence of an unlogged table's column is not listed, because it follows its table.
const RELATIONS: &str = "SELECT format('%I.%s', current_database(), c.oid::regclass), relkind = 'S' \
    FROM pg_class c WHERE relpersistence = 'u' AND relkind IN ('r', 'S') \
      AND CASE relpersistence WHEN 'u' THEN (pg_stat_file(pg_relation_filepath(c.oid), true)).size > 0 END \
      AND coalesce(obj_description(c.oid, 'pg_class'), '') NOT LIKE '%sempre:disposable%' \
      AND NOT EXISTS (SELECT FROM pg_depend JOIN pg_class t ON t.oid = refobjid \
        WHERE c.relkind = 'S' AND classid = 'pg_class'::regclass AND objid = c.oid \
        AND refclassid = classid AND t.relpersistence = 'u') ORDER BY 1";

const REMEDY: &str = "run `ALTER TABLE ... SET LOGGED`, or put `sempre:disposable` into the comment of an object \
     whose contents may be lost";

fn object(kind: &str, name: String) -> Unreplicated {
    Unreplicated { survives_restart: true, ..Unreplicated::new(kind, name, REMEDY) }
}

/// Lists the unlogged objects with contents. `connect` logs in to one database of the server.
pub(crate) async fn search<F>(connect: impl Fn(String) -> F) -> Result<Vec<Unreplicated>>
where
    F: Future<Output = Result<Session>>,
{
    let doing = "list its unlogged tables";
    let databases = connect(DATABASE.into()).await?.rows(doing, DATABASES, &[]).await?;
    let mut found = Vec::new();
    for row in databases {
        let (database, is_open): (String, bool) = (row.get(0)?, row.get(1)?);
        let session = if is_open { connect(database.clone()).await.ok() } else { None };
        let Some(session) = session else {
            found.push(object("unlogged tables of database", database));
            continue;
        };
        for row in session.rows(doing, RELATIONS, &[]).await? {
            let is_sequence: bool = row.get(1)?;
            let kind = if is_sequence { "unlogged sequence" } else { "unlogged table" };
            found.push(object(kind, row.get(0)?));
        }
    }
    Ok(sample(found))
}

/// Whether an unlogged relation has a file this many directories below `dir`.
fn has_init_fork(dir: &Path, depth: u8) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| match depth {
        0 => entry.file_name().as_encoded_bytes().ends_with(b"_init"),
        _ => has_init_fork(&entry.path(), depth - 1),
    })
}

impl Instance {
    async fn has_unlogged_files(&self) -> bool {
        let data = self.layout.data_dir.clone();
        let scan = move || {
            has_init_fork(&data.join("base"), 1) || has_init_fork(&data.join("pg_tblspc"), 3)
        };
        tokio::task::spawn_blocking(scan).await.unwrap_or(true)
    }

    /// The unlogged objects that have contents on this server. A standby has none.
    pub async fn unlogged(&self, password: &str) -> Result<Vec<Unreplicated>> {
        if self.is_standby_prepared() || !self.has_unlogged_files().await {
            return Ok(Vec::new());
        }
        search(|database| async move { self.plain_session(None, password, &database).await }).await
    }

    /// The unlogged objects that have contents on another server.
    pub async fn unlogged_on(
        &self,
        server: &Upstream,
        password: &str,
    ) -> Result<Vec<Unreplicated>> {
        search(
            |database| async move { self.plain_session(Some(server), password, &database).await },
        )
        .await
    }

    /// The unlogged objects of a server that is not adopted yet. Their names are known only if the
    /// server runs, and admits the owner of its files on its socket.
    pub async fn unlogged_before_adoption(&self) -> Vec<Unreplicated> {
        if !self.has_unlogged_files().await {
            return Vec::new();
        }
        let named = async {
            self.running_pid()?;
            let text = fs::read_to_string(self.layout.data_dir.join("postmaster.pid")).ok()?;
            let (port, socket) = (text.lines().nth(3)?.trim().parse().ok()?, text.lines().nth(4)?);
            let mut config = Config::new();
            config.host_path(socket).port(port).user(User::from_uid(geteuid()).ok()??.name);
            let connect = |database: String| {
                self.unmanaged_session(socket.into(), config.clone().dbname(database).clone())
            };
            search(connect).await.ok()
        };
        let unnamed = || vec![object("unlogged tables,", "which `sempre status` will name".into())];
        named.await.unwrap_or_else(unnamed)
    }
}
