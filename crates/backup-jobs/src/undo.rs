//! Requests and results of the commands that undo one mistake: the search for destructive
//! transactions, and the restore of one table or database.

use crate::{RestoreRequest, ServerSpec};
use sempre_model::backup::TargetPoint;
use std::path::PathBuf;

/// A search of the archived log.
#[derive(Clone, Default)]
pub struct Search {
    /// Only transactions that affect this database.
    pub database: Option<String>,
    /// Only transactions that affect this table or collection.
    pub table: Option<String>,
    /// Only transactions that committed at or after this time, ms since 1970.
    pub since_unix_ms: Option<u64>,
    /// A DELETE or UPDATE is reported if it changes at least this many rows of one table.
    pub min_rows: u64,
    /// The directory of the server's binaries. `None` searches for them.
    pub bin_dir: Option<PathBuf>,
    /// The local server and the primary, if the cluster is running.
    pub server: Option<ServerSpec>,
}

/// The kind of a destructive operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// A database was dropped.
    DropDatabase,
    /// A table or collection was dropped.
    DropTable,
    /// A table was truncated.
    Truncate,
    /// Rows were deleted.
    Delete,
    /// Rows were updated.
    Update,
}

/// A destructive operation of one committed transaction on one table or database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destructive {
    /// The commit time, ms since 1970.
    pub unix_ms: u64,
    /// What the transaction did.
    pub operation: Operation,
    /// The database.
    pub database: String,
    /// The table or collection. `None` for a dropped database.
    pub table: Option<String>,
    /// The number of changed rows, if the log has it.
    pub rows: Option<u64>,
    /// The size of the whole transaction in the log.
    pub bytes: u64,
    /// The recovery target that ends just before the transaction.
    pub before: TargetPoint,
}

/// The result of a [`Search`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    /// The operations in commit order.
    pub found: Vec<Destructive>,
    /// Why the list may be incomplete, one fact each.
    pub notes: Vec<String>,
}

/// A restore of one table, collection or database.
pub struct Extraction<'a> {
    /// The point in time. The target is an empty scratch directory, which the caller removes.
    pub restore: RestoreRequest<'a>,
    /// The database.
    pub database: &'a str,
    /// The table or collection. `None` selects the whole database.
    pub table: Option<&'a str>,
    /// Where the data goes.
    pub destination: Destination,
}

/// The destination of an [`Extraction`]. Neither kind may exist yet, and neither exists after an
/// error.
pub enum Destination {
    /// A file in a format that the engine's own client loads.
    Dump(PathBuf),
    /// A new table in the same database, or a new database, in the running cluster.
    Into {
        /// The new name.
        name: String,
        /// The local server with the agent's password, and the primary if that is another member.
        server: ServerSpec,
    },
}

/// The result of an [`Extraction`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extracted {
    /// The ID of the base backup.
    pub backup: String,
    /// The number of rows or documents, if it was counted.
    pub rows: Option<u64>,
    /// The bytes of the backup's files that were fetched from the repository.
    pub fetched_bytes: u64,
    /// What the user must know about the copy, one fact each.
    pub notes: Vec<String>,
}
