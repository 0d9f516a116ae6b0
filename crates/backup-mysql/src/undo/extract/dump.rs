//! Writes a table or a database as SQL. The file names no database and drops nothing, so it loads
//! into any database that lacks its objects.

use super::{
    catalog::Catalog,
    output::{Output, STATEMENT_BYTES, Sink},
    rows::copy_rows,
    table::{Changes, ForeignKeys, rewrite},
};
use sempre_backup::Progress;
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Session, qualified};
use std::path::Path;
use tokio::{
    fs::OpenOptions,
    io::{AsyncWriteExt, BufWriter},
};

/// Creates the file, and returns the number of rows.
pub(super) async fn write(
    path: &Path,
    source: &mut Session,
    catalog: &mut Catalog,
    progress: &Progress,
) -> Result<u64> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).await;
    let file = BufWriter::with_capacity(STATEMENT_BYTES, file.map_err(Error::io("create", path))?);
    let (sink, flavour) = (Sink::File(file, path.to_owned()), source.flavour());
    let mut output = Output { sink, flavour, statement_max: STATEMENT_BYTES };
    let written = async {
        let rows = statements(&mut output, source, catalog, progress).await?;
        if let Sink::File(file, _) = &mut output.sink {
            file.flush().await.map_err(Error::io("write", path))?;
        }
        Ok(rows)
    };
    written.await.inspect_err(|_| drop(std::fs::remove_file(path)))
}

async fn statements(
    output: &mut Output,
    source: &mut Session,
    catalog: &mut Catalog,
    progress: &Progress,
) -> Result<u64> {
    let (names, mut rows) = (&catalog.names, 0);
    let head = format!(
        "-- Written by sempre. Load it with `{} DATABASE < FILE`.\n-- The original database has {}.\n",
        output.flavour.file_name(),
        catalog.options
    );
    output.write(head.as_bytes()).await?;
    output.set_up().await?;
    for statement in &catalog.sequences {
        output.run(statement).await?;
    }
    for table in &catalog.tables {
        let changes =
            Changes { name: &table.name, foreign_keys: ForeignKeys::All, renames_checks: false };
        output.run(names.requalify(&rewrite(&table.definition, &changes).0, "", None)).await?;
        let from = qualified(&names.database, &table.name);
        rows += copy_rows(source, &from, table, Some((output, &table.name)), progress).await?.rows;
    }
    for program in &catalog.programs {
        output
            .create(program, &names.requalify(&program.definition, &program.sql_mode, None))
            .await?;
        if names.is_named_in_dynamic_sql(program) {
            let program = program.describe();
            catalog.notes.push(format!("{program} may name the original database in dynamic SQL"));
        }
    }
    output.write(b"-- End of the dump.\n").await?;
    Ok(rows)
}
