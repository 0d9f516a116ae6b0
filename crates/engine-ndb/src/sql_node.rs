//! The options of an SQL node, and statements that several tasks use.

use anyhow::{Result, anyhow};
use sempre_engine::member_settings::Parameters;
use sempre_model::ndb::PARAMETER_PREFIX;
use sempre_mysql::Session;

/// The options that sempre sets, beyond those that it manages for every MySQL server.
pub const MANAGED: [&str; 11] = [
    "default_storage_engine",
    "init_file",
    "ndb_cluster_connection_pool",
    "ndb_cluster_connection_pool_nodeids",
    "ndb_connectstring",
    "ndb_mgm_tls",
    "ndb_mgmd_host",
    "ndb_nodeid",
    "ndb_tls_search_path",
    "ndbcluster",
    "ndbinfo",
];

/// The defaults that parameters can override.
pub const DEFAULTS: [(&str, &str); 3] = [
    ("performance_schema", "0"),
    ("secure_file_priv", "NULL"),
    // In seconds. The server would wait two minutes for a data node that is down.
    ("ndb_wait_connected", "5"),
];

/// The options that every SQL node has, beside those of its connection.
pub const REQUIRED: [&str; 6] = [
    "--ndbcluster=FORCE",
    "--ndbinfo=FORCE",
    "--default-storage-engine=NDBCLUSTER",
    "--skip-log-bin",
    "--persisted-globals-load=0",
    "--loose-mysqlx=0",
];

/// Runs at each start, before NDB applies the shared accounts. NDB only adds privileges to an account
/// that looks unchanged, so it would miss a REVOKE. It replaces those of one with another limit.
pub const RESET_ACCOUNTS: &str = "\
UPDATE mysql.user SET max_questions = 2147483646 WHERE (User, Host) IN \
    (SELECT USER, HOST FROM mysql.global_grants WHERE PRIV = 'NDB_STORED_USER');
DELETE FROM mysql.role_edges WHERE (TO_USER, TO_HOST) IN \
    (SELECT USER, HOST FROM mysql.global_grants WHERE PRIV = 'NDB_STORED_USER');
FLUSH PRIVILEGES;
";

/// The schemas that do not belong to users, as an SQL list.
pub const SYSTEM_SCHEMAS: &str =
    "('mysql', 'sys', 'information_schema', 'performance_schema', 'ndbinfo', 'sempre_ndb')";

/// The parameters that are not those of the data nodes.
pub fn parameters(mut all: Parameters) -> Parameters {
    all.retain(|name, _| !name.starts_with(PARAMETER_PREFIX));
    all
}

/// Quotes an identifier.
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Runs a query of `N` columns. NULL is returned as an empty text.
pub async fn rows<const N: usize>(session: &mut Session, query: &str) -> Result<Vec<[String; N]>> {
    let row = |row: Vec<Option<String>>| {
        let row = <[_; N]>::try_from(row)
            .map_err(|_| anyhow!("unexpected columns in the result of {query}"))?;
        Ok(row.map(Option::unwrap_or_default))
    };
    session.query(query).await?.rows.into_iter().map(row).collect()
}

/// The schemas and names of the users' NDB tables.
pub async fn ndb_tables(session: &mut Session) -> Result<Vec<[String; 2]>> {
    rows(
        session,
        &format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES \
         WHERE ENGINE = 'ndbcluster' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS}"
        ),
    )
    .await
}

/// The quoted name of an object with its schema.
pub fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", identifier(schema), identifier(name))
}
