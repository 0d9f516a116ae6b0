//! The rehearsal of a major upgrade: `pg_upgrade` runs on a copy of the schema.
//!
//! `pg_dump` locks all tables that it dumps. A full lock table would fail it, and also the
//! statements of clients, so a database with many tables is dumped in parts.

use super::{Facts, Upgrade, check::output};
use crate::{Result, Settings};
use postgres_protocol::escape::escape_identifier;
use serde::Deserialize;
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

/// A part takes at most half of the lock table, and fits on a command line. The sequence of a column
/// is dumped with its table. Dependencies mostly follow the order of the OIDs.
const CONTENTS: &str = "SELECT json_build_object(\
    'part_size', least(4000, current_setting('max_locks_per_transaction')::int \
      * current_setting('max_connections')::int \
      / CASE WHEN current_setting('server_version_num')::int >= 190000 THEN 4 ELSE 2 END), \
    'large_objects', (SELECT count(*) FROM pg_largeobject_metadata), \
    'relations', ARRAY(SELECT json_build_array(nspname, relname) \
      FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
      WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't' \
      AND NOT (relkind = 'S' AND EXISTS (SELECT FROM pg_depend \
        WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype IN ('a', 'i'))) \
      ORDER BY c.oid))";

/// The options of a dump. The copy must not use the server's tablespaces or its publishers.
const SCHEMA: [&str; 4] = ["--schema-only", "--no-sync", "--no-tablespaces", "--no-subscriptions"];

/// What one database has.
#[derive(Deserialize)]
struct Contents {
    /// The number of relations that one dump may lock.
    part_size: usize,
    large_objects: u64,
    /// The schema and the name of each relation.
    relations: Vec<(String, String)>,
}

impl Upgrade {
    /// After [`Self::check`], runs `pg_upgrade` on a copy of the schema. Returns its duration.
    /// `step` receives the progress.
    pub async fn rehearse(
        &self,
        facts: &Facts,
        settings: &Settings,
        password: &str,
        step: impl Fn(&'static str),
    ) -> Result<Duration> {
        step("dumping the schema");
        let mut dumpall = self.old.admin_client("pg_dumpall", password);
        let (mut files, mut large_objects) = (vec![self.work.join("schema.sql")], Vec::new());
        for database in &facts.databases {
            let mut psql = self.old.admin_client("psql", password);
            psql.env("PGDATABASE", database).env("PGCLIENTENCODING", "UTF8");
            psql.args(["-XAt", "-c", CONTENTS]);
            let contents: Contents = serde_json::from_str(&output(psql, "").await?)
                .map_err(|error| self.refuse(format!("database {database}: {error}")))?;
            if contents.relations.len() > contents.part_size {
                dumpall.arg(format!("--exclude-database={}", escape_identifier(database)));
                self.dump_in_parts(database, &contents, password, &mut files).await?;
            }
            large_objects.push((database, contents.large_objects));
        }
        dumpall.args(SCHEMA).args(["--no-role-passwords", "-f"]).arg(&files[0]);
        output(dumpall, "").await?;

        step("loading a copy of the schema");
        let copy = self.work.join("schema");
        self.init(&self.old.installation, &copy, facts).await?;
        let old = self.private(&self.old.installation, &copy, settings).await?;
        let server = old.start_with(&[]).await?;
        // Errors are ignored, because the dump also creates the superuser that exists.
        let mut psql = old.psql();
        for file in &files {
            psql.arg("-f").arg(file);
        }
        output(psql, "").await?;
        // `pg_upgrade` also restores each large object, though not its contents.
        for (database, count) in large_objects.into_iter().filter(|(_, count)| *count > 0) {
            let create = format!("SELECT count(lo_create(0)) FROM generate_series(1, {count})");
            output(old.psql_in(database), &create).await?;
        }
        server.stop().await?;

        step("running pg_upgrade on the copy");
        let new = self.private(&self.new, &self.new_dir(), settings).await?;
        let began = Instant::now();
        self.run_pg_upgrade(&old, &new).await?;
        Ok(began.elapsed())
    }

    /// Dumps one database, and adds the scripts to `files` in the order in which they must run.
    async fn dump_in_parts(
        &self,
        database: &str,
        contents: &Contents,
        password: &str,
        files: &mut Vec<PathBuf>,
    ) -> Result<()> {
        let others = vec!["--create".to_owned(), "--exclude-table=*.*".to_owned()];
        let table = |(schema, name): &(String, String)| {
            format!("--table={}.{}", escape_identifier(schema), escape_identifier(name))
        };
        let parts = contents.relations.chunks(contents.part_size.max(1));
        let mut parts: Vec<Vec<String>> = parts.map(|p| p.iter().map(table).collect()).collect();
        // Tables need types and functions, and some of those need tables.
        parts.insert(0, others.clone());
        parts.push(others);
        for options in parts {
            let file = self.work.join(format!("schema-{}.sql", files.len()));
            let mut dump = self.old.admin_client("pg_dump", password);
            dump.env("PGDATABASE", database).args(SCHEMA).arg("-f").arg(&file);
            // The patterns have this encoding.
            dump.env("PGCLIENTENCODING", "UTF8").args(options);
            output(dump, "").await?;
            files.push(file);
        }
        Ok(())
    }
}
