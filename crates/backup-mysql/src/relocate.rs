//! Turns MariaDB's tables with a `DATA DIRECTORY` into ordinary tables.
//!
//! A restore puts their files inside the target, but InnoDB's dictionary still marks them as
//! external. MariaDB 10.11 crashes when it rebuilds such a table in place. A copy removes the mark.

use crate::server::query;
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Session, identifier};

/// The database and the name of each marked table, without InnoDB's encoding and partition suffix.
const EXTERNAL: &str = "SELECT DISTINCT \
    CONVERT(CONVERT(BINARY SUBSTRING_INDEX(NAME, '/', 1) USING filename) USING utf8mb4), \
    CONVERT(CONVERT(BINARY SUBSTRING_INDEX(SUBSTRING_INDEX(NAME, '/', -1), '#', 1) USING filename) USING utf8mb4) \
    FROM information_schema.INNODB_SYS_TABLES \
    WHERE FLAG & 64 AND NAME NOT LIKE BINARY '%/FTS\\_0%' AND NAME NOT LIKE '%/#sql%'";
/// Only a prepared XA transaction can hold a lock, so there is no reason to wait.
const SETTINGS: &str = "SET STATEMENT foreign_key_checks = 0, lock_wait_timeout = 1, \
    innodb_lock_wait_timeout = 1, system_versioning_alter_history = KEEP FOR";
const LOCK_WAIT_TIMEOUT: u16 = 1205;

/// Copies each marked table. Returns the names of those that a prepared transaction has locked.
pub(crate) async fn relocate(session: &mut Session) -> Result<Vec<String>> {
    let mut locked = Vec::new();
    for row in query(session, EXTERNAL).await?.rows {
        let table = Vec::from_iter(row.iter().flatten().map(|name| identifier(name))).join(".");
        let copy = format!("{SETTINGS} ALTER TABLE {table} FORCE, ALGORITHM = COPY");
        match session.query(&copy).await {
            Ok(_) => {}
            Err(sempre_mysql::Error::Server { code: LOCK_WAIT_TIMEOUT, .. }) => locked.push(table),
            Err(error) => {
                let why = format!("could not move {table} into the data directory: {error}");
                return Err(Error::Refused(why));
            }
        }
    }
    Ok(locked)
}
