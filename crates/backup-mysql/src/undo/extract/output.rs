//! The receiver of the statements that make a copy: the primary, or a dump file.

use super::programs::Program;
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Flavour, Session, quoted};
use std::path::PathBuf;
use tokio::{
    fs::File,
    io::{AsyncWriteExt, BufWriter},
};

/// The usual size of a statement. It is far below the default limits of clients and of groups.
pub(super) const STATEMENT_BYTES: usize = 1 << 20;

/// The settings under which a server stores any value that another server returned. The mode is not
/// strict, because a table can hold values that strict mode refuses.
const SETTINGS: &str = "SET NAMES utf8mb4, time_zone = '+00:00', foreign_key_checks = 0, \
    sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION', \
    explicit_defaults_for_timestamp = 1, autocommit = 1";
const SETTINGS_OF_MARIADB: &str =
    "check_constraint_checks = 0, system_versioning_insert_history = 1";

/// Where the statements go.
pub(super) enum Sink {
    Server(Session),
    File(BufWriter<File>, PathBuf),
}

/// A receiver of statements.
pub(super) struct Output {
    pub sink: Sink,
    pub flavour: Flavour,
    /// The size at which a statement with rows ends.
    pub statement_max: usize,
}

impl Output {
    /// Runs or writes a statement that has no semicolon outside quotes.
    pub async fn run(&mut self, statement: impl AsRef<[u8]>) -> Result<()> {
        self.send(statement.as_ref(), b";\n").await
    }

    /// The connection of an output that is a server.
    pub fn session(&mut self) -> &mut Session {
        match &mut self.sink {
            Sink::Server(session) => session,
            Sink::File(..) => unreachable!("only an import reads from its output"),
        }
    }

    /// Applies the settings for tables and rows.
    pub async fn set_up(&mut self) -> Result<()> {
        match self.flavour {
            Flavour::Mariadb => self.run(format!("{SETTINGS}, {SETTINGS_OF_MARIADB}")).await,
            Flavour::Mysql => self.run(SETTINGS).await,
        }
    }

    /// Creates a program in the current database, under the settings of its original.
    pub async fn create(&mut self, program: &Program, definition: &[u8]) -> Result<()> {
        let (mode, collation) = (quoted(&program.sql_mode), quoted(&program.collation));
        let zone = quoted(program.time_zone.as_deref().unwrap_or("+00:00"));
        let settings = format!("collation_connection = {collation}, time_zone = {zone}");
        self.run(format!("SET sql_mode = {mode}, {settings}")).await?;
        let mut delimiter = ";;".to_owned();
        while definition.windows(delimiter.len()).any(|part| part == delimiter.as_bytes()) {
            delimiter.push(';');
        }
        self.write(format!("DELIMITER {delimiter}\n").as_bytes()).await?;
        // The definition can end with a comment.
        self.send(definition, format!("\n{delimiter}\nDELIMITER ;\n").as_bytes()).await
    }

    /// Writes text that is only for the client or the reader of a dump.
    pub async fn write(&mut self, text: &[u8]) -> Result<()> {
        match &mut self.sink {
            Sink::Server(_) => Ok(()),
            Sink::File(file, path) => {
                file.write_all(text).await.map_err(Error::io("write", &*path))
            }
        }
    }

    async fn send(&mut self, statement: &[u8], end: &[u8]) -> Result<()> {
        if let Sink::Server(session) = &mut self.sink {
            return session.query_bytes(statement).await.map(drop).map_err(Error::engine);
        }
        self.write(statement).await?;
        self.write(end).await
    }
}
