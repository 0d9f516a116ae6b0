//! The list of sessions on MySQL.
//!
//! MySQL fails every read of `information_schema.PROCESSLIST` while any client runs a statement with
//! a character outside `utf8mb3`, such as an emoji. `SHOW PROCESSLIST` has no such limit.

use super::{Rows, Session};
use crate::{Error, Result, quoted};

const TABLE: &str = "information_schema.PROCESSLIST";
const CANNOT_CONVERT_STRING: u16 = 3854;
const COLUMNS: &str = "ID BIGINT PATH '$[0]', USER VARCHAR(255) PATH '$[1]', HOST VARCHAR(261) PATH '$[2]', \
    DB VARCHAR(64) PATH '$[3]', COMMAND VARCHAR(64) PATH '$[4]', TIME BIGINT PATH '$[5]', \
    STATE VARCHAR(255) PATH '$[6]', INFO VARCHAR(400) PATH '$[7]'";

/// Whether `statement` has failed for that reason.
pub(super) fn is_unlistable(statement: &str, error: &Error) -> bool {
    matches!(error, Error::Server { code: CANNOT_CONVERT_STRING, .. }) && statement.contains(TABLE)
}

impl Session {
    /// Runs `statement` on the rows of `SHOW PROCESSLIST`, which has 100 characters of each statement.
    pub(super) async fn query_shown_processes(&mut self, statement: &str) -> Result<Rows> {
        let shown = serde_json::json!(self.query_bytes(b"SHOW PROCESSLIST").await?.rows);
        let shown = quoted(&shown.to_string());
        let table = format!("JSON_TABLE({shown}, '$[*]' COLUMNS ({COLUMNS})) PROCESSLIST");
        self.query_bytes(statement.replace(TABLE, &table).as_bytes()).await
    }
}
