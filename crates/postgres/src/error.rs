//! The error type of this crate.

use std::{fmt::Display, io, path::PathBuf, time::Duration};

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed operation on a PostgreSQL installation, data directory or server.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No installation was found.
    #[error(
        "no PostgreSQL found (looked in {}): install PostgreSQL 14 to 19, or set its bin directory \
         in SEMPRE_PG_BIN or in the configuration",
        .looked.iter().map(|p| p.display().to_string()).collect::<Vec<_>>().join(", ")
    )]
    NoInstallation {
        /// The directories that were searched.
        looked: Vec<PathBuf>,
    },
    /// The configured directory has no usable installation.
    #[error("{} is not the bin directory of a PostgreSQL installation: {why}", .bin_dir.display())]
    BadInstallation {
        /// The directory.
        bin_dir: PathBuf,
        /// The reason.
        why: String,
    },
    /// The major version is not supported.
    #[error("PostgreSQL {found} in {} is not supported: sempre works with PostgreSQL 14 to 19", .bin_dir.display())]
    UnsupportedVersion {
        /// The version as the server prints it.
        found: String,
        /// The binary directory.
        bin_dir: PathBuf,
    },
    /// PostgreSQL refuses to run as root.
    #[error(
        "PostgreSQL refuses to run as root: run this as the system user that owns the data directory (for example `postgres`)"
    )]
    Root,
    /// A file operation failed.
    #[error("could not {doing} {}: {source}", .path.display())]
    Io {
        /// The operation, as a verb.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A PostgreSQL binary failed.
    #[error("{program} failed ({status}): {output}")]
    Tool {
        /// Its name.
        program: String,
        /// Its exit status.
        status: String,
        /// Its last output lines.
        output: String,
    },
    /// An operation timed out.
    #[error("{what} timed out after {} ms", .after.as_millis())]
    TimedOut {
        /// The operation.
        what: String,
        /// The time limit.
        after: Duration,
    },
    /// A program neither ended nor did any work.
    #[error("{what} made no progress for {} s", .period.as_secs())]
    Stalled {
        /// The program or its task.
        what: String,
        /// The time without progress.
        period: Duration,
    },
    /// The server cannot be reached.
    #[error("cannot connect to PostgreSQL at {at}: {why}")]
    Connect {
        /// The socket or address.
        at: String,
        /// The message of the server or the operating system.
        why: String,
    },
    /// The server returned an error.
    #[error("PostgreSQL refused to {doing}: {why}")]
    Query {
        /// The operation, as a verb phrase.
        doing: &'static str,
        /// The server's message.
        why: String,
        /// SQLSTATE, if the server gave one.
        code: Option<String>,
    },
    /// The data directory is in a state that does not allow the operation.
    #[error("cannot {doing} {}: {why}", .data_dir.display())]
    DataDir {
        /// The operation.
        doing: &'static str,
        /// The data directory.
        data_dir: PathBuf,
        /// The reason, with advice.
        why: String,
    },
    /// `pg_wal` is a symbolic link to an unusable directory.
    #[error("{} is a link to {}, which cannot hold WAL: {why}", .link.display(), .to.display())]
    WalDisk {
        /// The link.
        link: PathBuf,
        /// Its target.
        to: PathBuf,
        /// The reason.
        why: String,
    },
    /// A file or a program's output is malformed.
    #[error("cannot read {what}: {why}")]
    Format {
        /// The input.
        what: String,
        /// The reason.
        why: String,
    },
    /// A setting that cannot be written.
    #[error(transparent)]
    Parameter(#[from] crate::parameters::BadParameter),
}

impl Error {
    /// Builds an [`Error::Io`], for `map_err`.
    pub(crate) fn io(
        doing: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| Error::Io { doing, path, source }
    }

    pub(crate) fn format(what: impl Display, why: impl Display) -> Error {
        Error::Format { what: what.to_string(), why: why.to_string() }
    }

    /// Converts a driver error, keeping the server's message.
    pub(crate) fn query(doing: &'static str, error: &tokio_postgres::Error) -> Error {
        let (why, code) = driver_message(error);
        Error::Query { doing, why, code }
    }

    /// Whether the operation timed out. The server may be hung.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Error::TimedOut { .. } | Error::Stalled { .. })
    }
}

/// The message and SQLSTATE of a driver error, from the server if it sent them.
pub(crate) fn driver_message(error: &tokio_postgres::Error) -> (String, Option<String>) {
    match error.as_db_error() {
        Some(db) => {
            let detail = db.detail().map(|d| format!(" ({d})")).unwrap_or_default();
            (format!("{}{detail}", db.message()), Some(db.code().code().to_owned()))
        }
        None => {
            let mut words = error.to_string();
            let mut source = std::error::Error::source(error);
            while let Some(inner) = source {
                words = format!("{words}: {inner}");
                source = inner.source();
            }
            (words, None)
        }
    }
}
