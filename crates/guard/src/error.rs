//! Errors of the guard and of its client.

use crate::protocol::Refusal;
use std::{io, path::PathBuf, time::Duration};

/// The longest path of a Unix socket, in bytes: the kernel's `sun_path` without its terminator.
pub const SOCKET_PATH_MAX: usize = 107;

/// A request to the guard failed.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// The path of the guard's directory is too long.
    #[error(
        "the guard's socket path {path} has {length} bytes, and a Unix socket may have at most \
         {SOCKET_PATH_MAX}: use a directory with a shorter path"
    )]
    PathTooLong {
        /// The socket.
        path: PathBuf,
        /// The length in bytes.
        length: usize,
    },
    /// The socket exists but cannot be used.
    #[error(
        "cannot reach the guard at {path}: {source}; check that it runs as the same system user"
    )]
    Connect {
        /// The socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The guard process could not be started.
    #[error("cannot start the guard with {program}: {source}")]
    Spawn {
        /// The binary.
        program: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A guard was started, but is not listening.
    #[error("the guard was started, but is not listening on {path}: {reason}")]
    NotListening {
        /// The socket.
        path: PathBuf,
        /// The guard's error message, or a description of the timeout.
        reason: String,
    },
    /// The guard accepted the connection or the request, but did not respond. It may be stopped.
    #[error(
        "the guard (process {pid}) did not answer `{request}` within {within:?}; it may be stopped"
    )]
    NoAnswer {
        /// The guard's process id.
        pid: i32,
        /// The name of the request.
        request: &'static str,
        /// The timeout.
        within: Duration,
    },
    /// The guard is gone, or closed the connection.
    #[error("`{request}` failed: there is no connection to the guard")]
    Disconnected {
        /// The name of the request.
        request: &'static str,
    },
    /// Too many requests are unanswered.
    #[error("the guard has not answered {waiting} requests yet; `{request}` was not sent")]
    TooManyRequests {
        /// The name of the request.
        request: &'static str,
        /// The number of unanswered requests.
        waiting: usize,
    },
    /// The request exceeds the guard's size limit.
    #[error(
        "`{request}` has {length} bytes, which exceeds the guard's limit: shorten its arguments or environment"
    )]
    TooLong {
        /// The name of the request.
        request: &'static str,
        /// The length in bytes.
        length: usize,
    },
    /// The guard refused the request.
    #[error("the guard refused `{request}`: {refusal}")]
    Refused {
        /// The name of the request.
        request: &'static str,
        /// The cause.
        refusal: Refusal,
    },
    /// The guard uses another protocol version.
    #[error(
        "the guard uses protocol version {theirs}, but this agent uses {ours}: restart the guard when the database can be stopped"
    )]
    Protocol {
        /// The guard's version.
        theirs: u32,
        /// The client's version.
        ours: u32,
    },
    /// The request cannot be serialized, because a path is not UTF-8.
    #[error("`{request}` cannot be sent: {reason}")]
    NotEncodable {
        /// The name of the request.
        request: &'static str,
        /// The cause.
        reason: String,
    },
}

impl GuardError {
    /// The guard's refusal, if this error is one.
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            GuardError::Refused { refusal, .. } => Some(refusal),
            _ => None,
        }
    }
}

/// The guard failed to start or to keep running.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Another guard uses the directory.
    #[error("another guard is already running in {0}")]
    Locked(PathBuf),
    /// The socket's path is too long.
    #[error(
        "the guard's socket path {path} has {length} bytes, and a Unix socket may have at most \
         {SOCKET_PATH_MAX}: use a directory with a shorter path"
    )]
    PathTooLong {
        /// The socket.
        path: PathBuf,
        /// The length in bytes.
        length: usize,
    },
    /// A file or directory of the guard cannot be used.
    #[error("cannot {what} {path}: {source}")]
    File {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The state file is damaged.
    #[error(
        "{path} is damaged ({reason}): the fenced generation is unknown. Make sure that this \
         member is not meant to be the primary, then delete the file"
    )]
    DamagedState {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// An essential system call failed.
    #[error("cannot {what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The cause.
        source: io::Error,
    },
}
