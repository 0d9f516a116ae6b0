//! Gives a dump the search path of its database.
//!
//! `pg_dump` empties the search path. A load then fails if a constraint, an index or a materialized view
//! calls a function whose body names another object without its schema.

use super::client::Client;
use sempre_backup_jobs::{Error, Result};
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Write},
    path::Path,
};

const EMPTY_PATH: &[u8] = b"SELECT pg_catalog.set_config('search_path', '', false);\n";
/// The path that the database sets, or else the default.
const CONFIGURED: &str = "SELECT coalesce((SELECT substr(s, 13) FROM pg_db_role_setting \
    JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) s \
    WHERE datname = current_database() AND setrole = 0 AND starts_with(s, 'search_path=')), 'public')";

/// The schemas that the path may have. A superuser loads the dump.
pub(super) enum Schemas {
    /// The load of a whole database runs the functions of all its users anyway.
    All,
    /// None in which every user can create a function.
    Restricted,
}

/// Whether a load failed at a name in the body of a function.
pub(super) fn is_needed<T>(loaded: &Result<T>) -> bool {
    let error = loaded.as_ref().err().map(Error::to_string).unwrap_or_default();
    error.contains("does not exist") && error.contains("QUERY:")
}

/// Changes the path in a dump of the client's database, and returns a note.
pub(super) async fn set(dump: &Path, client: &Client, schemas: Schemas) -> Result<String> {
    let allowed = match schemas {
        Schemas::All => "true",
        Schemas::Restricted => "NOT has_schema_privilege('public', n.oid, 'CREATE')",
    };
    let listed = format!(
        "SELECT quote_ident(nspname) FROM unnest(string_to_array(({CONFIGURED}), ',')) WITH ORDINALITY p (name, place) \
         JOIN pg_namespace n ON quote_ident(nspname) = trim(name) WHERE {allowed} ORDER BY place"
    );
    let path = [vec!["pg_catalog".to_owned()], client.texts(&listed).await?].concat().join(", ");
    // The script has the database's encoding.
    let hex = hex::encode(&path);
    let line = format!(
        "SELECT set_config('search_path', convert_from(decode('{hex}', 'hex'), 'UTF8'), false);\n"
    );
    replace(dump, &line).map_err(Error::io("rewrite", dump))?;
    Ok(format!(
        "a function names an object without its schema, so the copy was loaded with the search path `{path}`"
    ))
}

fn replace(dump: &Path, by: &str) -> io::Result<()> {
    let changed = dump.with_extension("changed");
    let mut input = BufReader::new(File::open(dump)?);
    let (mut output, mut line) = (BufWriter::new(File::create(&changed)?), Vec::new());
    let mut previous = Vec::new();
    // Rows follow the first COPY. The statement follows a SET, after each connection.
    while !previous.starts_with(b"COPY ") && input.read_until(b'\n', &mut line)? > 0 {
        let is_meant =
            line == EMPTY_PATH && previous.starts_with(b"SET standard_conforming_strings");
        output.write_all(if is_meant { by.as_bytes() } else { &line })?;
        previous = std::mem::take(&mut line);
    }
    io::copy(&mut input, &mut output)?;
    output.flush()?;
    fs::rename(changed, dump)
}
