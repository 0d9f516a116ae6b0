//! The tables of other storage engines, which only one SQL node has.

use crate::{
    member::NdbMember,
    sql_node::{SYSTEM_SCHEMAS, rows},
};
use anyhow::Result;
use sempre_model::unreplicated::Unreplicated;

/// MySQL refuses to change the engine of a table at either end of a foreign key.
pub const CONVERT: &str = "drop their foreign keys, run `ALTER TABLE ... ENGINE = NDB` for each, and add the keys again; \
     \"Converting tables\" in the manual's page on NDB Cluster has a query that writes these \
     statements";

/// See [`sempre_engine::Instance::unreplicated`]. Even an empty table counts, because the other SQL
/// nodes lack its definition.
pub async fn of_primary(member: &NdbMember) -> Result<Vec<Unreplicated>> {
    if member.record().primary.as_ref() != Some(&member.config.name) {
        return Ok(Vec::new());
    }
    let query = format!(
        "SELECT ENGINE, TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES \
         WHERE TABLE_TYPE = 'BASE TABLE' AND ENGINE <> 'ndbcluster' \
         AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 2, 3"
    );
    let mut session = member.session().await?;
    session.wait_briefly().await?;
    let object = |[engine, schema, name]: [String; 3]| Unreplicated {
        survives_restart: true,
        prevents_switchover: true,
        ..Unreplicated::new(format!("{engine} table"), format!("{schema}.{name}"), CONVERT)
    };
    Ok(rows::<3>(&mut session, &query).await?.into_iter().map(object).collect())
}
