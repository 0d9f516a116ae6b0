//! The objects that belong to an SQL node: databases, accounts, views and stored programs.

use crate::{
    probe::LOCK_WAIT_TIMEOUT,
    sql_node::{SYSTEM_SCHEMAS, identifier, qualified, rows, utf8},
};
use anyhow::Result;
use sempre_mysql::{Error, Session, quoted};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The peer call that returns a member's [`Definitions`], or null if its SQL node is new.
pub const DEFINITIONS: &str = "ndb/definitions";
/// Selects the accounts and roles that are not those of one machine.
pub const ACCOUNTS: &str = "SELECT User, Host FROM mysql.user u WHERE NOT (Host = 'localhost' \
    AND (User IN ('root', 'sempre') OR User LIKE 'mysql.%' OR plugin = 'auth_socket'))";

/// The properties of a routine that are compared, including its parameters and its result type.
const ROUTINE_CONTENT: &str = "SECURITY_TYPE, SQL_MODE, ROUTINE_DEFINITION, \
    (SELECT SUM(CRC32(CONCAT_WS(_binary ' ', ORDINAL_POSITION, PARAMETER_MODE, PARAMETER_NAME, p.DTD_IDENTIFIER))) \
    FROM information_schema.PARAMETERS p WHERE p.SPECIFIC_SCHEMA = ROUTINE_SCHEMA AND p.SPECIFIC_NAME = ROUTINE_NAME)";

/// The statements that create one object. They can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Definition {
    pub name: String,
    pub statements: Vec<String>,
}

/// The definitions of one SQL node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Definitions {
    pub databases: Vec<Definition>,
    pub accounts: Vec<Definition>,
    /// Routines, views, triggers and events.
    pub programs: Vec<Definition>,
    /// The triggers and events that only another SQL node has. They may have been dropped on purpose.
    pub inactive: Vec<Definition>,
    /// The tables of other engines than NDB.
    pub local_tables: Vec<String>,
}

/// The kind, schema, name and digest of each view and stored program, in an order of creation.
pub async fn list_programs(session: &mut Session) -> Result<Vec<[String; 4]>> {
    let mut all = Vec::new();
    for (kind, prefix, table, content, order) in [
        ("ROUTINE_TYPE", "ROUTINE", "ROUTINES", ROUTINE_CONTENT, "2, 3"),
        ("'VIEW'", "TABLE", "VIEWS", "SECURITY_TYPE, CHECK_OPTION, VIEW_DEFINITION", "2, 3"),
        (
            "'TRIGGER'",
            "TRIGGER",
            "TRIGGERS",
            "EVENT_OBJECT_TABLE, ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER, SQL_MODE, ACTION_STATEMENT",
            "ACTION_ORDER",
        ),
        (
            "'EVENT'",
            "EVENT",
            "EVENTS",
            // `STARTS` defaults to the time of the statement, which differs between the nodes.
            "STATUS, EXECUTE_AT, INTERVAL_VALUE, INTERVAL_FIELD, ENDS, SQL_MODE, EVENT_DEFINITION",
            "2, 3",
        ),
    ] {
        let query = format!(
            "SELECT {kind}, {prefix}_SCHEMA, {prefix}_NAME, CRC32(CONCAT_WS(_binary ' ', DEFINER, {content})) \
             FROM information_schema.{table} WHERE {prefix}_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY {order}"
        );
        all.extend(rows(session, &query).await?);
    }
    Ok(all)
}

/// The users' tables whose rows only this SQL node has.
pub async fn local_tables(session: &mut Session) -> Result<Vec<String>> {
    let query = format!(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
         AND ENGINE <> 'ndbcluster' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 1, 2"
    );
    Ok(rows::<2>(session, &query).await?.iter().map(|name| name.join(".")).collect())
}

/// The users' tables in NDB's own dictionary, and whether each is written to disk.
pub async fn shared_tables(session: &mut Session) -> Result<BTreeMap<String, bool>> {
    let query = format!(
        "SELECT {}, {}, logging FROM ndbinfo.dictionary_tables WHERE database_name NOT IN {SYSTEM_SCHEMAS} \
         AND table_name NOT LIKE '#sql%' AND table_name NOT LIKE 'NDB$BLOB%'",
        utf8("database_name"),
        utf8("table_name")
    );
    let found = rows(session, &query).await?.into_iter();
    Ok(found.map(|[schema, name, logging]| (format!("{schema}.{name}"), logging != "0")).collect())
}

fn account(user: &str, host: &str) -> String {
    format!("{}@{}", quoted(user), quoted(host))
}

async fn accounts(session: &mut Session, condition: &str) -> Result<Vec<String>> {
    let found = rows(session, &format!("{ACCOUNTS} AND {condition} ORDER BY 1, 2")).await?;
    Ok(found.iter().map(|[user, host]| account(user, host)).collect())
}

/// Each account with its privileges and a digest of its password. An SQL node that was cut off does
/// not learn of a REVOKE.
pub async fn list_grants(session: &mut Session) -> Result<Vec<(String, String)>> {
    let mut all = Vec::new();
    for [user, host] in rows(session, ACCOUNTS).await? {
        let name = account(&user, &host);
        let mut grants = rows::<1>(session, &format!("SHOW GRANTS FOR {name}")).await?.concat();

        let created = session.query(&format!("SHOW CREATE USER {name}")).await?;
        grants.extend(created.value().split_once(" DEFAULT ROLE ").map(|(_, roles)| roles.into()));
        let login = format!(
            "SELECT CRC32(CONCAT_WS(_binary ' ', plugin, authentication_string, password_expired, \
             account_locked)) FROM mysql.user WHERE User = {} AND Host = {}",
            quoted(&user),
            quoted(&host)
        );
        grants.push(session.query(&login).await?.value().into());
        grants.sort();
        all.push((format!("account {name}"), grants.join(";")));
    }
    Ok(all)
}

/// Selects the accounts that NDB distributes.
const IS_STORED: &str = "EXISTS (SELECT 1 FROM mysql.global_grants g WHERE g.USER = u.User AND g.HOST = u.Host AND \
     PRIV = 'NDB_STORED_USER')";

/// Leaves all accounts to the catalog. NDB would put its own copy back when an SQL node starts.
pub async fn unshare_accounts(session: &mut Session) -> Result<()> {
    let stored = accounts(session, IS_STORED).await?;
    let is_interrupted =
        "SELECT 1 FROM mysql.user WHERE User = 'mysql.sempre' AND Host = 'localhost'";
    if stored.is_empty() && session.query(is_interrupted).await?.rows.is_empty() {
        return Ok(());
    }
    // The other SQL nodes cache the distributed accounts, and renew that list only when they receive
    // a new one. With an outdated list, the next primary would store an account in NDB again.
    let role = "'mysql.sempre'@'localhost'";
    let mut statements = vec![format!("CREATE ROLE IF NOT EXISTS {role}")];
    statements.extend(stored.iter().map(|it| format!("REVOKE NDB_STORED_USER ON *.* FROM {it}")));
    statements.push(format!("GRANT NDB_STORED_USER ON *.* TO {role}"));
    statements.push(format!("DROP USER IF EXISTS {role}"));
    Ok(session.run(statements).await?)
}

/// The statements that create a view or a stored program. The first two drop it.
pub async fn program(
    session: &mut Session,
    kind: &str,
    schema: &str,
    name: &str,
) -> Result<Vec<String>, Error> {
    let shown = session.query(&format!("SHOW CREATE {kind} {}", qualified(schema, name))).await?;
    let column =
        if kind == "TRIGGER" { "SQL Original Statement".into() } else { format!("Create {kind}") };
    let text = shown.get(&column);
    let zone = Some(shown.get("time_zone")).filter(|it| !it.is_empty()).unwrap_or("+00:00");
    // The text was converted for this session.
    let character_set = if text.is_ascii() { shown.get("character_set_client") } else { "utf8mb4" };
    Ok(vec![
        format!("USE {}", identifier(schema)),
        format!("DROP {kind} IF EXISTS {}", identifier(name)),
        format!(
            "SET sql_mode = {}, character_set_client = {}, collation_connection = {}, time_zone = {}",
            quoted(shown.get("sql_mode")),
            quoted(character_set),
            quoted(shown.get("collation_connection")),
            quoted(zone)
        ),
        text.into(),
    ])
}

impl Definitions {
    /// Reads the definitions. It changes the settings of the session.
    pub async fn read(session: &mut Session) -> Result<Self> {
        session.run(["SET print_identified_with_as_hex = 1, sql_quote_show_create = 1"]).await?;
        let mut all = Self { local_tables: local_tables(session).await?, ..Self::default() };
        let query = format!(
            "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {SYSTEM_SCHEMAS}"
        );
        for [name] in rows(session, &query).await? {
            let shown = session
                .query(&format!("SHOW CREATE DATABASE IF NOT EXISTS {}", identifier(&name)))
                .await?;
            all.databases
                .push(Definition { name, statements: vec![shown.get("Create Database").into()] });
        }
        for name in accounts(session, "TRUE").await? {
            let create = session.query(&format!("SHOW CREATE USER {name}")).await?;
            let mut statements =
                vec![create.value().replacen("CREATE USER", "CREATE USER IF NOT EXISTS", 1)];
            statements.extend(
                rows::<1>(session, &format!("SHOW GRANTS FOR {name}")).await?.into_iter().flatten(),
            );
            all.accounts.push(Definition { name: format!("account {name}"), statements });
        }
        for [kind, schema, name, _] in list_programs(session).await? {
            let statements = program(session, &kind, &schema, &name).await?;
            all.programs.push(Definition {
                name: format!("{} {schema}.{name}", kind.to_lowercase()),
                statements,
            });
        }
        Ok(all)
    }

    /// Adds what only another SQL node has.
    pub fn merge(&mut self, mut other: Self) {
        let inactive = Vec::from_iter(other.programs.extract_if(.., |it| {
            ["trigger ", "event "].iter().any(|kind| it.name.starts_with(kind))
                && self.programs.iter().all(|own| own.name != it.name)
        }));
        for (own, more) in [
            (&mut self.databases, other.databases),
            (&mut self.accounts, other.accounts),
            (&mut self.programs, other.programs),
            (&mut self.inactive, inactive),
        ] {
            let known = BTreeSet::from_iter(own.iter().map(|it| it.name.clone()));
            own.extend(more.into_iter().filter(|it| !known.contains(&it.name)));
        }
        self.local_tables.extend(other.local_tables);
        self.local_tables.sort();
        self.local_tables.dedup();
    }
}

/// Like [`try_create`], with a message for each error.
pub async fn create(
    session: &mut Session,
    all: impl IntoIterator<Item = &Definition>,
) -> Result<Vec<String>> {
    let all = Vec::from_iter(all.into_iter().cloned());
    let mut messages = Vec::new();
    for (index, error) in try_create(session, &all).await? {
        messages.push(format!("{} could not be created completely: {error}", all[index].name));
    }
    Ok(messages)
}

/// Creates objects, in as many passes as their dependencies need. Returns the index and the error of
/// each that cannot be created, such as a view of a table that was dropped.
pub async fn try_create(
    session: &mut Session,
    all: &[Definition],
) -> Result<BTreeMap<usize, Error>> {
    let mut pending = Vec::from_iter(0..all.len());
    pending.retain(|index| !all[*index].statements.is_empty());
    let mut blocked = BTreeMap::new();
    loop {
        let mut errors = BTreeMap::new();
        for &index in &pending {
            for statement in &all[index].statements {
                match session.query(statement).await {
                    Ok(_) => {}
                    Err(error @ Error::Server { .. }) => {
                        errors.insert(index, error);
                        // The other grants of an account still apply.
                        if !statement.starts_with("GRANT") {
                            session.run(["ROLLBACK"]).await?;
                            break;
                        }
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            session.set_up().await?;
            session.wait_briefly().await?;
        }
        let is_stuck = errors.len() == pending.len();
        // Another pass would only wait for the same lock again.
        blocked.extend(errors.extract_if(.., |_, error| is_lock_timeout(error)));
        if errors.is_empty() || is_stuck {
            blocked.extend(errors);
            return Ok(blocked);
        }
        pending = errors.into_keys().collect();
    }
}

pub fn is_lock_timeout(error: &Error) -> bool {
    matches!(error, Error::Server { code: LOCK_WAIT_TIMEOUT, .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trigger_that_the_primary_lacks_is_not_restored() {
        let node = |names: &[&str]| Definitions {
            programs: names
                .iter()
                .map(|it| Definition { name: (*it).into(), statements: Vec::new() })
                .collect(),
            ..Definitions::default()
        };
        let names = |all: Vec<Definition>| Vec::from_iter(all.into_iter().map(|it| it.name));
        let mut primary = node(&["trigger a.kept"]);
        primary.merge(node(&["trigger a.kept", "trigger a.old", "event a.old", "view a.v"]));
        assert_eq!(names(primary.programs), ["trigger a.kept", "view a.v"]);
        assert_eq!(names(primary.inactive), ["trigger a.old", "event a.old"]);
    }
}
