//! The error type of this crate.

use std::{io, path::PathBuf};

/// A result with [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// A failed operation on a MariaDB or MySQL server.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on a file or process failed.
    #[error("cannot {doing} {path}: {source}")]
    Io {
        /// The operation.
        doing: &'static str,
        /// The file or program.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Binaries are missing or unsuitable.
    #[error("{0}")]
    NotInstalled(String),
    /// A program failed.
    #[error("`{program}` failed: {why}")]
    Program {
        /// Its name.
        program: &'static str,
        /// Its exit status and the end of its output.
        why: String,
    },
    /// The server returned an error.
    #[error("the database reported: {message} (error {code})")]
    Server {
        /// The error code.
        code: u16,
        /// The error message.
        message: String,
    },
    /// The connection was lost, or the server violated the protocol.
    #[error("database connection error: {0}")]
    Connection(String),
    /// A standby received a transaction that it cannot apply.
    #[error("a transaction cannot be applied: {0}")]
    NotApplied(String),
    /// A standby has this many received transactions left to apply, and continues with them.
    #[error("the standby is applying its relay log (transactions left: {0})")]
    StillApplying(u64),
    /// The server's configuration or state does not allow the operation.
    #[error("{0}")]
    InvalidState(String),
}

impl Error {
    /// Builds an [`Error::Io`], for `map_err`.
    pub(crate) fn io(
        doing: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Error::Io { doing, path, source }
    }
}
