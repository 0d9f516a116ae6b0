//! Reads definitions and accounts, without the parts that differ between equal servers.

use super::{Reader, table_name};
use anyhow::Result;
use sempre_engine::compare::{DataObject, ObjectKind, Reading, Select};
use sempre_mysql::{ACCOUNTS_WITH_UNDO, ADMIN, Flavour, identifier, quoted};

const SYSTEM_DATABASES: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];

/// The definitions that belong to no table: view, column of the database, name and content. The
/// status of an event is left out, because standbys disable events.
const DEFINITIONS: [(&str, &str, &str, &str); 6] = [
    ("SCHEMATA", "SCHEMA_NAME", "'the', 'database'", "DEFAULT_COLLATION_NAME"),
    (
        "VIEWS",
        "TABLE_SCHEMA",
        "'view', TABLE_NAME",
        "VIEW_DEFINITION, CHECK_OPTION, DEFINER, SECURITY_TYPE",
    ),
    (
        "ROUTINES",
        "ROUTINE_SCHEMA",
        "'routine', ROUTINE_NAME",
        "ROUTINE_TYPE, ROUTINE_DEFINITION, SQL_MODE, IS_DETERMINISTIC, DEFINER, SECURITY_TYPE",
    ),
    (
        "PARAMETERS",
        "SPECIFIC_SCHEMA",
        "'routine', SPECIFIC_NAME",
        "ORDINAL_POSITION, PARAMETER_MODE, PARAMETER_NAME, DTD_IDENTIFIER",
    ),
    (
        "TRIGGERS",
        "EVENT_OBJECT_SCHEMA",
        "'trigger', TRIGGER_NAME",
        "EVENT_OBJECT_TABLE, EVENT_MANIPULATION, ACTION_TIMING, ACTION_STATEMENT, DEFINER, \
         ACTION_ORDER, SQL_MODE",
    ),
    (
        "EVENTS",
        "EVENT_SCHEMA",
        "'event', EVENT_NAME",
        "EVENT_DEFINITION, INTERVAL_VALUE, INTERVAL_FIELD, EXECUTE_AT, STARTS, ENDS, \
         ON_COMPLETION, SQL_MODE",
    ),
];

pub async fn databases(reader: &mut Reader) -> Result<Vec<String>> {
    let mut names = reader.query("SHOW DATABASES").await?.concat();
    // MariaDB lists every directory, such as `lost+found`, with this prefix.
    names.retain(|name| {
        !SYSTEM_DATABASES.contains(&name.as_str()) && !name.starts_with("#mysql50#")
    });
    Ok(names)
}

pub async fn objects(reader: &mut Reader, database: &str) -> Result<Vec<DataObject>> {
    let sql = format!("SHOW FULL TABLES FROM {}", identifier(database));
    let tables = reader.query_if_exists(&sql).await?.into_iter().filter(|row| row[1] != "VIEW");
    let kinds = [ObjectKind::Definition, ObjectKind::Rows];
    Ok(tables.flat_map(|row| kinds.map(|kind| DataObject::new(kind, database, &row[0]))).collect())
}

pub async fn database(reader: &mut Reader, database: &str) -> Result<Reading> {
    let (database, mut reading) = (quoted(database), Reading::default());
    for (view, schema, name, content) in DEFINITIONS {
        let sql = format!(
            "SELECT {name}, {content} FROM information_schema.{view} WHERE {schema} = {database}"
        );
        for row in reader.query(&sql).await? {
            reading.add(&row[..2].join(" "), row[2..].join("\0"));
        }
    }
    Ok(reading)
}

pub async fn table(reader: &mut Reader, object: &DataObject) -> Result<Reading> {
    let table = table_name(object);
    let found = reader.query_if_exists(&format!("SHOW CREATE TABLE {table}")).await?;
    let mut reading = found.first().map(|row| parts(&row[1])).unwrap_or_default();
    for column in reader.query_if_exists(&format!("SHOW FULL COLUMNS FROM {table}")).await? {
        reading.add(&format!("the table's column {} with its collation", column[0]), &column[2]);
    }
    Ok(reading)
}

/// Splits `CREATE TABLE` into columns, indexes and the rest. The order of the indexes, the next
/// `AUTO_INCREMENT` value and the spelling of a collation depend on a server's history.
fn parts(statement: &str) -> Reading {
    let mut reading = Reading::default();
    for (number, line) in statement.lines().enumerate() {
        let mut words: Vec<_> = line.trim().trim_end_matches(',').split(' ').collect();
        let name = line.split('`').nth(1).unwrap_or_default();
        if line.starts_with("  `") {
            for clause in [&["CHARACTER", "SET"][..], &["COLLATE"]] {
                let length = clause.len() + 1;
                if let Some(at) = words.windows(length).position(|w| w.starts_with(clause)) {
                    words.drain(at..at + length);
                }
            }
            reading.add(
                &format!("the table's column {name}"),
                format!("{number} {}", words.join(" ")),
            );
            continue;
        }
        words.retain(|word| !word.starts_with("AUTO_INCREMENT="));
        let part = match words[..] {
            ["PRIMARY", ..] => "the table's primary key".to_owned(),
            ["KEY", ..] | [_, "KEY", ..] => format!("the table's index {name}"),
            ["CONSTRAINT", ..] => format!("the table's constraint {name}"),
            _ => "the table".to_owned(),
        };
        reading.add(&part, words.join(" "));
    }
    reading
}

/// The agents change their own accounts on each server separately, so those are left out. So is
/// the lock that keeps an outside replica from one server.
pub async fn accounts(reader: &mut Reader, select: &Select) -> Result<Reading> {
    let is_mariadb = reader.flavour() == Flavour::Mariadb;
    let mut reading = Reading::default();
    let list = match is_mariadb {
        true => ACCOUNTS_WITH_UNDO,
        false => "SELECT User, Host, '' FROM mysql.user",
    };
    for row in reader.query(list).await? {
        let (user, host, undo) = (&row[0], &row[1], &row[2]);
        let is_role = is_mariadb && host.is_empty();
        let account =
            if is_role { quoted(user) } else { format!("{}@{}", quoted(user), quoted(host)) };
        let name = format!("account {account}");
        let is_own = user.split('_').next() == Some(ADMIN) || undo.starts_with("DROP");
        if is_own || matches!(select, Select::Items(names) if !names.contains(&name)) {
            continue;
        }
        let mut lines = reader.query_if_exists(&format!("SHOW GRANTS FOR {account}")).await?;
        if !is_role {
            lines.extend(reader.query_if_exists(&format!("SHOW CREATE USER {account}")).await?);
        }
        for line in lines.concat() {
            let line = if undo.is_empty() { line } else { line.replace(" ACCOUNT LOCK", "") };
            reading.add(&name, sort_columns(&line));
        }
    }
    Ok(reading)
}

/// Sorts the column lists of a grant, which a server prints in the order of a hash table.
fn sort_columns(grant: &str) -> String {
    let sorted = |part: &str| {
        let mut names: Vec<_> = part.split(", ").collect();
        names.sort_unstable();
        names.join(", ")
    };
    grant.split(['(', ')']).map(sorted).collect::<Vec<_>>().join("|")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_ignores_only_what_depends_on_history() {
        let digests = |column: &str, keys: [&str; 2], counter: &str| {
            let [first, second] = keys;
            let statement = format!(
                "CREATE TABLE `t` (\n  `v` text{column},\n  {first},\n  {second}\n) ENGINE=InnoDB{counter} COLLATE=c"
            );
            parts(&statement).digests
        };
        let (a, b) = ("KEY `a` (`v`(1))", "KEY `b` (`v`(2))");
        let plain = digests("", [a, b], "");
        assert_eq!(plain, digests(" CHARACTER SET s COLLATE c", [b, a], " AUTO_INCREMENT=7"));
        assert_eq!(plain, digests(" CHARACTER SET s", [a, b], ""));
        assert_ne!(plain, digests(" COLLATE c NOT NULL", [a, b], ""));
        assert_ne!(plain, digests("", [a, "UNIQUE KEY `b` (`v`(2))"], ""));
    }
}
