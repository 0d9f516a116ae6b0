//! Dumps one table with its partitions, and loads it under a new name.

use super::{
    client::Client,
    live::{Live, load_failed, names_in, publications},
    search_path,
};
use crate::table_name::TableName;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use sempre_backup_jobs::{Error, Result};
use serde::Deserialize;
use std::{ffi::OsString, os::unix::ffi::OsStringExt, path::Path};

/// Defines `pg_temp.separate`, which renames the table in the private server.
const SEPARATE: &str = include_str!("separate.sql");

#[derive(Deserialize)]
struct Table {
    oid: i64,
    kind: char,
    #[serde(flatten)]
    name: TableName,
}

/// Writes a script that creates the table under its own name.
pub(super) async fn dump(
    private: &Client,
    table: &str,
    file: &Path,
    notes: &mut Vec<String>,
) -> Result<()> {
    let table = look_up(private, table).await?;
    prepare(private, &table, notes).await?;
    // The script must not set back a sequence that other tables use.
    private.dump(file, &options(private, &with_partitions(table.oid)).await?).await
}

/// Creates the copy in the running cluster in one transaction, and returns the number of rows.
pub(super) async fn copy(
    private: &Client,
    table: &str,
    live: &Live<'_>,
    file: &Path,
    notes: &mut Vec<String>,
) -> Result<u64> {
    let (table, client) = (look_up(private, table).await?, live.client.of(&private.database));
    let new = live.new_table(&client, &table.name.schema).await?;
    let relations = prepare(private, &table, notes).await?;
    let taken: Vec<String> =
        names_in(&client, &new.schema).await?.iter().map(|name| escape_literal(name)).collect();
    let (schema, name) = (escape_literal(&new.schema), escape_literal(&new.name));
    let call = format!(
        "SELECT note FROM pg_temp.separate({}::oid, ARRAY({relations}), {schema}, {name}, ARRAY[{}]::text[]) note",
        table.oid,
        taken.join(",")
    );
    let separated: Vec<Note> = private.rows(SEPARATE, &call).await?;
    notes.extend(separated.into_iter().map(|row| row.note));
    private.dump(file, &options(private, &relations).await?).await?;

    let mut before = vec!["--single-transaction".to_owned()];
    if !client.exists(&format!("FROM pg_namespace WHERE nspname = {schema}")).await? {
        let owner =
            format!("SELECT pg_get_userbyid(nspowner) FROM pg_namespace WHERE nspname = {schema}");
        let owner = escape_identifier(&private.texts(&owner).await?.concat());
        before.push(format!(
            "--command=CREATE SCHEMA {} AUTHORIZATION {owner}",
            escape_identifier(&new.schema)
        ));
        notes.push(format!(
            "schema `{}` no longer existed and was created, without its privileges",
            new.schema
        ));
    }
    notes.extend(publications(&client, &new.schema).await?.iter().map(|name| {
        format!("publication `{name}` includes the new table, so its subscribers need it too")
    }));
    let before: Vec<&str> = before.iter().map(String::as_str).collect();
    // The script has set the database's encoding.
    let after =
        ["--command=SET client_encoding = UTF8", &format!("--command=ANALYZE {}", new.sql())];
    let mut loaded = client.load(&before, file, &after).await;
    if search_path::is_needed(&loaded) {
        notes.push(search_path::set(file, &client, search_path::Schemas::Restricted).await?);
        loaded = client.load(&before, file, &after).await;
    }
    let rows = loaded.map_err(load_failed)?;
    if new.name.contains('.') {
        notes.push(format!(
            "the dot is part of the table's name, because there is no such schema: write {} in SQL",
            new.sql()
        ));
    }
    Ok(rows)
}

#[derive(Deserialize)]
struct Note {
    note: String,
}

/// Finds the table that `--table` names.
async fn look_up(private: &Client, wanted: &str) -> Result<Table> {
    let query = format!(
        "SELECT c.oid::int8, relkind AS kind, nspname AS schema, relname AS name \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE c.oid >= 16384 AND relpersistence <> 't' AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S') \
           AND strpos(replace({}, '\"', ''), replace(relname, '\"', '')) > 0",
        escape_literal(wanted)
    );
    let mut tables: Vec<Table> = private.rows("", &query).await?;
    tables.retain(|table| table.name.spellings().iter().any(|spelling| spelling == wanted));
    if let Some(exact) = tables.iter().position(|table| table.name.to_string() == wanted) {
        tables = vec![tables.swap_remove(exact)];
    }
    let why = match &tables[..] {
        [Table { kind: 'r' | 'p', .. }] => return Ok(tables.remove(0)),
        [] => format!(
            "table `{wanted}` did not exist in database `{}` at the recovery target; names are \
             case-sensitive, and `sempre backup find` shows when a table was dropped",
            private.database
        ),
        [other] => {
            format!("`{}` is not a table: restore the whole database, without --table", other.name)
        }
        several => {
            let names: Vec<String> = several.iter().map(|table| table.name.to_string()).collect();
            format!("`{wanted}` is ambiguous: name one of {} with --table", names.join(", "))
        }
    };
    Err(Error::Refused(why))
}

/// A query for the OIDs of a table and its partitions.
fn with_partitions(oid: i64) -> String {
    format!("SELECT {oid}::oid UNION SELECT relid::oid FROM pg_partition_tree({oid}::oid)")
}

/// Notes what a dump of the table lacks. Returns a query for the OIDs of the table, its partitions
/// and the sequences that they own or use in defaults.
async fn prepare(private: &Client, table: &Table, notes: &mut Vec<String>) -> Result<String> {
    let oid = table.oid;
    let tables = with_partitions(oid);
    let relations = format!(
        "{tables} UNION SELECT s.oid FROM pg_class s JOIN pg_depend d ON s.relkind = 'S' \
           AND d.classid = 'pg_class'::regclass AND d.objid = s.oid \
           WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid IN ({tables}) \
         UNION SELECT s.oid FROM pg_class s JOIN pg_depend d ON s.relkind = 'S' \
           AND d.refclassid = 'pg_class'::regclass AND d.refobjid = s.oid \
           JOIN pg_attrdef a ON d.classid = 'pg_attrdef'::regclass AND d.objid = a.oid WHERE a.adrelid IN ({tables})"
    );
    // `pg_dump` omits the members of an extension.
    let release = format!(
        "SET session_replication_role = replica; \
         SELECT format('ALTER EXTENSION %I DROP %s %s', extname, o.type, o.identity) FROM pg_depend \
           JOIN pg_extension e ON e.oid = refobjid, pg_identify_object(classid, objid, 0) o \
           WHERE deptype = 'e' AND classid = 'pg_class'::regclass AND objid IN ({relations}) \\gexec"
    );
    private.execute(&release).await?;
    let omissions = format!(
        "SELECT format('%s is unlogged, so backups do not contain its rows', oid::regclass) FROM pg_class \
           WHERE relpersistence = 'u' AND oid IN ({tables}) \
         UNION ALL SELECT format('%s tables inherit from this one, and their rows are not included', count(*)) \
           FROM pg_inherits WHERE inhparent = {oid} AND inhrelid NOT IN ({tables}) HAVING count(*) > 0 \
         UNION ALL SELECT format('column %I may refer to large objects, which are not included', attname) \
           FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = {oid} AND attnum > 0 \
             AND 'oid'::regtype IN (t.oid, typbasetype, typelem) \
         UNION ALL SELECT format('a foreign key to the original is not included: ALTER TABLE %s ADD CONSTRAINT %I %s;', \
             conrelid::regclass, conname, pg_get_constraintdef(oid)) FROM pg_constraint \
           WHERE contype = 'f' AND conparentid = 0 AND confrelid IN ({tables}) AND conrelid NOT IN ({tables}) \
         UNION ALL SELECT DISTINCT format('%s depends on the original, and is not included', ev_class::regclass) \
           FROM pg_rewrite r JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = r.oid \
           WHERE refclassid = 'pg_class'::regclass AND refobjid IN ({tables}) AND ev_class NOT IN ({tables}) \
         UNION ALL SELECT format('the original is in publication %I, and the copy is not', pubname) \
           FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid WHERE prrelid = {oid}"
    );
    notes.extend(private.texts(&omissions).await?);
    notes.extend(recomputed(private, &tables).await?);
    Ok(relations)
}

/// Makes a load accept the stored rows of the tables that a query selects. Returns notes.
pub(super) async fn recomputed(private: &Client, tables: &str) -> Result<Vec<String>> {
    let call = format!("SELECT note FROM pg_temp.recomputed(ARRAY({tables})) note");
    let notes: Vec<Note> = private.rows(include_str!("recomputed.sql"), &call).await?;
    Ok(notes.into_iter().map(|row| row.note).collect())
}

/// The options of `pg_dump` that select relations. The names are in the database's encoding.
async fn options(private: &Client, relations: &str) -> Result<Vec<OsString>> {
    #[derive(Deserialize)]
    struct Pattern {
        bytes: Vec<u8>,
    }
    let query = format!(
        "SELECT ARRAY(SELECT get_byte(p, generate_series(0, length(p) - 1))) AS bytes \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, \
           convert_to(format('--table=\"%s\".\"%s\"', replace(nspname, '\"', '\"\"'), \
           replace(relname, '\"', '\"\"')), getdatabaseencoding()) p \
         WHERE c.oid IN ({relations})"
    );
    let patterns = private.rows::<Pattern>("", &query).await?.into_iter();
    let patterns = patterns.map(|pattern| OsString::from_vec(pattern.bytes));
    Ok(patterns.chain(["--strict-names", "--no-publications"].map(OsString::from)).collect())
}
