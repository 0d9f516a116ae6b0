//! Errors of a repository.

use std::{io, path::PathBuf};

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a repository operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An expected object does not exist.
    #[error("{key} is missing in the repository {repository}")]
    Missing {
        /// The object.
        key: String,
        /// The repository.
        repository: String,
    },
    /// An object that must be new already exists.
    #[error("{key} already exists in the repository {repository}")]
    Exists {
        /// The object.
        key: String,
        /// The repository.
        repository: String,
    },
    /// The store does not allow an object to be deleted yet: see `docs/guides/backup.md`.
    #[error("{key} cannot be deleted from the repository {repository} yet: {why}")]
    TooEarly {
        /// The object.
        key: String,
        /// The repository.
        repository: String,
        /// The reason, or the end of the immutability period.
        why: String,
    },
    /// A store operation failed.
    #[error("could not {doing} {key} in the repository {repository}: {why}")]
    Store {
        /// The operation, as a verb.
        doing: &'static str,
        /// The object.
        key: String,
        /// The repository.
        repository: String,
        /// The cause.
        why: String,
    },
    /// An object is corrupt.
    #[error("{key} is damaged: {why}")]
    Damaged {
        /// The object.
        key: String,
        /// The kind of corruption.
        why: String,
    },
    /// The key does not open the repository.
    #[error(
        "the key does not open the repository {repository}: it belongs to another repository, or was replaced by a key rotation"
    )]
    WrongKey {
        /// The repository.
        repository: String,
    },
    /// The text of a key is invalid.
    #[error("this is not a backup key (`sempre-backup-key-1:` and 43 characters)")]
    BadKey,
    /// There is no repository.
    #[error(
        "there is no repository in {repository}: check that its disk is mounted, or create one with `sempre backup init NAME --dir PATH`"
    )]
    NoRepository {
        /// The store.
        repository: String,
    },
    /// The repository belongs to another database.
    #[error("the repository {repository} belongs to {found}, not to {wanted}")]
    Foreign {
        /// The repository.
        repository: String,
        /// The actual owner.
        found: String,
        /// The expected owner.
        wanted: String,
    },
    /// An object was written by a later release.
    #[error("{key} has format {found}; this version of sempre reads up to {known}")]
    Format {
        /// The object.
        key: String,
        /// Its format.
        found: u16,
        /// The newest format that this release reads.
        known: u16,
    },
    /// The backup does not exist.
    #[error("there is no backup {wanted}{}",
        if .there.is_empty() { "; the repository has none".to_owned() } else { format!("; there are {}", .there.join(", ")) })]
    NoBackup {
        /// The requested name.
        wanted: String,
        /// The existing backups.
        there: Vec<String>,
    },
    /// The backup was not forgotten, or has already been removed.
    #[error("backup {wanted} is not among the forgotten backups that still exist{}",
        if .there.is_empty() { String::new() } else { format!("; there are {}", .there.join(", ")) })]
    NotForgotten {
        /// The requested name.
        wanted: String,
        /// The forgotten backups that still exist.
        there: Vec<String>,
    },
    /// A file operation outside the repository failed.
    #[error("could not {doing} {}: {source}", .path.display())]
    Io {
        /// The operation, as a verb.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Garbage collection revoked the backup, because its writer was silent for too long.
    #[error(
        "backup {id} was revoked: its writer sent no heartbeat within its lease ({lease_minutes} \
         minutes). Only this attempt is lost; start it again"
    )]
    Revoked {
        /// The backup's ID.
        id: String,
        /// How long a writer may be silent.
        lease_minutes: u64,
    },
    /// A failover has fenced the archivers of this generation.
    #[error(
        "the repository {repository} no longer accepts the log of generation {generation}: a \
         failover to generation {below} has fenced it. Archiving continues from the new primary"
    )]
    Fenced {
        /// The repository.
        repository: String,
        /// The archiver's generation.
        generation: u64,
        /// The lowest generation that is accepted.
        below: u64,
    },
    /// The other site of the cluster has become the primary site.
    #[error(
        "the repository {repository} is used by the other site since site epoch {epoch}, so this \
         site no longer writes to it. That site has taken over; restore the network between the \
         sites"
    )]
    SiteFenced {
        /// The repository.
        repository: String,
        /// The other site's epoch.
        epoch: u64,
    },
    /// Another cluster has taken the repository over.
    #[error(
        "the repository {repository} was taken over by the cluster with ID {owner}, so this \
         cluster no longer writes to it. Detach it with `sempre backup detach NAME`, and create a \
         new one"
    )]
    TakenOver {
        /// The repository.
        repository: String,
        /// The ID of the cluster that owns it.
        owner: String,
    },
    /// The operation is not allowed in this state.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// For `map_err` on a file operation.
    pub(crate) fn io(
        doing: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| Error::Io { doing, path, source }
    }

    pub(crate) fn store(doing: &'static str, key: &str, store: &str, why: impl ToString) -> Error {
        Error::Store { doing, key: key.into(), repository: store.into(), why: why.to_string() }
    }

    /// The error of a store that keeps its objects in files.
    pub(crate) fn of_file(doing: &'static str, key: &str, store: &str, error: &io::Error) -> Error {
        let (key, repository) = (key.to_owned(), store.to_owned());
        match error.kind() {
            io::ErrorKind::NotFound => Error::Missing { key, repository },
            io::ErrorKind::AlreadyExists => Error::Exists { key, repository },
            _ => Error::Store { doing, key, repository, why: error.to_string() },
        }
    }

    /// Whether the store has no space left. A store on another member reports only the text.
    pub fn is_out_of_space(&self) -> bool {
        let Error::Store { why, .. } = self else { return false };
        why.contains("No space left") || why.to_ascii_lowercase().contains("quota")
    }

    /// Whether a file system has refused access to an object.
    pub fn is_denied(&self) -> bool {
        matches!(self, Error::Store { why, .. } if why.contains("Permission denied"))
    }

    /// Whether only this object is unreadable, while the store works.
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Damaged { .. } | Error::Missing { .. } | Error::Format { .. })
    }

    /// The error for a corrupt object.
    pub fn damaged(key: &str, why: impl std::fmt::Display) -> Error {
        Error::Damaged { key: key.to_owned(), why: why.to_string() }
    }
}

/// Logs a damaged object and returns None for it, so that a caller that reads many objects can
/// continue with the others. A failing store remains an error.
pub fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.is_damage() => {
            tracing::warn!("{error}; the object is skipped");
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// Treats an object that already exists as stored.
pub fn unless_exists(put: Result<()>) -> Result<()> {
    match put {
        Err(Error::Exists { .. }) => Ok(()),
        put => put,
    }
}

/// Returns `None` for an object that is missing.
pub fn unless_missing<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(Error::Missing { .. }) => Ok(None),
        read => read.map(Some),
    }
}
