//! The age of transaction IDs, and what keeps VACUUM from lowering it.

use crate::{Result, Session};
use serde::Deserialize;

/// An open transaction is also the `xmin` of every later snapshot, so it comes first among equals.
/// The snapshot of a VACUUM holds nothing.
const HORIZON: &str = "\
SELECT json_build_object(
 'freeze_max_age', current_setting('autovacuum_freeze_max_age')::int,
 'database', (SELECT json_build_array(datname, age(datfrozenxid)) FROM pg_database
   WHERE datconnlimit <> -2 ORDER BY age(datfrozenxid) DESC, datname LIMIT 1),
 'holder', (SELECT json_build_array(name, age) FROM (
     SELECT 1, 'prepared transaction ' || quote_literal(gid), age(transaction) FROM pg_prepared_xacts
     UNION ALL SELECT 1, 'process ' || pid, age(backend_xid) FROM pg_stat_activity
     UNION ALL SELECT 2, 'process ' || pid, age(backend_xmin) FROM pg_stat_activity
       WHERE pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
     UNION ALL SELECT 3, 'replication slot ' || slot_name, greatest(age(xmin), age(catalog_xmin))
       FROM pg_replication_slots
   ) holders (rank, name, age) WHERE age IS NOT NULL ORDER BY age DESC, rank, name LIMIT 1))";

/// Ages in transactions.
#[derive(Debug, Deserialize)]
pub struct Horizon {
    /// `autovacuum_freeze_max_age`.
    pub freeze_max_age: i64,
    /// The database with the oldest unfrozen transaction ID.
    pub database: (String, i64),
    /// The slot, process or prepared transaction with the oldest `xmin`.
    pub holder: Option<(String, i64)>,
}

impl Session {
    /// Reads the [`Horizon`].
    pub async fn horizon(&self) -> Result<Horizon> {
        self.json("report the age of its transaction IDs", HORIZON).await
    }
}
