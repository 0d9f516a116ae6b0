//! Lists a server's tables, and finds those that another server lacks or has without rows.
//!
//! A session with `sql_log_bin = 0` leaves no trace in the history, so equal positions do not prove
//! equal data. This check reads at most one row of a table; it does not compare contents.

use crate::{
    Error, Flavour, Instance, Result, Session, qualified, quoted, server::disk::write_json,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

const OF_USERS: &str = "FROM information_schema.TABLES WHERE TABLE_SCHEMA NOT IN ('mysql', 'information_schema', \
     'performance_schema', 'sys')";
/// The storage engines whose rows are on another server, in other tables, or nowhere.
const WITHOUT_ROWS: [&str; 8] =
    ["", "BLACKHOLE", "CONNECT", "FEDERATED", "MRG_MYISAM", "S3", "SPHINX", "SPIDER"];
/// Up to this many tables are looked up by name. For more, one list of all tables is faster.
const LOOKED_UP_MAX: usize = 200;
/// The file in the data directory that lists the tables which another member was found to lack.
const UNIQUE: &str = "sempre-unreplicated.json";

/// A table or a view.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Table {
    schema: String,
    name: String,
    /// The storage engine in upper case; empty for a view.
    engine: String,
    /// It is known to have rows.
    pub has_rows: bool,
}

impl Table {
    /// Whether both have the same name.
    pub fn is(&self, other: &Table) -> bool {
        (&self.schema, &self.name) == (&other.schema, &other.name)
    }

    /// The storage engine in upper case.
    pub fn engine(&self) -> &str {
        &self.engine
    }

    /// Whether it uses InnoDB.
    pub fn is_innodb(&self) -> bool {
        self.engine == "INNODB"
    }

    /// Whether a restart empties it.
    pub fn is_volatile(&self) -> bool {
        self.engine == "MEMORY"
    }

    fn stores_rows(&self) -> bool {
        !WITHOUT_ROWS.contains(&self.engine.as_str())
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

impl Session {
    /// The users' tables. Those that `is_read` selects are checked for rows. One that cannot be read
    /// has rows if it had some in `known`.
    pub async fn tables<'a>(
        &mut self,
        is_read: impl Fn(&Table) -> bool,
        known: impl IntoIterator<Item = &'a Table> + Copy,
    ) -> Result<Vec<Table>> {
        let tables = self.list("UPPER(ENGINE)", "").await?;
        self.check_rows(tables, is_read, known).await
    }

    /// Like [`Session::tables`], for those of `known` that exist.
    pub async fn tables_among(&mut self, known: &[Table]) -> Result<Vec<Table>> {
        let tables = self.list_among("UPPER(ENGINE)", known).await?;
        self.check_rows(tables, |_| true, known).await
    }

    async fn check_rows<'a>(
        &mut self,
        mut tables: Vec<Table>,
        is_read: impl Fn(&Table) -> bool,
        known: impl IntoIterator<Item = &'a Table> + Copy,
    ) -> Result<Vec<Table>> {
        for table in &mut tables {
            if table.stores_rows() && is_read(table) {
                let found = self.has_rows(table).await?;
                let had_rows = || known.into_iter().any(|known| known.is(table) && known.has_rows);
                table.has_rows = found.unwrap_or_else(had_rows);
            }
        }
        Ok(tables)
    }

    /// Those of another server's tables that this one lacks, or has without their rows. The second
    /// list has those that it cannot read.
    pub async fn lacking(&mut self, theirs: Vec<Table>) -> Result<(Vec<Table>, Vec<Table>)> {
        let (mut lacking, mut unreadable) = (Vec::new(), Vec::new());
        // Without the engine, MariaDB need not read the definitions.
        let own = self.list_among("''", &theirs).await?;
        let own: BTreeSet<_> = own.iter().map(|table| (&table.schema, &table.name)).collect();
        for table in theirs {
            if !own.contains(&(&table.schema, &table.name)) {
                lacking.push(table);
            } else if table.has_rows {
                match self.has_rows(&table).await? {
                    Some(true) => {}
                    Some(false) => lacking.push(table),
                    None => unreadable.push(table),
                }
            }
        }
        Ok((lacking, unreadable))
    }

    /// Those of these InnoDB tables whose rows have changed since the server started, as far as it
    /// remembers.
    pub async fn written(&mut self, tables: &[Table]) -> Result<Vec<Table>> {
        let mut written = Vec::new();
        if self.flavour() == Flavour::Mysql && !tables.is_empty() {
            self.run(["SET SESSION information_schema_stats_expiry = 0"]).await?;
        }
        for table in tables.iter().filter(|table| table.is_innodb() && table.has_rows) {
            let (schema, name) = (quoted(&table.schema), quoted(&table.name));
            let select = format!(
                "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = {schema} \
                 AND TABLE_NAME = {name} AND UPDATE_TIME IS NOT NULL"
            );
            if !self.query(&select).await?.rows.is_empty() {
                written.push(table.clone());
            }
        }
        Ok(written)
    }

    /// The tables whose rows a clone of this server would lack. MySQL clones only InnoDB, and
    /// `mariadb-backup` copies files.
    pub async fn uncloned_tables(&mut self) -> Result<Vec<Table>> {
        let mut uncloned = Vec::new();
        for table in self.list("UPPER(ENGINE)", "").await? {
            let is_copied = match self.flavour() {
                Flavour::Mariadb => !table.is_volatile(),
                Flavour::Mysql => table.is_innodb(),
            };
            if !is_copied && table.stores_rows() && self.has_rows(&table).await? != Some(false) {
                uncloned.push(table);
            }
        }
        Ok(uncloned)
    }

    async fn list_among(&mut self, engine: &str, wanted: &[Table]) -> Result<Vec<Table>> {
        let names: BTreeSet<_> = wanted.iter().map(|table| (&table.schema, &table.name)).collect();
        let mut found = Vec::new();
        if names.len() > LOOKED_UP_MAX {
            found = self.list(engine, "").await?;
        } else {
            for (schema, name) in &names {
                let (schema, name) = (quoted(schema), quoted(name));
                let only = format!("AND TABLE_SCHEMA = {schema} AND TABLE_NAME = {name}");
                found.extend(self.list(engine, &only).await?);
            }
        }
        found.retain(|table| names.contains(&(&table.schema, &table.name)));
        Ok(found)
    }

    async fn list(&mut self, engine: &str, only: &str) -> Result<Vec<Table>> {
        let select = format!("SELECT TABLE_SCHEMA, TABLE_NAME, {engine} {OF_USERS} {only}");
        let table =
            |[schema, name, engine]: [String; 3]| Table { schema, name, engine, has_rows: false };
        Ok(self.query(&select).await?.texts::<3>().map(table).collect())
    }

    /// `None` if the table cannot be read, for example because of a lock.
    async fn has_rows(&mut self, table: &Table) -> Result<Option<bool>> {
        let table = qualified(&table.schema, &table.name);
        match self.query(&format!("SELECT 1 FROM {table} LIMIT 1")).await {
            Err(Error::Server { .. }) => Ok(None),
            found => Ok(Some(!found?.rows.is_empty())),
        }
    }
}

impl Instance {
    /// The tables of this server that another member was found to lack.
    pub fn unique_tables(&self) -> BTreeSet<Table> {
        let bytes = std::fs::read(self.layout.data_dir.join(UNIQUE));
        bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Stores [`Instance::unique_tables`].
    pub fn set_unique_tables(&self, tables: &BTreeSet<Table>) -> Result<()> {
        if *tables == self.unique_tables() || self.marks().is_none() {
            return Ok(());
        }
        write_json(&self.layout.data_dir.join(UNIQUE), tables)
    }
}
