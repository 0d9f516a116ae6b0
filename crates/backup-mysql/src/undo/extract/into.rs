//! Loads a table or a database into the primary under a new name.
//!
//! The rows go into a staging table or database, and are read back and compared. Only then does the
//! new name appear, by statements that fail if it is taken.

use super::{
    catalog::{Catalog, Table, exists, select},
    login::log_in,
    output::{Output, STATEMENT_BYTES, Sink},
    rows::copy_rows,
    table::{ADDED_KEY, Changes, ForeignKeys, rewrite, with_engine, with_primary_key},
    uninterrupted,
};
use crate::{MysqlServer, undo::STAGING_PREFIX};
use sempre_backup::Progress;
use sempre_backup_jobs::{Error, Result, ServerSpec};
use sempre_mysql::{Error::Server, Flavour, Session, identifier, qualified, quoted};
use std::time::Duration;

/// The time limit for the removal of an unfinished copy.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The copy gets no column that the original lacks.
const SETTINGS_OF_MYSQL: &str =
    "SET sql_generate_invisible_primary_key = 0, sql_require_primary_key = 0";

const PREVENTED_BY_OPTION: u16 = 1290;
const PRIMARY_KEY_REQUIRED: u16 = 1173;
const ROW_TOO_LARGE: u16 = 1118;

/// A restore into the running cluster. Dropping it removes an unfinished copy.
pub(super) struct Import<'a> {
    server: MysqlServer,
    /// The original database.
    database: &'a str,
    is_table: bool,
    /// The new name.
    name: &'a str,
    staging: String,
    /// The objects that must not stay after a failure, such as ``TABLE `d`.`t` ``.
    unfinished: Vec<String>,
}

impl<'a> Import<'a> {
    pub fn new(
        server: &ServerSpec,
        database: &'a str,
        is_table: bool,
        name: &'a str,
    ) -> Result<Self> {
        let staging = format!("{STAGING_PREFIX}{:08x}", rand::random::<u32>());
        let server = server.decode()?;
        Ok(Self { server, database, is_table, name, staging, unfinished: Vec::new() })
    }

    /// Fails if the primary cannot take the new name.
    pub async fn check(&self) -> Result<()> {
        self.connect().await?.close().await;
        Ok(())
    }

    /// Makes the copy, and returns the number of rows.
    pub async fn run(
        mut self,
        source: &mut Session,
        catalog: &mut Catalog,
        progress: &Progress,
    ) -> Result<u64> {
        let loaded = self.load(source, catalog, progress).await;
        let discarded = uninterrupted(discard(&self.server, &self.unfinished));
        self.unfinished.clear();
        match (loaded, discarded) {
            (Err(error), Err(left)) => Err(Error::Refused(format!("{error}. {left}"))),
            (loaded, discarded) => {
                catalog.notes.extend(discarded.err());
                loaded
            }
        }
    }

    /// The table or database of this name, as the object of a statement.
    fn object(&self, name: &str) -> String {
        match self.is_table {
            true => format!("TABLE {}", qualified(self.database, name)),
            false => format!("DATABASE {}", identifier(name)),
        }
    }

    async fn connect(&self) -> Result<Session> {
        let refused = |why: String| Err(Error::Refused(why));
        let is_valid = (1..=64).contains(&self.name.chars().count())
            && !self.name.ends_with(' ')
            && !self.name.chars().any(|it| it == '\0' || it.len_utf8() == 4);
        if !is_valid {
            return refused(format!(
                "{} is not a valid name. A name has 1 to 64 characters of the Basic Multilingual Plane, and does not end with a space",
                identifier(self.name)
            ));
        }
        let (mut session, database) = (log_in(&self.server).await?, identifier(self.database));
        if self.is_table && !exists(&mut session, &format!("DATABASE {database}")).await? {
            return refused(format!(
                "database {database} does not exist in the cluster. Create it, or restore the whole database"
            ));
        }
        let object = self.object(self.name);
        if exists(&mut session, &object).await? {
            let (kind, name) = object.split_once(' ').unwrap_or_default();
            let kind = kind.to_lowercase();
            return refused(format!("{kind} {name} already exists. Choose another name"));
        }
        Ok(session)
    }

    async fn load(
        &mut self,
        source: &mut Session,
        catalog: &mut Catalog,
        progress: &Progress,
    ) -> Result<u64> {
        let mut session = self.connect().await?;
        catalog.notes.extend(self.leftovers(&mut session).await?);
        let limit = select(&mut session, "SELECT @@max_allowed_packet").await?;
        let limit = limit.first().and_then(|[bytes]| bytes.parse().ok()).unwrap_or(usize::MAX);
        let (flavour, statement_max) = (session.flavour(), STATEMENT_BYTES.min(limit / 2));
        let mut output = Output { sink: Sink::Server(session), flavour, statement_max };
        output.set_up().await?;
        if flavour == Flavour::Mysql {
            output.run(SETTINGS_OF_MYSQL).await?;
        }
        // The statement may take effect although its answer is lost.
        self.unfinished.push(self.object(&self.staging));
        match self.is_table {
            true => output.run(format!("USE {}", identifier(self.database))).await?,
            false => {
                output
                    .run(format!("CREATE {} {}", self.object(&self.staging), catalog.options))
                    .await?;
                enter(&mut output, &self.staging, catalog).await?;
            }
        }
        let (mut rows, mut notes) = (0, Vec::new());
        for table in &catalog.tables {
            let name = self.create(&mut output, catalog, table, &mut notes).await?;
            let from = qualified(&catalog.names.database, &table.name);
            let copied = copy_rows(source, &from, table, Some((&mut output, name)), progress).await;
            let original =
                copied.map_err(|why| Error::Refused(format!("{from} was not copied: {why}")))?;
            let copy =
                copy_rows(output.session(), &identifier(name), table, None, progress).await?;
            if (copy.rows, copy.values) != (original.rows, original.values) {
                return Err(Error::Refused(format!(
                    "the primary did not store the rows of {from} exactly. Write them to a file with --dump"
                )));
            }
            if copy.json != original.json {
                notes.push(format!(
                    "some JSON values of {from} differ in the copy, because MySQL converts numbers when it parses JSON text"
                ));
            }
            rows += original.rows;
        }
        catalog.notes.append(&mut notes);
        match self.is_table {
            true => uninterrupted(self.publish_table(&mut output, catalog))?,
            false => uninterrupted(self.publish_database(&mut output, catalog))?,
        }
        Ok(rows)
    }

    /// Notes on the staging objects of other restores.
    async fn leftovers(&self, session: &mut Session) -> Result<Vec<String>> {
        let pattern = quoted(&format!("{}%", STAGING_PREFIX.replace('_', "\\_")));
        let query = match self.is_table {
            true => format!("SHOW TABLES FROM {} LIKE {pattern}", identifier(self.database)),
            false => format!("SHOW DATABASES LIKE {pattern}"),
        };
        let note = |[name]: [String; 1]| {
            let object = self.object(&name);
            format!("another restore is running or was killed. If it was killed, run DROP {object}")
        };
        Ok(select(session, &query).await?.into_iter().map(note).collect())
    }

    /// Creates an empty table in the current database, and returns its name.
    async fn create<'b>(
        &'b self,
        output: &mut Output,
        catalog: &Catalog,
        table: &'b Table,
        notes: &mut Vec<String>,
    ) -> Result<&'b str> {
        let (name, foreign_keys) = match self.is_table {
            true => (&self.staging, ForeignKeys::None),
            false if self.name == self.database => (&table.name, ForeignKeys::All),
            false => (&table.name, ForeignKeys::WithinDatabase),
        };
        let renames_checks = self.is_table && output.flavour == Flavour::Mysql;
        let (mut statement, omitted) =
            rewrite(&table.definition, &Changes { name, foreign_keys, renames_checks });
        if !self.is_table {
            statement = catalog.names.requalify(&statement, "", None);
        }
        let shown = identifier(&table.name);
        notes.extend(omitted.iter().map(|key| {
            format!("the copy of {shown} lacks foreign key {}; --dump has it", identifier(key))
        }));
        let session = output.session();
        let mut created = session.query_bytes(&statement).await;
        if let Err(Server { code: PREVENTED_BY_OPTION, .. }) = created
            && let Ok(rows) = select(session, "SELECT @@enforce_storage_engine").await
            && let Some([engine]) = rows.iter().find(|[engine]| !engine.is_empty())
        {
            statement = with_engine(&statement, engine);
            created = session.query_bytes(&statement).await;
            notes.push(format!("the copy of {shown} uses {engine}, which the primary enforces"));
        }
        // No session can turn off `innodb_force_primary_key`.
        if let Err(Server { code: PRIMARY_KEY_REQUIRED, .. }) = created {
            created = session.query_bytes(&with_primary_key(&statement)).await.or(created);
            notes.push(format!(
                "the copy of {shown} has the invisible column {ADDED_KEY}, because the primary requires a primary key"
            ));
        }
        // The log lacks a session's `innodb_strict_mode`, so the standbys would stop at this table.
        let advice = match created {
            Err(Server { code: ROW_TOO_LARGE, .. }) => {
                ". Set the parameter innodb_strict_mode to OFF for the cluster, or use --dump"
            }
            Err(Server { code: PRIMARY_KEY_REQUIRED, .. }) => {
                ". Set the parameter innodb_force_primary_key to OFF for the cluster, or use --dump"
            }
            _ => "",
        };
        created.map_err(|why| Error::Refused(format!("{shown} was not created: {why}{advice}")))?;
        Ok(name)
    }

    async fn publish_table(&mut self, output: &mut Output, catalog: &mut Catalog) -> Result<()> {
        let (from, to) = (identifier(&self.staging), identifier(self.name));
        output.run(format!("RENAME TABLE {from} TO {to}")).await.map_err(|error| match error {
            Error::Engine(why)
                if matches!(why.downcast_ref(), Some(sempre_mysql::Error::Connection(_))) =>
            {
                Error::Refused(format!("{why}. If {to} exists, it is complete"))
            }
            other => other,
        })?;
        self.unfinished.clear();
        for trigger in &catalog.programs {
            catalog.notes.push(format!("the copy lacks {}; --dump has it", trigger.describe()));
        }
        for (column, default) in catalog.tables.iter().flat_map(|table| &table.sequence_defaults) {
            let column = identifier(column);
            catalog.notes.push(format!("the default of {column} uses a live sequence: {default}"));
        }
        Ok(())
    }

    async fn publish_database(&mut self, output: &mut Output, catalog: &mut Catalog) -> Result<()> {
        output.run(format!("CREATE {} {}", self.object(self.name), catalog.options)).await?;
        self.unfinished.push(self.object(self.name));
        enter(output, self.name, catalog).await?;
        let rename = |table: &Table| {
            format!("{} TO {}", qualified(&self.staging, &table.name), identifier(&table.name))
        };
        let renames: Vec<_> = catalog.tables.iter().map(rename).collect();
        if !renames.is_empty() {
            output.run(format!("RENAME TABLE {}", renames.join(", "))).await?;
        }
        for table in &catalog.tables {
            for (column, default) in &table.sequence_defaults {
                let (table, column) = (identifier(&table.name), identifier(column));
                let head = format!("ALTER TABLE {table} ALTER COLUMN {column} SET DEFAULT (");
                let default = catalog.names.requalify(default.as_bytes(), "", Some(self.name));
                output.run("SET system_versioning_alter_history = KEEP").await?;
                output.run([head.as_bytes(), &default, b")"].concat()).await?;
            }
        }
        self.create_programs(output, catalog).await?;
        self.unfinished.pop();
        Ok(())
    }

    /// A program that could change the original, or that the server refuses, becomes a note.
    async fn create_programs(&self, output: &mut Output, catalog: &mut Catalog) -> Result<()> {
        let (names, is_renamed) = (&catalog.names, self.name != self.database);
        let outside = names.reaching_outside(&catalog.programs);
        for (at, program) in catalog.programs.iter().enumerate() {
            let why = if is_renamed && program.kind == "TRIGGER" && outside.contains(&at) {
                "it uses another database".to_owned()
            } else if is_renamed && names.is_named_in_dynamic_sql(program) {
                "it may name the original database in dynamic SQL".to_owned()
            } else {
                let text = names.requalify(&program.definition, &program.sql_mode, Some(self.name));
                let text = if is_renamed { &text } else { &program.definition };
                let Err(error) = output.create(program, text).await else { continue };
                // The cause must be the program, and not a failover.
                output.session().expect_writable().await.map_err(Error::engine)?;
                error.to_string()
            };
            catalog.notes.push(format!("the copy lacks {}: {why}", program.describe()));
        }
        Ok(())
    }
}

impl Drop for Import<'_> {
    /// The restore was cancelled. The runtime of this thread cannot be entered again.
    fn drop(&mut self) {
        if self.unfinished.is_empty() {
            return;
        }
        let remove = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|e| e.to_string())?.block_on(discard(&self.server, &self.unfinished))
        };
        if let Ok(Err(why)) = std::thread::scope(|scope| scope.spawn(remove).join()) {
            eprintln!("warning: {why}");
        }
    }
}

/// Makes a new database the current one, and creates the sequences that its tables may need.
async fn enter(output: &mut Output, database: &str, catalog: &Catalog) -> Result<()> {
    output.run(format!("USE {}", identifier(database))).await?;
    for statement in &catalog.sequences {
        output.run(statement).await?;
    }
    Ok(())
}

/// Drops objects through a new connection. The error tells the user what is left.
async fn discard(server: &MysqlServer, objects: &[String]) -> std::result::Result<(), String> {
    if objects.is_empty() {
        return Ok(());
    }
    let statement = |object: &String| format!("DROP {}", object.replacen(' ', " IF EXISTS ", 1));
    let statements: Vec<_> = objects.iter().rev().map(statement).collect();
    // Each statement has its own limit, because there may be any number of them.
    let run = async {
        let mut session = log_in(server).await.map_err(|error| error.to_string())?;
        for statement in
            std::iter::once(&"SET foreign_key_checks = 0".to_owned()).chain(&statements)
        {
            let answer = tokio::time::timeout(DISCARD_TIMEOUT, session.query(statement)).await;
            answer.map_err(|_| "the primary did not answer")?.map_err(|error| error.to_string())?;
        }
        Ok::<(), String>(())
    };
    let Err(why) = run.await else { return Ok(()) };
    Err(format!("The cleanup failed ({why}). Run on the primary: {}", statements.join("; ")))
}
