//! Errors of file backup and restore.

use std::{io, path::PathBuf};

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a file backup operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] sempre_backup::Error),
    /// An operation on the file repository failed.
    #[error("could not {doing} in {repository}: {why}")]
    Repository {
        /// The operation, as a verb.
        doing: &'static str,
        /// Repository location.
        repository: String,
        /// The cause.
        why: String,
    },
    /// The backup key does not match the repository.
    #[error(
        "the backup key does not open the file backups in {repository}: they were created with a different key, or the key has been rotated"
    )]
    WrongKey {
        /// Repository location.
        repository: String,
    },
    /// Some source files could not be read.
    #[error(
        "{count} files or directories could not be read, and no snapshot was published: {}{}. If \
         access was denied, grant it to the system user that runs sempre, list the path as \
         `[[files]]` in the config file, or exclude them",
        .first.join("; "),
        if *.count > .first.len() { "; ..." } else { "" }
    )]
    Unreadable {
        /// Number of unreadable entries.
        count: usize,
        /// The first entries, each with its cause.
        first: Vec<String>,
    },
    /// No such snapshot.
    #[error("there is no snapshot {wanted}{}",
        if .there.is_empty() { "; the file set has no snapshots".to_owned() }
        else { format!("; available snapshots: {}", .there.join(", ")) })]
    NoSnapshot {
        /// The requested snapshot.
        wanted: String,
        /// The available snapshots.
        there: Vec<String>,
    },
    /// The repository is corrupt.
    #[error("the file backups in {repository} are damaged: {why}")]
    Damaged {
        /// Repository location.
        repository: String,
        /// Description of the damage.
        why: String,
    },
    /// A restore brought back all but these entries.
    #[error(
        "{} files or directories were not restored exactly, and all others were: {}{}",
        .failures.len(),
        .failures.chunks(10).next().unwrap_or_default().join("; "),
        if .failures.len() > 10 { "; ..." } else { "" }
    )]
    Incomplete {
        /// Each entry with its cause.
        failures: Vec<String>,
        /// The first of them that is damaged or missing in the repository.
        damage: Option<String>,
    },
    /// A restore stopped before all files were written.
    #[error("{0}. The files in the target are complete, but others and all metadata are missing")]
    Interrupted(Box<Error>),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
}

/// The words with which a restore names content that it could not read.
pub(crate) const LOST: &str = "damaged or missing in the repository";

impl Error {
    /// The first entry that a restore could not bring back because the repository is damaged.
    pub fn damage(&self) -> Option<&String> {
        let Error::Incomplete { damage, .. } = self else { return None };
        damage.as_ref()
    }

    /// For `map_err` on a file operation.
    pub(crate) fn io(
        doing: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| sempre_backup::Error::Io { doing, path, source }.into()
    }
}
