//! The options of an SQL node, and statements that several tasks use.

use anyhow::{Result, anyhow};
use sempre_engine::member_settings::Parameters;
use sempre_model::ndb::PARAMETER_PREFIX;
use sempre_mysql::Session;

pub use sempre_mysql::{identifier, qualified};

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

/// The schemas that do not belong to users, as an SQL list.
pub const SYSTEM_SCHEMAS: &str =
    "('mysql', 'sys', 'information_schema', 'performance_schema', 'ndbinfo', 'sempre_ndb')";

/// The parameters that are not those of the data nodes.
pub fn parameters(mut all: Parameters) -> Parameters {
    all.retain(|name, _| !name.starts_with(PARAMETER_PREFIX));
    all
}

/// Selects a name from `ndbinfo`, whose columns declare UTF-8 text as Latin-1.
pub fn utf8(column: &str) -> String {
    format!("CONVERT(CAST({column} AS BINARY) USING utf8mb4) COLLATE utf8mb4_bin")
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
