//! The error types, one per operation.

use sempre_model::{NodeId, Rejected};
use std::path::PathBuf;

/// A call to another member got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The call did not arrive (connection refused, no route, unknown name). It is safe to retry.
    #[error("node {to} cannot be reached: {why}")]
    Unreachable {
        /// The called node.
        to: NodeId,
        /// The cause.
        why: String,
    },
    /// The call timed out. It may have arrived.
    #[error("node {to} did not answer within {waited_ms} ms")]
    TimedOut {
        /// The called node.
        to: NodeId,
        /// The time waited.
        waited_ms: u64,
    },
    /// The call was interrupted or rejected. It may have arrived.
    #[error("the call to node {to} failed: {why}")]
    Failed {
        /// The called node.
        to: NodeId,
        /// The cause.
        why: String,
    },
}

/// A change or a linearizable read did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was committed to the log, but the state rejected it. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// No leader is reachable. Nothing changed, and the call can be retried.
    #[error(
        "no leader was found within {waited_ms} ms: a majority of the voters must run and reach \
         each other"
    )]
    NoLeader {
        /// The time waited.
        waited_ms: u64,
    },
    /// The outcome is unknown, and the change may still be applied. Read the state before retrying.
    #[error("no majority responded in time, and the change may still be applied: {why}")]
    TimedOut {
        /// The cause.
        why: String,
    },
    /// Consensus has stopped on this member.
    #[error("consensus has stopped on this member: {what}; check its log, then restart its agent")]
    Fault {
        /// The cause.
        what: String,
    },
}

/// The first member could not create the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    /// The node already belongs to a cluster.
    #[error(
        "this member already belongs to a cluster (voters {voters:?}) and cannot create another"
    )]
    AlreadyFormed {
        /// The voters that it knows.
        voters: Vec<NodeId>,
    },
    /// The node did not become leader.
    #[error("the new single-member cluster elected no leader within {waited_ms} ms")]
    TimedOut {
        /// The time waited.
        waited_ms: u64,
    },
    /// Consensus has stopped on this member.
    #[error("consensus has stopped on this member: {what}")]
    Fault {
        /// The cause.
        what: String,
    },
}

/// A change of the voters or learners failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader can change the membership.
    #[error("this node is not the Raft leader (known leader: {leader:?})")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Another change is in progress.
    #[error("another change of voters is in progress; try again shortly")]
    InProgress,
    /// A voter must be a learner first.
    #[error("node {node} is not known; add it as a learner first")]
    UnknownNode {
        /// The unknown node.
        node: NodeId,
    },
    /// The set of voters would be empty.
    #[error("at least one voter is needed")]
    NoVoters,
    /// The change timed out and may still be applied. Check the Raft status.
    #[error("timed out after {waited_ms} ms waiting for {what}")]
    TimedOut {
        /// The time waited.
        waited_ms: u64,
        /// The awaited condition.
        what: String,
    },
    /// Consensus has stopped on this member.
    #[error("consensus has stopped on this member: {what}")]
    Fault {
        /// The cause.
        what: String,
    },
}

/// A call from another member could not be handled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServeError {
    /// The kind of call is unknown.
    #[error("unknown consensus call `{0}`")]
    UnknownCall(String),
    /// The call is addressed to another node, such as this member's former node ID.
    #[error("the call is for node {wanted}, but this is node {here}")]
    WrongNode {
        /// The addressed node.
        wanted: NodeId,
        /// This node.
        here: NodeId,
    },
    /// The body is malformed or has an unknown version.
    #[error("the call cannot be read: {why}")]
    BadBody {
        /// The cause.
        why: String,
    },
    /// Consensus has stopped on this member.
    #[error("consensus has stopped on this member: {what}")]
    Fault {
        /// The cause.
        what: String,
    },
}

/// Reading or writing the store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The file is corrupt.
    #[error("{file} is corrupt: {what}", file = .file.display())]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// The defect.
        what: String,
    },
    /// A newer release wrote the file. It is not corrupt and is left unchanged.
    #[error("{file} was written by a newer sempre ({what}); upgrade sempre", file = .file.display())]
    Newer {
        /// The file.
        file: PathBuf,
        /// What this release cannot read.
        what: String,
    },
    /// An I/O error, such as a full or read-only disk.
    #[error("cannot {doing} {file}: {why}", file = .file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The operation.
        doing: &'static str,
        /// The operating system's error.
        why: String,
    },
    /// The store was shut down.
    #[error("{file} is closed", file = .file.display())]
    Closed {
        /// The file.
        file: PathBuf,
    },
}

/// The store could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The file is corrupt. Move it aside with [`crate::quarantine`] and rejoin under a new node
    /// ID, or restore it.
    #[error(
        "{file} is corrupt: {what}; the member must move it aside and rejoin as a new node",
        file = .file.display()
    )]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// The defect.
        what: String,
    },
    /// Another process has the store open.
    #[error("{file} is in use by another process; stop that process first", file = .file.display())]
    Busy {
        /// The file.
        file: PathBuf,
    },
    /// The store belongs to another node ID.
    #[error(
        "{file} belongs to node {found}, not to node {wanted}; check `dir` in the config file",
        file = .file.display()
    )]
    WrongNode {
        /// The file.
        file: PathBuf,
        /// The node ID in the store.
        found: NodeId,
        /// The expected node ID.
        wanted: NodeId,
    },
    /// The store does not exist.
    #[error("{file} does not exist", file = .file.display())]
    Missing {
        /// The file.
        file: PathBuf,
    },
    /// An I/O error, or a file that a newer release wrote.
    #[error(transparent)]
    Store(StoreError),
    /// The timeouts are inconsistent.
    #[error(transparent)]
    Config(#[from] crate::config::BadConfig),
    /// Raft failed to start.
    #[error("consensus did not start: {0}")]
    Start(String),
}

impl From<StoreError> for OpenError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Corrupt { file, what } => OpenError::Corrupt { file, what },
            StoreError::Closed { file } => {
                OpenError::Store(StoreError::Io { file, doing: "use", why: "it is closed".into() })
            }
            other => OpenError::Store(other),
        }
    }
}
