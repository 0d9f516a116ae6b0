//! Admission: decides on the new server whether statements may run again.
//!
//! Equal results do not show what a view, a trigger or a storage engine does besides. The catalog is
//! therefore read for every name in the statements, with the rights of the client's account. What
//! that account cannot see is refused.

use crate::{
    internal_query::{QueryError, Reply, ascii, string},
    server_connection::Server,
};
use sempre_wire::my::text::{Name, Survey, Syntax};
use std::collections::{BTreeMap, BTreeSet};

/// The most identifiers that one replay looks up.
const NAMES_MAX: usize = 4000;
/// The longest identifier of a table, bytes.
const NAME_MAX: usize = 64 * 3;
/// The deepest nesting of views that is followed.
const DEPTH_MAX: usize = 8;
/// The storage engines whose changes end with the transaction.
const TRANSACTIONAL: [&str; 2] = ["innodb", "ndbcluster"];
/// The other storage engines that can be read without an effect elsewhere.
const LOCAL: [&str; 5] = ["myisam", "aria", "memory", "csv", "performance_schema"];
/// An account that has this role, directly or through another role, gets no replay.
const OFF_ROLE: &str =
    "1 FROM information_schema.APPLICABLE_ROLES WHERE ROLE_NAME='sempre_no_replay'";

/// What the catalog shows of the tables that statements name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The statements do nothing but what their text says.
    Plain,
    /// A write uses a view, which may read rows that it does not lock.
    Dependent,
    /// A changed table may have a trigger.
    Triggered,
    /// A view or a storage engine may have an effect that no rollback undoes.
    Opaque,
}

/// Identifiers to look up, by their database and by whether their statement writes.
#[derive(Default)]
pub(crate) struct Names(BTreeMap<(Vec<u8>, bool), Identifiers>);

/// Each value is set if its identifier is certainly a table.
type Identifiers = BTreeMap<Vec<u8>, bool>;

impl Names {
    /// Adds the identifiers of a statement that runs in `database`.
    pub fn add(&mut self, names: &BTreeSet<Name>, database: Option<&[u8]>, writes: bool) {
        names.iter().for_each(|name| self.insert(name, database, writes, false));
    }

    fn insert(&mut self, name: &Name, database: Option<&[u8]>, writes: bool, is_table: bool) {
        // Identifiers are in the Basic Multilingual Plane. A quoted string may not be.
        let is_possible = |name: &[u8]| name.len() <= NAME_MAX && name.iter().all(|b| *b < 0xF0);
        if let Some(database) = name.0.as_deref().or(database)
            && is_possible(database)
            && is_possible(&name.1)
        {
            let names = self.0.entry((database.to_vec(), writes)).or_default();
            *names.entry(name.1.clone()).or_default() |= is_table;
        }
    }
}

/// Whether replay is turned off for the account.
pub(crate) async fn is_off_for_account(server: &mut Server) -> Result<bool, QueryError> {
    Ok(!server.command(server.select(OFF_ROLE)).await?.rows.is_empty())
}

/// The condition that selects one table from a view of the information schema.
pub(crate) fn of_table(database: &[u8], table: &[u8]) -> String {
    let (database, table) = (string("utf8mb4", database), string("utf8mb4", table));
    format!("WHERE TABLE_SCHEMA={database} AND TABLE_NAME={table}")
}

/// Looks the names up, and the tables of the views among them.
pub(crate) async fn judge(server: &mut Server, mut names: Names) -> Result<Verdict, QueryError> {
    let (mut changed, mut is_dependent) = (BTreeSet::new(), false);
    for _ in 0..DEPTH_MAX {
        if names.0.values().map(BTreeMap::len).sum::<usize>() > NAMES_MAX {
            break;
        }
        for ((database, writes), wanted) in std::mem::take(&mut names).0 {
            let found = tables(server, &database, &wanted).await?;
            let is_found =
                |name: &[u8]| found.rows.iter().any(|row| row[0].as_deref() == Some(name));
            // MariaDB leaves out a table that it cannot open, with a warning.
            if found.done.warnings > 0 || wanted.iter().any(|(name, is)| *is && !is_found(name)) {
                return Ok(Verdict::Opaque);
            }
            for row in found.rows {
                let [Some(table), Some(kind), engine] = row.as_slice() else {
                    return Ok(Verdict::Opaque);
                };
                let engine = ascii(engine.as_deref().unwrap_or_default()).to_ascii_lowercase();
                is_dependent |= writes && kind == b"VIEW";
                let is_plain = match kind.as_slice() {
                    b"VIEW" => add_view(server, &database, table, writes, &mut names).await?,
                    b"SYSTEM VIEW" => true,
                    b"BASE TABLE" | b"SYSTEM VERSIONED" => {
                        changed.extend(writes.then(|| (database.clone(), table.clone())));
                        TRANSACTIONAL.contains(&&*engine) || !writes && LOCAL.contains(&&*engine)
                    }
                    _ => false,
                };
                if !is_plain {
                    return Ok(Verdict::Opaque);
                }
            }
        }
        if names.0.is_empty() {
            return Ok(match judge_triggers(server, changed).await? {
                Verdict::Plain if is_dependent => Verdict::Dependent,
                verdict => verdict,
            });
        }
    }
    Ok(Verdict::Opaque)
}

/// The name, type and engine of each table with one of these names.
async fn tables(
    server: &mut Server,
    database: &[u8],
    names: &Identifiers,
) -> Result<Reply, QueryError> {
    let names: Vec<_> = names.keys().map(|name| string("utf8mb4", name)).collect();
    let select = server.select(format!(
        "CAST(TABLE_NAME AS BINARY),CAST(TABLE_TYPE AS BINARY),CAST(ENGINE AS BINARY) \
         FROM information_schema.TABLES WHERE TABLE_SCHEMA={} AND TABLE_NAME IN ({})",
        string("utf8mb4", database),
        names.join(",")
    ));
    server.command(select).await
}

/// Adds the tables of a view. Returns false if its definition is hidden, locks rows or calls a
/// stored function.
async fn add_view(
    server: &mut Server,
    database: &[u8],
    view: &[u8],
    writes: bool,
    names: &mut Names,
) -> Result<bool, QueryError> {
    let which = of_table(database, view);
    let select = format!("CAST(VIEW_DEFINITION AS BINARY) FROM information_schema.VIEWS {which}");
    let definition = server.command(server.select(select)).await?.values().next();
    let Some(definition) = definition.filter(|text| !text.is_empty()) else { return Ok(false) };
    let survey = Survey::of(&definition, Syntax { backslashes: true, ansi_quotes: true });
    // A view can read tables and views that the account cannot see.
    survey.sources.iter().for_each(|name| names.insert(name, Some(database), writes, true));
    Ok(!survey.is_excluded && !survey.locks)
}

async fn judge_triggers(
    server: &mut Server,
    tables: BTreeSet<(Vec<u8>, Vec<u8>)>,
) -> Result<Verdict, QueryError> {
    // MariaDB lists the triggers of a table to every account that may change it.
    let mut grants = None;
    if !server.is_mariadb && !tables.is_empty() {
        let lines = server.ask("SHOW GRANTS").await?.values();
        grants = Some(lines.map(|line| ascii(&line)).collect::<Vec<_>>());
    }
    for (database, table) in tables {
        let select = server.select(format!(
            "1 FROM information_schema.TRIGGERS \
             WHERE EVENT_OBJECT_SCHEMA={} AND EVENT_OBJECT_TABLE={}",
            string("utf8mb4", &database),
            string("utf8mb4", &table)
        ));
        let found = server.command(select).await?;
        let is_hidden = grants
            .as_deref()
            .is_some_and(|grants| !shows_triggers(grants, &ascii(&database), &ascii(&table)));
        if is_hidden || !found.rows.is_empty() || found.done.warnings > 0 {
            return Ok(Verdict::Triggered);
        }
    }
    Ok(Verdict::Plain)
}

/// Whether the lines of MySQL's `SHOW GRANTS` prove the TRIGGER privilege on a table.
fn shows_triggers(grants: &[String], database: &str, table: &str) -> bool {
    let (mut on_database, mut may_be_shadowed, mut otherwise) = (false, false, false);
    for line in grants {
        let Some(line) = line.strip_prefix("GRANT ") else { return false };
        let Some((privileges, rest)) = line.split_once(" ON ") else { continue };
        let has = privileges.split(", ").any(|name| matches!(name, "TRIGGER" | "ALL PRIVILEGES"));
        let object = rest.split(" TO ").next().unwrap_or(rest).replace(['`', '"', '\\'], "");
        match object.strip_suffix(".*") {
            Some("*") => otherwise |= has,
            Some(name) if has => on_database |= name == database,
            // Of several patterns that match a database, the server uses only one.
            Some(name) => {
                let fits = |(pattern, own): (char, char)| pattern == '_' || pattern == own;
                may_be_shadowed |= name.contains('%')
                    || name.len() == database.len() && name.chars().zip(database.chars()).all(fits);
            }
            None => otherwise |= has && object == format!("{database}.{table}"),
        }
    }
    otherwise || on_database && !may_be_shadowed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn triggers_are_shown_only_with_a_certain_privilege() {
        for (lines, expected) in [
            ("GRANT USAGE ON *.* TO u|GRANT ALL PRIVILEGES ON `my\\_app`.* TO u", true),
            ("GRANT SELECT, TRIGGER ON *.* TO u|GRANT `r`@`%` TO u", true),
            ("GRANT INSERT, TRIGGER ON `my_app`.`t` TO u", true),
            ("GRANT TRIGGER ON `my_app`.`other` TO u", false),
            ("GRANT SELECT, INSERT, UPDATE, DELETE ON `my_app`.* TO u", false),
            ("GRANT TRIGGER ON `my_app`.* TO u|GRANT INSERT ON `my\\_app`.* TO u", false),
            ("GRANT TRIGGER ON *.* TO u|REVOKE TRIGGER ON `my_app`.* FROM u", false),
        ] {
            let grants: Vec<_> = lines.split('|').map(String::from).collect();
            assert_eq!(shows_triggers(&grants, "my_app", "t"), expected, "{lines}");
        }
    }
}
