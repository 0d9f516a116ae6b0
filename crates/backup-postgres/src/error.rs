//! Errors of PostgreSQL backups and restores.

use std::{io, path::PathBuf};

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a backup or a restore.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A repository operation failed.
    #[error(transparent)]
    Repository(#[from] sempre_backup::Error),
    /// An instant restore failed.
    #[error(transparent)]
    Instant(#[from] sempre_instant_restore::Error),
    /// PostgreSQL, one of its programs, or an operation on its files failed.
    #[error(transparent)]
    Postgres(#[from] sempre_postgres::Error),
    /// The repository is ahead of the server.
    #[error(
        "the repository has WAL up to {archived} of timeline {timeline}, but the server only up to \
         {server}: the server has lost acknowledged WAL. Archiving has stopped to preserve that \
         WAL; restore from the repository"
    )]
    ServerBehind {
        /// The timeline.
        timeline: sempre_model::Timeline,
        /// The end of the repository's WAL.
        archived: sempre_model::Lsn,
        /// The end of the server's WAL.
        server: sempre_model::Lsn,
    },
    /// The WAL that a base backup needs was not archived.
    #[error(
        "the WAL up to {stop} is not in the repository {repository}, and nothing has arrived for \
         {seconds} s. A base backup cannot be restored without it; check the archiver in `sempre \
         status`"
    )]
    NoWal {
        /// The position up to which WAL is needed.
        stop: sempre_model::Lsn,
        /// The repository.
        repository: String,
        /// The time without progress.
        seconds: u64,
    },
    /// WAL is missing.
    #[error("WAL from {from} to {to} is missing in the repository")]
    Gap {
        /// Where the missing range begins.
        from: sempre_model::Lsn,
        /// Where it ends.
        to: sempre_model::Lsn,
    },
    /// A backup began on a timeline other than the one whose WAL summaries it used.
    #[error(
        "the backup began on timeline {is}, but the control file showed {thought}, so it was not \
         published. Take another one; `--full` does not use WAL summaries"
    )]
    OtherTimeline {
        /// The timeline in the control file.
        thought: sempre_model::Timeline,
        /// The timeline that the server reported.
        is: sempre_model::Timeline,
    },
    /// Pages of the database have checksum failures.
    #[error(
        "{0}: the policy `backup_refuse_wrong_pages` refuses such a backup. Investigate the corruption; earlier backups are not affected"
    )]
    WrongPages(String),
    /// The server's history has diverged from the repository's.
    #[error(
        "the WAL up to {have} on timeline {timeline} is not part of timeline {of} in the repository: this server has diverged"
    )]
    Diverged {
        /// The end of the server's WAL.
        have: sempre_model::Lsn,
        /// The server's timeline.
        timeline: sempre_model::Timeline,
        /// The repository's timeline.
        of: sempre_model::Timeline,
    },
    /// A WAL segment of the server differs from the archived one.
    #[error("{} differs from the WAL in the repository: nothing was written", .path.display())]
    OtherWal {
        /// The file.
        path: PathBuf,
    },
    /// A WAL segment is missing or incomplete.
    #[error(
        "the WAL segment {name} is not in the repository up to {end}: it was not archived, or was removed"
    )]
    WalMissing {
        /// Its file name.
        name: String,
        /// The position up to which it is needed.
        end: sempre_model::Lsn,
    },
    /// The repository's history is not the server's. The text says how they differ.
    #[error("{}", sempre_backup_jobs::Error::OtherHistory(.0.clone()))]
    OtherHistory(String),
    /// The recovery target cannot be reached.
    #[error("{0}")]
    Unreachable(String),
    /// Recovery failed.
    #[error("recovery failed: {why}{}", if .log.is_empty() { String::new() } else { format!("; PostgreSQL log:\n{}", .log) })]
    Replay {
        /// The reason.
        why: String,
        /// The last lines of the server's log.
        log: String,
    },
}

impl From<Error> for sempre_backup_jobs::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Replay { .. } => Self::engine(error).in_replay(),
            Error::OtherHistory(how) => Self::OtherHistory(how),
            _ => Self::engine(error),
        }
    }
}

impl Error {
    /// For `map_err` on a file operation.
    pub(crate) fn io(
        doing: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| Error::Postgres(sempre_postgres::Error::Io { doing, path, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_history_reaches_the_agent_with_its_code() {
        let error = Error::OtherHistory("the WAL differs".into());
        let text = error.to_string();
        let failure = sempre_backup_jobs::Error::from(error).failure();
        assert_eq!((failure.code, failure.text), (Some(sempre_model::codes::OTHER_HISTORY), text));
    }
}
