//! Loads a backup into empty data nodes, and checks the result.

use super::manifest::{Manifest, part_dir};
use crate::{
    config::TOOL_IDS,
    definitions,
    programs::{self, Programs, RESTORE},
    sql_node::identifier,
};
use anyhow::{Context, Result, ensure};
use sempre_model::ndb::Place;
use sempre_mysql::Session;
use std::{path::Path, time::Duration};

/// The cluster into which a backup is loaded.
pub struct Target<'a> {
    pub programs: &'a Programs,
    pub manager: &'a Place,
    pub tls_dir: &'a Path,
}

/// The result of a load.
pub struct Loaded {
    /// Describes the checks that passed.
    pub checks: String,
    /// The errors of the views, stored programs and grants that could not be created.
    pub failures: Vec<String>,
}

/// Loads the backup in `dir`. It first drops what an interrupted load has left.
pub async fn load(
    dir: &Path,
    target: &Target<'_>,
    session: &mut Session,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<Loaded> {
    let Manifest { id, parts, tables, definitions: all, .. } = Manifest::open(dir)?;
    session.run(["SET foreign_key_checks = 0"]).await?;
    for database in &all.databases {
        session.run([format!("DROP DATABASE IF EXISTS {}", identifier(&database.name))]).await?;
        session.run(&database.statements).await?;
    }
    let first = *parts.keys().next().context("the backup has no parts")?;
    let has_files = !session.query("SELECT 1 FROM ndbinfo.files").await?.rows.is_empty();
    let create = if has_files {
        "--restore-meta --disable-indexes --no-restore-disk-objects"
    } else {
        "--restore-meta --disable-indexes"
    };
    // A unique index or a foreign key holds only when the logs of all parts are applied.
    let mut steps = vec![(first, create)];
    steps.extend(parts.keys().map(|node| (*node, "--restore-data")));
    steps.push((first, "--rebuild-indexes"));
    for (number, ((node, options), tool)) in steps.iter().zip(TOOL_IDS.cycle()).enumerate() {
        progress(format!("loading the backup, step {} of {}", number + 1, steps.len()));
        let mut args = vec!["--no-defaults".into(), "--exclude-databases=sempre_ndb".into()];
        args.extend(programs::connection(target.manager, target.tls_dir, tool));
        args.extend([
            format!("--backupid={id}"),
            format!("--nodeid={node}"),
            format!("--backup-path={}", part_dir(dir, *node).display()),
        ]);
        args.extend(options.split(' ').map(String::from));
        let (status, output) = target.programs.run(RESTORE, &args).await?;
        ensure!(status.success(), "`{RESTORE}` failed ({status}): {}", programs::errors(&output));
    }
    session.run(["SET GLOBAL ndb_metadata_sync = 1"]).await?;
    while session.query("SELECT @@ndb_metadata_sync").await?.value() != "0" {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for (table, expected) in &tables {
        let found = session.query(&format!("SELECT COUNT(*) FROM {table}")).await;
        let found: u64 =
            found.with_context(|| format!("{table} was not restored"))?.value().parse()?;
        let expected = expected.unwrap_or(found);
        ensure!(
            found == expected,
            "{table} has {found} rows after the restore, and had {expected} during the backup"
        );
    }
    let failures = definitions::create(session, all.accounts.iter().chain(&all.programs)).await?;
    let (count, steady) = (tables.len(), tables.values().flatten().count());
    let checks = format!(
        "a rebuild of all indexes, and the row counts of the {steady} of {count} tables that were steady during the backup"
    );
    Ok(Loaded { checks, failures })
}
