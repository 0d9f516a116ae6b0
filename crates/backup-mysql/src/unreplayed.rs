//! Tables whose logged changes cannot be applied, for example after a write without the binary log.
//!
//! The replay leaves such a table as it is, and continues with the others. The restore names it,
//! together with the tables that depend on its rows. A failed definition of a table, a stored program or
//! an account is treated in the same way.

use crate::{
    definitions::{Definitions, Statement},
    omissions::tables,
    server::query,
    state::State,
    undo,
};
use sempre_backup_jobs::{Error, Result};
use sempre_backup_log::Replay;
use sempre_mysql::{Flavour, Session, qualified, quoted};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
};

/// The end of the error of a replay that cannot continue.
pub(crate) const ADVICE: &str = ". Choose an earlier target, or a later backup";
/// With more tables than this, the backup and the log do not belong together.
const IGNORED_MAX: usize = 100;
/// A missing row, a duplicate key, and the two violations of a foreign key.
const ROW_ERRORS: [u32; 4] = [1032, 1062, 1451, 1452];
const ERROR: &str = "[ERROR]";
const CASCADES: &str = "SELECT CONCAT(UNIQUE_CONSTRAINT_SCHEMA, '.', REFERENCED_TABLE_NAME), \
    CONCAT(CONSTRAINT_SCHEMA, '.', TABLE_NAME) FROM information_schema.REFERENTIAL_CONSTRAINTS \
    WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')";

/// The table whose rows or columns differ from a row event, according to a line of the server's log.
fn differing_table(line: &str) -> Option<&str> {
    let between = |start: &str, end: &str| Some(line.split_once(start)?.1.split_once(end)?.0);
    let is_error = line.contains(ERROR);
    let is_of_row = ROW_ERRORS.iter().any(|code| line.contains(&format!("Error_code: {code};")));
    between(" event on table ", ";")
        .filter(|_| is_of_row || !is_error)
        .or_else(|| between("executing row event: 'Table '", "' doesn't exist"))
        .or_else(|| between("Error 'Table '", "' doesn't exist' on query"))
        .or_else(|| between(" of table '", "' cannot be converted from type"))
}

/// The tables of one replay that are not at the target, as `database.table`.
pub(crate) struct Unreplayed {
    /// The server's error log.
    log: PathBuf,
    tables: BTreeSet<String>,
    /// The other objects whose statements were omitted.
    others: BTreeSet<String>,
    /// The parent and the child of each cascading foreign key, at each failure and at the end.
    cascades: BTreeSet<Vec<Option<String>>>,
    /// The error of the first omitted statement.
    first_error: Option<String>,
    pub definitions: Definitions,
    /// The applied transactions at each failure.
    failures: Vec<State>,
}

impl Unreplayed {
    pub fn new(log: &Path, backup: &State) -> Self {
        let (tables, others, cascades, first_error, failures) = Default::default();
        let definitions = Definitions::after(backup);
        Self { log: log.to_owned(), tables, others, cascades, first_error, definitions, failures }
    }

    /// The tables that the server's log names in lines with this text.
    fn logged(&self, text: &str) -> Result<BTreeSet<String>> {
        let file = File::open(&self.log).map_err(Error::io("read", &self.log))?;
        let mut found = BTreeSet::new();
        for line in BufReader::new(file).split(b'\n') {
            let line = line.map_err(Error::io("read", &self.log))?;
            let line = String::from_utf8_lossy(&line);
            found.extend(differing_table(&line).filter(|_| line.contains(text)).map(String::from));
        }
        Ok(found)
    }

    /// Makes the stopped applier ignore the table at which it has failed. Returns false if the
    /// failure has another cause.
    pub async fn ignore_failed(&mut self, session: &mut Session, applied: &State) -> Result<bool> {
        let failed = self.logged(ERROR)?;
        Ok(!failed.is_subset(&self.tables) && self.ignore(session, failed, applied).await?)
    }

    /// Gives up the objects of the definition statement at which the applier has failed, and returns
    /// that statement. Returns `None` if the effects of the failed transaction are unknown.
    pub async fn omit_statement(
        &mut self,
        session: &mut Session,
        applied: &State,
        cause: String,
    ) -> Result<Option<Statement>> {
        let Some(statement) = self.definitions.take_next(applied) else { return Ok(None) };
        self.first_error.get_or_insert(cause);
        let objects = BTreeSet::from_iter(statement.definition.objects.clone());
        if statement.definition.are_tables {
            return Ok(self.ignore(session, objects, applied).await?.then_some(statement));
        }
        self.others.extend(objects);
        self.failures.push(applied.clone());
        Ok(Some(statement))
    }

    /// Adds tables to the applier's filter, if that is possible.
    async fn ignore(
        &mut self,
        session: &mut Session,
        tables: BTreeSet<String>,
        applied: &State,
    ) -> Result<bool> {
        let failed = &tables | &self.tables;
        // A filter cannot have a name with these characters.
        let can_ignore = |name: &String| {
            name.matches('.').count() == 1 && !name.contains(',') && !name.starts_with("mysql.")
        };
        if failed.len() > IGNORED_MAX || !failed.iter().all(can_ignore) {
            return Ok(false);
        }
        self.tables = failed;
        self.cascades.extend(query(session, CASCADES).await?.rows);
        self.failures.push(applied.clone());
        let filter = match session.flavour() {
            Flavour::Mariadb => {
                let list = Vec::from_iter(self.tables.iter().cloned()).join(",");
                format!("SET GLOBAL replicate_ignore_table = {}", quoted(&list))
            }
            Flavour::Mysql => {
                let each = self.tables.iter().filter_map(|name| name.split_once('.'));
                let list = Vec::from_iter(each.map(|(of, name)| qualified(of, name))).join(", ");
                format!("CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = ({list})")
            }
        };
        query(session, &filter).await.map(|_| true)
    }

    /// All tables that are not at the target, except the `uncopied` ones, whose missing rows are
    /// expected. It fails if their effect on other tables is unknown.
    pub async fn conclude(
        mut self,
        session: &mut Session,
        (backup, replay): (&State, Replay),
        uncopied: &[String],
    ) -> Result<Incomplete> {
        // While there are uncopied tables, the applier skips a missing row with a warning.
        let mut skipped = self.logged("")?;
        skipped.retain(|name| !uncopied.contains(name) && !self.tables.contains(name));
        // A table that is no longer in memory should have kept the rows that the backup lacks.
        if session.flavour() == Flavour::Mariadb && !uncopied.is_empty() {
            let durable = tables(session, "ENGINE <> 'MEMORY'").await?;
            skipped.extend(durable.into_iter().filter(|name| uncopied.contains(name)));
        }
        let since = self.failures.first().filter(|_| skipped.is_empty()).unwrap_or(backup).clone();
        self.tables.extend(skipped.into_iter().chain(self.others.clone()));
        if self.tables.is_empty() {
            return Ok(Incomplete::default());
        }
        self.cascades.extend(query(session, CASCADES).await?.rows);
        self.add_children();
        let spread =
            undo::spread(replay, self.tables.clone(), since, self.failures.clone()).await?;
        if let Some(transaction) = spread.linking {
            return Err(Error::Refused(format!(
                "{}, and transaction {transaction} may use it together with other tables{ADVICE}",
                self.incomplete().cause()
            )));
        }
        self.tables.extend(spread.related);
        // These tables cannot roll back the first attempt of a transaction that has failed.
        let repeated = tables(session, "ENGINE <> 'InnoDB'").await?;
        self.tables.extend(repeated.into_iter().filter(|name| spread.repeated.contains(name)));
        self.add_children();
        Ok(self.incomplete())
    }

    /// The log has no changes that a foreign key causes.
    fn add_children(&mut self) {
        while let Some(child) = self.cascades.iter().find_map(|key| match &key[..] {
            [Some(parent), Some(child)] if self.tables.contains(parent) => {
                Some(child).filter(|child| !self.tables.contains(*child))
            }
            _ => None,
        }) {
            self.tables.insert(child.clone());
        }
    }

    fn incomplete(self) -> Incomplete {
        let (first_error, inexact) = (self.first_error, self.definitions.note());
        Incomplete { objects: self.tables.into_iter().collect(), first_error, inexact }
    }
}

/// The objects that a replay could not bring to the target.
#[derive(Default)]
pub(crate) struct Incomplete {
    objects: Vec<String>,
    first_error: Option<String>,
    /// The note on values that were generated again.
    inexact: Option<String>,
}

impl Incomplete {
    fn cause(&self) -> String {
        format!(
            "a change of {} could not be applied, because {}",
            self.objects.join(", "),
            self.first_error.as_deref().unwrap_or("the backup differs from what the log expects")
        )
    }

    /// The note of a restore that does not need these tables.
    pub fn note(&self) -> Option<String> {
        (!self.objects.is_empty()).then(|| self.cause())
    }

    /// Fails unless all tables are at the target.
    pub fn expect_none(&self) -> Result<()> {
        let Some(cause) = self.note() else { return Ok(()) };
        let inexact = self.inexact.as_ref().map(|note| format!("; {note}")).unwrap_or_default();
        let why = format!(
            "{cause}{inexact}. All other tables can be restored to the target. For the named ones, \
             choose an earlier target, or a later backup"
        );
        Err(Error::Replay(Box::new(Error::Partial(why))))
    }

    /// Fails if one of the tables is in this database, or is this table. A server can ignore case.
    pub fn expect_none_of(&self, database: &str, table: Option<&str>) -> Result<()> {
        let wanted = format!("{database}.{}", table.unwrap_or_default()).to_lowercase();
        let is_wanted = |name: &String| match table {
            Some(_) => name.to_lowercase() == wanted,
            None => name.to_lowercase().starts_with(&wanted),
        };
        if self.objects.iter().any(is_wanted) { self.expect_none() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::differing_table;

    #[test]
    fn only_an_error_of_differing_data_names_a_table() {
        let row = |error| format!("[ERROR] Write_rows event on table d.t; {error}; more");
        assert_eq!(differing_table(&row("Duplicate entry '1', Error_code: 1062")), Some("d.t"));
        assert_eq!(differing_table(&row("The table 't' is full, Error_code: 1114")), None);
        let missing = "'Table 'd.t' doesn't exist'";
        assert_eq!(differing_table(&format!("Error executing row event: {missing}")), Some("d.t"));
        assert_eq!(differing_table(&format!("Error {missing} on query")), Some("d.t"));
    }
}
