//! Reads the definitions of a table or a database from the private server.

use super::{
    programs::{Names, Program},
    rows::{Column, Encoding},
    table::doubtful_literals,
};
use crate::undo::sql::{self, edited};
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Session, identifier, qualified, quoted};

/// The storage engines that keep their rows themselves. A copy of a MERGE or FEDERATED table would
/// write to the original rows.
const ENGINES: [&str; 7] = ["InnoDB", "MyISAM", "Aria", "MEMORY", "ARCHIVE", "CSV", "ROCKSDB"];
const SYSTEM_DATABASES: [&str; 3] = ["information_schema", "performance_schema", "sys"];

/// A table with rows.
pub(super) struct Table {
    pub name: String,
    /// The output of `SHOW CREATE TABLE`.
    pub definition: Vec<u8>,
    /// The columns that take values.
    pub columns: Vec<Column>,
    /// Whether the history of a system-versioned table is copied.
    pub has_history: bool,
    /// The columns whose default uses a sequence of the database, with that default.
    pub sequence_defaults: Vec<(String, String)>,
}

/// The selected objects.
#[derive(Default)]
pub(super) struct Catalog {
    pub names: Names,
    /// The options of `CREATE DATABASE`.
    pub options: String,
    /// The statements that create the sequences in the current database.
    pub sequences: Vec<String>,
    pub tables: Vec<Table>,
    /// In the order of their creation.
    pub programs: Vec<Program>,
    pub notes: Vec<String>,
}

/// Runs a query. NULL becomes an empty string.
pub(super) async fn select<const N: usize>(
    session: &mut Session,
    query: &str,
) -> Result<Vec<[String; N]>> {
    let rows = session.query(query).await.map_err(Error::engine)?.rows;
    let values = |row: Vec<Option<String>>| {
        let mut values = row.into_iter();
        std::array::from_fn(|_| values.next().flatten().unwrap_or_default())
    };
    Ok(rows.into_iter().map(values).collect())
}

/// Whether a `SHOW CREATE` of this object succeeds.
pub(super) async fn exists(session: &mut Session, object: &str) -> Result<bool> {
    const NO_SUCH_DATABASE: u16 = 1049;
    const NO_SUCH_TABLE: u16 = 1146;
    match session.query(&format!("SHOW CREATE {object}")).await {
        Ok(_) => Ok(true),
        Err(sempre_mysql::Error::Server { code: NO_SUCH_DATABASE | NO_SUCH_TABLE, .. }) => {
            Ok(false)
        }
        Err(error) => Err(Error::engine(error)),
    }
}

impl Catalog {
    /// Reads one table with its triggers, or else the whole database.
    pub async fn read(session: &mut Session, database: &str, table: Option<&str>) -> Result<Self> {
        let missing = |what: String| {
            Error::Refused(format!(
                "{what} did not exist at the recovery target. Check the name, or choose another \
                 target; `sempre backup find` lists what was dropped"
            ))
        };
        if !exists(session, &format!("DATABASE {}", identifier(database))).await? {
            return Err(missing(format!("database {}", identifier(database))));
        }
        let mut catalog = Self::default();
        catalog.read_names(session, database).await?;
        let database = catalog.names.database.clone();
        let mut tables: Vec<[String; 3]> = catalog
            .list(session, "TABLE_NAME, TABLE_TYPE, ENGINE", "TABLES WHERE TABLE", "1")
            .await?;
        if let Some(table) = table {
            let ignores_case = catalog.names.ignores_case;
            tables.retain(|[name, ..]| {
                name == table || ignores_case && name.to_lowercase() == table.to_lowercase()
            });
            if tables.is_empty() {
                return Err(missing(format!("table {}", qualified(&database, table))));
            }
        }
        let mut views = Vec::new();
        for [name, kind, engine] in tables {
            let shown = qualified(&database, &name);
            match (kind.as_str(), table) {
                ("VIEW" | "SEQUENCE", Some(_)) => {
                    return Err(Error::Refused(format!(
                        "{shown} is a {}, not a table. Restore the whole database",
                        kind.to_lowercase()
                    )));
                }
                ("VIEW", None) => views.push(name),
                ("SEQUENCE", None) => catalog.read_sequence(session, &name).await?,
                // The server names no engine for a table that it cannot open. Reading it tells why.
                _ if engine.is_empty() || ENGINES.contains(&engine.as_str()) => {
                    catalog.read_table(session, name, kind == "SYSTEM VERSIONED").await?;
                }
                _ => {
                    let why = format!(
                        "table {shown} is not restored, because the storage engine {engine} is not supported"
                    );
                    if table.is_some() {
                        return Err(Error::Refused(why));
                    }
                    catalog.notes.push(why);
                }
            }
        }
        catalog.read_programs(session, views, table.is_none()).await?;
        Ok(catalog)
    }

    /// Selects the rows of the database from a view of `information_schema`. `source` ends with the
    /// prefix of the column that has the database.
    async fn list<const N: usize>(
        &self,
        session: &mut Session,
        columns: &str,
        source: &str,
        order: &str,
    ) -> Result<Vec<[String; N]>> {
        // The first condition lets the server read one database. It may ignore case and accents.
        let (name, prefix) = (quoted(&self.names.database), source.rsplit(' ').next());
        let exact = format!("HEX({}_SCHEMA) = HEX({name})", prefix.unwrap_or_default());
        let from = format!("information_schema.{source}_SCHEMA = {name} AND {exact}");
        select(session, &format!("SELECT {columns} FROM {from} ORDER BY {order}")).await
    }

    async fn read_names(&mut self, session: &mut Session, database: &str) -> Result<()> {
        let setting = select(session, "SELECT @@lower_case_table_names").await?;
        self.names.ignores_case = setting != [["0"]];
        self.names.database =
            if self.names.ignores_case { database.to_lowercase() } else { database.to_owned() };
        let query = "SELECT SCHEMA_NAME, DEFAULT_CHARACTER_SET_NAME, DEFAULT_COLLATION_NAME \
            FROM information_schema.SCHEMATA";
        for [name, character_set, collation] in select(session, query).await? {
            if name == self.names.database {
                self.options = format!("CHARACTER SET {character_set} COLLATE {collation}");
            } else if !SYSTEM_DATABASES.contains(&name.as_str()) {
                self.names.other_databases.insert(name.to_lowercase());
            }
        }
        let columns =
            self.list(session, "DISTINCT COLUMN_NAME", "COLUMNS WHERE TABLE", "1").await?;
        self.names.columns = columns.iter().map(|[name]| name.to_lowercase()).collect();
        for kind in ["TABLE", "ROUTINE", "TRIGGER", "EVENT"] {
            let (column, source) = (format!("{kind}_NAME"), format!("{kind}S WHERE {kind}"));
            for [name] in self.list(session, &column, &source, "1").await? {
                self.names.columns.remove(&name.to_lowercase());
            }
        }
        Ok(())
    }

    async fn read_sequence(&mut self, session: &mut Session, name: &str) -> Result<()> {
        let sequence = qualified(&self.names.database, name);
        for [_, create] in select(session, &format!("SHOW CREATE SEQUENCE {sequence}")).await? {
            self.sequences.push(create);
        }
        let query = format!("SELECT next_not_cached_value, cycle_count FROM {sequence}");
        for [next, cycles] in select(session, &query).await? {
            self.sequences.push(format!("DO SETVAL({}, {next}, 0, {cycles})", identifier(name)));
        }
        Ok(())
    }

    async fn read_table(
        &mut self,
        session: &mut Session,
        name: String,
        is_versioned: bool,
    ) -> Result<()> {
        let shown = qualified(&self.names.database, &name);
        let definition = definition(session, &shown).await?;
        let wanted = "TABLE_NAME, COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, \
            GENERATION_EXPRESSION, COLUMN_DEFAULT, EXTRA";
        let source = format!("COLUMNS WHERE TABLE_NAME = {} AND TABLE", quoted(&name));
        let found: Vec<[String; 7]> =
            self.list(session, wanted, &source, "ORDINAL_POSITION").await?;
        let (mut columns, mut sequence_defaults) = (Vec::new(), Vec::new());
        let (mut has_history, mut has_period) = (is_versioned, false);
        let timestamps = found.iter().filter(|column| column[2] == "timestamp");
        let timestamps = Vec::from_iter(timestamps.map(|column| identifier(&column[1])));
        for [table, column, kind, character_set, generation, default, extra] in found {
            if table != name {
                continue;
            }
            if extra.contains("STORED") && timestamps.iter().any(|it| generation.contains(it)) {
                self.notes.push(format!(
                    "column {} of {shown} is computed again in UTC, so it differs if its rows were written in another time zone",
                    identifier(&column)
                ));
            }
            let is_period = matches!(generation.as_str(), "ROW START" | "ROW END");
            has_period |= is_period;
            has_history &= !is_period || kind == "timestamp";
            let uses_database =
                self.names.requalify(default.as_bytes(), "", None) != default.as_bytes();
            if uses_database && session.flavour() == sempre_mysql::Flavour::Mariadb {
                sequence_defaults.push((column.clone(), default));
            }
            if generation.is_empty() || is_period && has_history {
                columns
                    .push(Column { name: column, encoding: Encoding::of(&kind, &character_set) });
            }
        }
        if is_versioned && !has_period {
            let implicit = |name: &str| Column { name: name.into(), encoding: Encoding::Text };
            columns.extend(["row_start", "row_end"].map(implicit));
        }
        if is_versioned && !has_history {
            self.notes.push(format!(
                "only the current rows of {shown} are restored, because its history is by transaction ID"
            ));
        }
        self.tables.push(Table { name, definition, columns, has_history, sequence_defaults });
        Ok(())
    }

    async fn read_programs(
        &mut self,
        session: &mut Session,
        view_names: Vec<String>,
        is_whole: bool,
    ) -> Result<()> {
        if is_whole {
            let (columns, source) = ("ROUTINE_TYPE, ROUTINE_NAME", "ROUTINES WHERE ROUTINE");
            for [kind, name] in self.list(session, columns, source, "1, 2").await? {
                self.programs.push(self.program(session, &kind, name).await?);
            }
            let mut views = Vec::new();
            for name in view_names {
                // A view whose table is gone cannot be created, and would stop the load of a dump.
                let view = qualified(&self.names.database, &name);
                match session.query(&format!("SHOW COLUMNS FROM {view}")).await {
                    Err(sempre_mysql::Error::Server { message, .. }) => {
                        self.notes.push(format!("view {view} is not restored: {message}"));
                    }
                    _ => views.push(self.program(session, "VIEW", name).await?),
                }
            }
            self.programs.extend(self.names.sort_views(views));
            for [name] in self.list(session, "EVENT_NAME", "EVENTS WHERE EVENT", "1").await? {
                let mut event = self.program(session, "EVENT", name).await?;
                let unknown = || Error::Refused(format!("{} has no status", event.describe()));
                event.definition = event.disabled().ok_or_else(unknown)?;
                self.notes.push(format!("{} is disabled in the copy", event.describe()));
                self.programs.push(event);
            }
        }
        let (columns, source) = ("EVENT_OBJECT_TABLE, TRIGGER_NAME", "TRIGGERS WHERE TRIGGER");
        for [table, name] in self.list(session, columns, source, "1, ACTION_ORDER").await? {
            if self.tables.iter().any(|known| known.name == table) {
                self.programs.push(self.program(session, "TRIGGER", name).await?);
            }
        }
        Ok(())
    }

    async fn program(&self, session: &mut Session, kind: &str, name: String) -> Result<Program> {
        // MariaDB knows packages only in this mode.
        let mode = if kind.starts_with("PACKAGE") { "ORACLE" } else { "" };
        select::<0>(session, &format!("SET sql_mode = '{mode}'")).await?;
        let show = format!("SHOW CREATE {kind} {}", qualified(&self.names.database, &name));
        let found = session.query(&show).await.map_err(Error::engine)?;
        select::<0>(session, "SET sql_mode = ''").await?;
        let column = match kind {
            "TRIGGER" => "SQL Original Statement".to_owned(),
            _ => format!("Create {kind}"),
        };
        Ok(Program {
            kind: kind.to_owned(),
            name,
            definition: found.get(&column).into(),
            sql_mode: found.get("sql_mode").to_owned(),
            collation: found.get("collation_connection").to_owned(),
            time_zone: (kind == "EVENT").then(|| found.get("time_zone").to_owned()),
        })
    }
}

/// The definition of a table, with the literals that the server shows incompletely corrected.
async fn definition(session: &mut Session, table: &str) -> Result<Vec<u8>> {
    let show = format!("SHOW CREATE TABLE {table}");
    // MySQL's conversion of the result would replace each character of four bytes in an expression.
    select::<0>(session, "SET character_set_results = binary").await?;
    let definition = last_value(session, &show, 2).await.map_err(Error::engine)?;
    select::<0>(session, "SET character_set_results = utf8mb4").await?;
    let mut edits = Vec::new();
    for literal in doubtful_literals(&definition) {
        let (probe, column) = ("mysql.sempre_probe", identifier(&literal.column));
        let statements = [
            format!("DROP TEMPORARY TABLE IF EXISTS {probe}"),
            format!("CREATE TEMPORARY TABLE {probe} SELECT {column} FROM {table} LIMIT 0"),
            format!("INSERT INTO {probe} ({column}) VALUES ({})", literal.value),
        ];
        session.run(statements).await.map_err(Error::engine)?;
        let query = format!("SELECT {column} FROM {probe}");
        let value = last_value(session, &query, 1).await.map_err(Error::engine)?;
        if str::from_utf8(&value).is_ok_and(|text| text.chars().any(|it| it.len_utf8() == 4)) {
            let mut corrected = Vec::new();
            sql::push_text(&mut corrected, &value);
            edits.push((literal.span, corrected));
        }
    }
    Ok(edited(&definition, edits))
}

/// The unconverted value in the last of the `columns` of a result with one row.
async fn last_value(
    session: &mut Session,
    query: &str,
    columns: usize,
) -> sempre_mysql::Result<Vec<u8>> {
    let (mut rows, mut value) = (session.stream(query).await?, Vec::new());
    while rows.next_row().await? {
        for _ in 0..columns {
            value.resize(rows.next_value().await?.unwrap_or_default() as usize, 0);
            rows.read(&mut value).await?;
        }
    }
    Ok(value)
}
