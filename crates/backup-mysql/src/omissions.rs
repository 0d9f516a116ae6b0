//! The omissions of a physical backup: the rows of some storage engines, and encryption keys.
//!
//! The log can change a row that such a table lacks. The replay then skips missing rows, and the
//! server's log shows in which tables it did so.

use crate::{options::Options, server::query};
use sempre_backup::Backup;
use sempre_backup_jobs::{Error, Result};
use sempre_model::{legacy::stored::lacks_durable_rows, text::abridged};
use sempre_mysql::{Flavour, Session};

/// The number of tables that a note names.
const NAMED_MAX: usize = 20;

pub(crate) async fn tables(session: &mut Session, condition: &str) -> Result<Vec<String>> {
    let select = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
         WHERE TABLE_SCHEMA NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys') \
         AND {condition} ORDER BY 1"
    );
    Ok(query(session, &select).await?.rows.into_iter().flatten().flatten().collect())
}

pub(crate) fn names(tables: &[String]) -> Option<String> {
    (!tables.is_empty()).then(|| abridged(tables, NAMED_MAX))
}

/// The tables whose rows a backup lacks.
pub(crate) struct Uncopied(pub Vec<String>);

impl Uncopied {
    pub async fn read(session: &mut Session) -> Result<Self> {
        let engines = match session.flavour() {
            Flavour::Mariadb => "ENGINE = 'MEMORY'",
            Flavour::Mysql => "ENGINE NOT IN ('InnoDB', 'BLACKHOLE', 'FEDERATED')",
        };
        tables(session, engines).await.map(Self)
    }

    pub fn note(&self, flavour: Flavour) -> Option<String> {
        let engines = if flavour == Flavour::Mariadb { "MEMORY" } else { "not InnoDB" };
        Some(format!(
            "the backup lacks the rows of the tables that are {engines}: {}",
            names(&self.0)?
        ))
    }

    /// Lets the applier of a private server skip changes of missing rows, if there can be any.
    pub async fn tolerate(&self, session: &mut Session) -> Result<()> {
        if !self.0.is_empty() {
            let name = if session.flavour() == Flavour::Mariadb { "slave" } else { "replica" };
            query(session, &format!("SET GLOBAL {name}_exec_mode = IDEMPOTENT")).await?;
        }
        Ok(())
    }
}

/// Refuses a backup as the data of a member, if it lacks rows that a restart would have kept.
pub(crate) fn expect_durable_rows(backup: &Backup) -> Result<()> {
    match backup.notes.iter().chain(&backup.alarms).find(|text| lacks_durable_rows(text)) {
        Some(text) => Err(Error::Refused(format!(
            "the member would lose rows: {text}. Restore with --target or --into instead"
        ))),
        None => Ok(()),
    }
}

/// A note if tables cannot be read without keys that no backup has.
pub(crate) async fn keys_note(session: &mut Session, options: &Options) -> Result<Option<String>> {
    if session.flavour() == Flavour::Mariadb {
        let note =
            |file| format!("encrypted tables need the key file {file}, which is not in the backup");
        return Ok(options.get("file_key_management_filename").map(note));
    }
    let encrypted = tables(session, "UPPER(CREATE_OPTIONS) LIKE '%ENCRYPTION=_Y%'").await?;
    Ok(names(&encrypted).map(|names| {
        format!("encrypted tables need the keyring of the member that was backed up, which is not in the backup: {names}")
    }))
}

/// A note if MariaDB cannot find the rows of a CSV table when it applies their changes. It compares
/// a row of fixed length with a header byte that this engine does not set.
pub(crate) async fn csv_note(session: &mut Session) -> Result<Option<String>> {
    // The column `ROW_FORMAT` makes the server open every table.
    if session.flavour() != Flavour::Mariadb || tables(session, "ENGINE = 'CSV'").await?.is_empty()
    {
        return Ok(None);
    }
    let fixed = tables(session, "ENGINE = 'CSV' AND ROW_FORMAT = 'Fixed'").await?;
    Ok(names(&fixed).map(|names| {
        format!(
            "MariaDB cannot replay an UPDATE or DELETE of these CSV tables until you run `ALTER \
             TABLE ... ROW_FORMAT = DYNAMIC` on them: {names}"
        )
    }))
}
