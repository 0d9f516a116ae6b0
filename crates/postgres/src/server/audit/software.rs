//! The collation libraries and the extension files of the server's machine.

use crate::{Result, Session};
use sempre_model::software::Software;

/// A database can use a locale that `pg_collation` does not list.
const DATABASE_LIBC: &str = "(SELECT max(pg_database_collation_actual_version(oid)) \
    FROM pg_database WHERE datlocprovider = 'c')";

impl Session {
    /// Reads the versions that the machine has, not those that the catalog has stored.
    pub async fn software(&self) -> Result<Software> {
        let of_database = if self.version_num >= 150_000 { DATABASE_LIBC } else { "NULL" };
        let sql = format!(
            "SELECT json_build_object(
             'libc', coalesce((SELECT max(pg_collation_actual_version(oid)) FROM pg_collation
               WHERE collprovider = 'c'), {of_database}),
             'icu', (SELECT coalesce(pg_collation_actual_version(oid), 'none') FROM pg_collation
               WHERE collname = 'und-x-icu' LIMIT 1),
             'extensions', (SELECT string_agg(concat_ws(' ', name, default_version), ','
               ORDER BY name) FROM pg_available_extensions))"
        );
        self.json("list its collation libraries and extensions", &sql).await
    }
}
