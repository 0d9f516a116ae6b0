//! Reads the objects of this SQL node, as the statements that create them on another.
//!
//! An account is its rows in the grant tables. `SHOW CREATE USER` lacks a second password, the history
//! and the age of a password, and NDB would distribute a GRANT.

use super::decide::{Key, Kind};
use crate::{
    definitions::{ACCOUNTS, program},
    sql_node::{SYSTEM_SCHEMAS, identifier, rows},
};
use anyhow::Result;
use sempre_mysql::{Error, Session, quoted};
use std::{collections::BTreeMap, sync::Arc};

/// The grant tables, each with the prefix of the columns that name the account.
const GRANT_TABLES: [(&str, &str); 10] = [
    ("user", ""),
    ("global_grants", ""),
    ("db", ""),
    ("tables_priv", ""),
    ("columns_priv", ""),
    ("procs_priv", ""),
    ("proxies_priv", ""),
    ("role_edges", "TO_"),
    ("default_roles", ""),
    ("password_history", ""),
];
/// The tables of the `mysql` schema that an administrator fills, with the columns that are copied.
const LOADABLE_TABLES: [(&str, &str); 8] = [
    ("time_zone", "*"),
    ("time_zone_leap_second", "*"),
    ("time_zone_name", "*"),
    ("time_zone_transition", "*"),
    ("time_zone_transition_type", "*"),
    ("servers", "*"),
    ("server_cost", "cost_name, cost_value, comment"),
    ("engine_cost", "engine_name, device_type, cost_name, cost_value, comment"),
];
/// Has the server read these tables again.
pub const RELOAD: [&str; 2] = ["FLUSH PRIVILEGES", "FLUSH OPTIMIZER_COSTS"];
const ROWS_PER_INSERT: usize = 1000;

pub struct Object {
    pub digest: String,
    pub statements: Vec<String>,
    /// The statements that drop it.
    pub removal: Vec<String>,
}

impl Object {
    fn new(statements: Vec<String>, removal: Vec<String>) -> Arc<Self> {
        let digest = blake3::hash(statements.join("\0").as_bytes()).to_hex().to_string();
        Arc::new(Self { digest, statements, removal })
    }
}

type Objects = BTreeMap<Key, Arc<Object>>;

/// The objects of an SQL node.
#[derive(Default)]
pub struct Scan {
    pub objects: Objects,
    /// Those that could not be read, with the errors.
    pub unreadable: BTreeMap<Key, String>,
    /// [`Counters::removals`], if the scan has the effects of all those statements.
    pub removals: Option<u64>,
}

impl Scan {
    pub fn digest(&self, key: &Key) -> &str {
        self.objects.get(key).map_or("", |it| it.digest.as_str())
    }

    pub fn statements(&self, key: &Key) -> &[String] {
        self.objects.get(key).map(|it| it.statements.as_slice()).unwrap_or_default()
    }
}

/// The numbers of the statements that have begun on an SQL node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Those that change any definition or account.
    all: u64,
    /// Those that change a view or a stored program.
    programs: u64,
    /// Those that can take the triggers from the name of a table.
    pub removals: u64,
}

pub async fn counters(session: &mut Session) -> Result<Counters> {
    let mut sums = Counters::default();
    for [name, value] in rows(session, r"SHOW GLOBAL STATUS LIKE 'Com\_%'").await? {
        let has = |words: &[&str]| name.split('_').any(|word| words.contains(&word));
        if has(&["show"])
            || !has(&["alter", "create", "drop", "grant", "rename", "revoke", "password"])
        {
            continue;
        }
        let count: u64 = value.parse()?;
        sums.all += count;
        if has(&["view", "function", "procedure", "trigger", "event", "db"]) {
            sums.programs += count;
        }
        if !has(&["create"]) && has(&["trigger", "table", "db"]) {
            sums.removals += count;
        }
    }
    Ok(sums)
}

/// Whether a statement that [`counters`] has counted may still be running.
async fn runs_ddl(session: &mut Session) -> Result<bool> {
    let query =
        "SELECT LEFT(INFO, 1000) FROM information_schema.PROCESSLIST WHERE INFO IS NOT NULL";
    let text = rows::<1>(session, query).await?.concat().join(" ").to_lowercase();
    let mut words = text.split(|it: char| !it.is_ascii_alphabetic());
    Ok(words.any(|word| ["alter", "create", "drop", "rename"].contains(&word)))
}

/// The kind, schema and name of a view or a stored program, the name of its [`Key`], and a property
/// that changes without a statement.
type Listed = [String; 5];

/// Keeps the objects that are slow to read, for as long as they cannot have changed.
#[derive(Default)]
pub struct Reader {
    programs: Option<(u64, Vec<Listed>, Objects)>,
    tables: BTreeMap<String, (String, Arc<Object>)>,
}

impl Reader {
    pub async fn scan(&mut self, session: &mut Session) -> Result<Scan> {
        // `SHOW CREATE VIEW` omits the name of the current database.
        let settings = "SET information_schema_stats_expiry = 0, sql_quote_show_create = 1, \
            transaction_isolation = 'REPEATABLE-READ'";
        session.run(["USE mysql", settings]).await?;
        let (counters, is_quiet) = (counters(session).await?, !runs_ddl(session).await?);
        let mut scan = Scan { removals: is_quiet.then_some(counters.removals), ..Scan::default() };
        let list = list_programs(session).await?;
        match self.programs.take() {
            Some((count, listed, objects)) if count == counters.programs && listed == list => {
                scan.objects = objects;
                self.programs = Some((count, list, scan.objects.clone()));
            }
            _ => {
                read_programs(session, &list, &mut scan).await?;
                self.programs = (is_quiet && scan.unreadable.is_empty())
                    .then(|| (counters.programs, list, scan.objects.clone()));
            }
        }
        read_accounts(session, &mut scan.objects).await?;
        self.read_tables(session, &mut scan.objects).await?;
        let query = format!(
            "SELECT SCHEMA_NAME, DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {SYSTEM_SCHEMAS}"
        );
        for [name, collation] in rows(session, &query).await? {
            let alter =
                format!("ALTER DATABASE {} COLLATE {}", identifier(&name), quoted(&collation));
            let object = Object::new(vec![alter], Vec::new());
            scan.objects.insert(Key(Kind::Database, name, String::new()), object);
        }
        Ok(scan)
    }

    async fn read_tables(&mut self, session: &mut Session, objects: &mut Objects) -> Result<()> {
        // The time has whole seconds, so a table that was just written can change unnoticed.
        let query = format!(
            "SELECT TABLE_NAME, CONCAT_WS(' ', CREATE_TIME, UPDATE_TIME, TABLE_ROWS), UPDATE_TIME > NOW() - INTERVAL 2 SECOND \
             FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'mysql' AND TABLE_NAME IN ({})",
            LOADABLE_TABLES.map(|(name, _)| quoted(name)).join(", ")
        );
        let stamps = rows::<3>(session, &query).await?;
        for (table, columns) in LOADABLE_TABLES {
            let Some([_, stamp, is_recent]) = stamps.iter().find(|it| it[0] == table) else {
                continue;
            };
            let object = match self.tables.remove(table) {
                Some((read_at, object)) if read_at == *stamp => object,
                _ => {
                    let found =
                        session.query(&format!("SELECT {columns} FROM mysql.{table}")).await?;
                    let mut statements = vec![format!("DELETE FROM mysql.{table}")];
                    statements.extend(inserts(table, &found.columns, &found.rows));
                    Object::new(transaction(statements), Vec::new())
                }
            };
            if is_recent != "1" {
                self.tables.insert(table.into(), (stamp.clone(), object.clone()));
            }
            objects.insert(Key(Kind::Table, "mysql".into(), table.into()), object);
        }
        Ok(())
    }
}

async fn list_programs(session: &mut Session) -> Result<Vec<Listed>> {
    let mut all = Vec::new();
    for (kind, prefix, table, more) in [
        ("ROUTINE_TYPE", "ROUTINE", "ROUTINES", "ROUTINE_NAME, 0"),
        ("'VIEW'", "TABLE", "VIEWS", "TABLE_NAME, 0"),
        ("'TRIGGER'", "TRIGGER", "TRIGGERS", "EVENT_OBJECT_TABLE, ACTION_ORDER"),
        ("'EVENT'", "EVENT", "EVENTS", "EVENT_NAME, STATUS"),
    ] {
        let query = format!(
            "SELECT {kind}, {prefix}_SCHEMA, {prefix}_NAME, {more} FROM information_schema.{table} \
             WHERE {prefix}_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 5, 2, 3, 1"
        );
        all.extend(rows::<5>(session, &query).await?);
    }
    Ok(all)
}

async fn read_programs(session: &mut Session, list: &[Listed], scan: &mut Scan) -> Result<()> {
    let mut found = BTreeMap::<Key, (Vec<String>, Vec<String>)>::new();
    for [word, schema, name, owner, _] in list {
        let kind = match word.as_str() {
            "FUNCTION" => Kind::Function,
            "PROCEDURE" => Kind::Procedure,
            "VIEW" => Kind::View,
            "TRIGGER" => Kind::Triggers,
            _ => Kind::Event,
        };
        let key = Key(kind, schema.clone(), owner.clone());
        match program(session, word, schema, name).await {
            Ok(created) => {
                let (statements, removal) = found.entry(key).or_default();
                removal.extend(created.iter().take(2).cloned());
                // The previous trigger has set its own character set.
                statements.push("SET NAMES utf8mb4".into());
                statements.extend(created);
            }
            Err(error @ Error::Server { .. }) => {
                scan.unreadable.insert(key, error.to_string());
            }
            Err(error) => return Err(error.into()),
        }
    }
    for (key, (statements, removal)) in found {
        scan.objects.insert(key, Object::new(statements, removal));
    }
    Ok(())
}

async fn read_accounts(session: &mut Session, objects: &mut Objects) -> Result<()> {
    session.run(["START TRANSACTION WITH CONSISTENT SNAPSHOT"]).await?;
    let names = rows::<2>(session, ACCOUNTS).await?;
    let mut inserted = BTreeMap::from_iter(names.into_iter().map(|it| (it, Vec::<String>::new())));
    for (table, prefix) in GRANT_TABLES {
        let filter = if table == "global_grants" { "PRIV <> 'NDB_STORED_USER'" } else { "TRUE" };
        let query =
            format!("SELECT {prefix}User, {prefix}Host, t.* FROM mysql.{table} t WHERE {filter}");
        let found = session.query(&query).await?;
        let mut by_account = BTreeMap::<[String; 2], Vec<Vec<Option<String>>>>::new();
        for mut row in found.rows {
            let values = row.split_off(2);
            let name = [0, 1].map(|index: usize| row[index].clone().unwrap_or_default());
            by_account.entry(name).or_default().push(values);
        }
        for (name, values) in by_account {
            if let Some(statements) = inserted.get_mut(&name) {
                statements.extend(inserts(table, &found.columns[2..], &values));
            }
        }
    }
    session.run(["COMMIT"]).await?;
    for ([user, host], statements) in inserted {
        let delete = |(table, prefix): (&str, &str)| {
            let (user, host) = (quoted(&user), quoted(&host));
            format!(
                "DELETE FROM mysql.{table} WHERE {prefix}User = {user} AND {prefix}Host = {host}"
            )
        };
        let own = GRANT_TABLES.map(delete).to_vec();
        let as_role = [("role_edges", "FROM_"), ("default_roles", "DEFAULT_ROLE_")].map(delete);
        let removal = transaction([own.clone(), as_role.to_vec()].concat());
        let object = Object::new(transaction([own, statements].concat()), removal);
        objects.insert(Key(Kind::Account, user, host), object);
    }
    Ok(())
}

fn inserts(table: &str, columns: &[String], values: &[Vec<Option<String>>]) -> Vec<String> {
    let columns = Vec::from_iter(columns.iter().map(|it| identifier(it))).join(",");
    let literal = |value: &Option<String>| value.as_deref().map_or_else(|| "NULL".into(), quoted);
    let mut tuples =
        Vec::from_iter(values.iter().map(|row| Vec::from_iter(row.iter().map(literal)).join(",")));
    tuples.sort();
    let insert = |part: &[String]| {
        format!("INSERT INTO mysql.{table} ({columns}) VALUES ({})", part.join("),("))
    };
    tuples.chunks(ROWS_PER_INSERT).map(insert).collect()
}

fn transaction(mut statements: Vec<String>) -> Vec<String> {
    statements.insert(0, "START TRANSACTION".into());
    statements.push("COMMIT".into());
    statements
}

#[cfg(test)]
mod tests {
    use super::{Key, Object};
    use sempre_test_support::released::{fixture, read_json};

    /// A name is the primary key of its row, and the SQL nodes compare their digests.
    #[test]
    fn catalog_rows_of_release_0_4_0_have_the_same_names_and_digests() {
        let rows = read_json(&fixture("c1b24fc4", "state/ndb-catalog-rows.json"));
        for row in rows.as_array().unwrap() {
            let text = |column: &str| row[column].as_str().unwrap();
            let key: Key = serde_json::from_str(text("name")).unwrap();
            assert_eq!(serde_json::to_string(&key).unwrap(), text("name"));
            let statements: Vec<String> = serde_json::from_str(text("statements")).unwrap();
            assert_eq!(statements.is_empty(), key.2 == "dropped", "{key}");
            if !statements.is_empty() {
                assert_eq!(Object::new(statements, Vec::new()).digest, text("digest"), "{key}");
            }
        }
    }
}
