//! Errors of image backups.

use std::{io, path::PathBuf};

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of an image backup or restore.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A repository operation failed.
    #[error(transparent)]
    Repository(#[from] sempre_backup::Error),
    /// A restore has written all but these ranges.
    #[error(
        "{} bytes of the backup are damaged or missing, and are zeros in {}: {why}",
        .ranges.iter().map(|range| range.end - range.start).sum::<u64>(),
        .kept.display()
    )]
    Incomplete {
        /// The device, or the file with the intact parts.
        kept: PathBuf,
        /// The lost ranges, in order.
        ranges: Vec<std::ops::Range<u64>>,
        /// The cause of the first.
        why: String,
    },
    /// The request cannot be carried out. The text says why, and what to do.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// For `map_err` on a file operation.
    pub fn io(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| sempre_backup::Error::Io { doing, path, source }.into()
    }
}
