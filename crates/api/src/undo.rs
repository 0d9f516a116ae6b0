//! The searches for mistakes and the restores of single tables that a member runs for the console.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A job to start. A member runs one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum UndoRequest {
    /// Runs `sempre backup find`.
    Find {
        /// The repository.
        repository: String,
        /// The least number of rows of a DELETE or UPDATE that is listed.
        min_rows: u64,
    },
    /// Runs `sempre restore --database ... --into`.
    Restore {
        /// The repository.
        repository: String,
        /// The database.
        database: String,
        /// The table. The default is the whole database.
        table: Option<String>,
        /// The new name.
        into: String,
        /// An option of `sempre restore` that selects the recovery target, and its value.
        point: (String, String),
    },
    /// Ends the running job.
    Cancel {},
}

/// A destructive transaction.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Mistake {
    /// The time of its commit.
    pub unix_ms: u64,
    /// The kind of statement, such as `drop_table`.
    pub operation: String,
    /// The database.
    pub database: String,
    /// The table.
    pub table: Option<String>,
    /// The number of changed rows.
    pub rows: Option<u64>,
    /// The recovery target just before it.
    pub before: (String, String),
}

/// The result of a search.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Mistakes {
    /// The repository.
    pub repository: String,
    /// The transactions, oldest first.
    pub found: Vec<Mistake>,
    /// What the search may have missed.
    pub notes: Vec<String>,
}

/// A job that runs or has ended.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct UndoJob {
    /// Its request.
    pub request: UndoRequest,
    /// The time of its start.
    pub began_unix_ms: u64,
    /// The share of the backup that has been fetched.
    pub percent: u64,
    /// Its messages, including the result or the error.
    pub output: Vec<String>,
    /// Whether it succeeded. Null while it runs.
    pub succeeded: Option<bool>,
}

/// The jobs of a member since its agent started.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct UndoState {
    /// The newest job.
    pub job: Option<UndoJob>,
    /// The result of the newest search.
    pub mistakes: Option<Mistakes>,
}
