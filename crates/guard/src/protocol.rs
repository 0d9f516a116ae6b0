//! The protocol between agent and guard: one JSON object per line on the guard's Unix socket.
//!
//! A guard outlives the agent that started it, so the two may be of different releases. Both ignore
//! unknown fields, and fields added later have defaults. A guard answers an unknown request with
//! [`RefusalCode::Unsupported`].

use crate::boot::BootTime;
use sempre_model::Generation;
pub use sempre_model::guard::{GuardStatus, Hold, LastExit, ServerProcess, StopMode};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

/// The protocol version. Only a change that an older peer cannot ignore increases it.
pub const PROTOCOL: u32 = 1;

/// The longest request, in bytes. A start request with its environment needs a few kB. This limit
/// times the number of connections bounds the guard's memory.
pub const REQUEST_MAX: usize = 64 * 1024;

/// The longest lease: twice the maximum that the policy allows. A later deadline is a bug, such as
/// another host's clock or a wrong unit, and would never expire in practice.
pub const LEASE_MAX: Duration = Duration::from_secs(600);

/// The right to accept writes as the primary of `generation` until `deadline`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The generation of the primary.
    pub generation: Generation,
    /// When the database is killed, on this host's [`BootTime`] clock.
    pub deadline: BootTime,
}

/// The server process to start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartRequest {
    /// The absolute path of the server binary.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Added to the guard's own environment.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The working directory. The default is `/`.
    pub cwd: Option<PathBuf>,
    /// Its standard output and error are appended here.
    pub log_file: PathBuf,
    /// The data directory. It identifies the orphans of a killed guard.
    pub data_dir: PathBuf,
    /// The lease of a primary. `None` starts a standby.
    pub lease: Option<Lease>,
    /// The signal for a clean shutdown, if the server has only one. `None` selects PostgreSQL's
    /// signals.
    pub stop_signal: Option<i32>,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Starts the database.
    Start(Box<StartRequest>),
    /// Starts enforcing a lease, because the running standby is or is about to become the primary.
    Arm(Lease),
    /// Extends the lease of the same generation. An earlier deadline is ignored.
    Renew(Lease),
    /// The lease of this generation stays valid without renewals.
    Hold {
        /// The generation that is armed.
        generation: Generation,
        /// The duration of the hold.
        hold: Hold,
    },
    /// Ends a hold. From then on, only this lease and its renewals apply.
    Release(Lease),
    /// Stops enforcing the lease, because the database is a standby.
    Disarm,
    /// Sends SIGHUP to the server process.
    Reload,
    /// Closes the server's connections to these addresses.
    Disconnect(Vec<SocketAddr>),
    /// Stops the database. The response is immediate; the status shows when it has exited.
    Stop {
        /// The shutdown mode.
        mode: StopMode,
    },
    /// Durably prevents all lower generations from serving on this member. The response is sent
    /// when the fence is in effect.
    Fence {
        /// The lowest generation still allowed.
        below: Generation,
    },
    /// Returns the status.
    Status,
    /// Makes the guard exit.
    Quit {
        /// Whether to kill a running database instead of refusing.
        kill: bool,
    },
}

impl Request {
    /// The name of the request, for messages.
    pub fn name(&self) -> &'static str {
        match self {
            Request::Start(_) => "start",
            Request::Arm(_) => "arm",
            Request::Renew(_) => "renew",
            Request::Hold { .. } => "hold",
            Request::Release(_) => "release",
            Request::Disarm => "disarm",
            Request::Reload => "reload",
            Request::Disconnect(_) => "disconnect",
            Request::Stop { .. } => "stop",
            Request::Fence { .. } => "fence",
            Request::Status => "status",
            Request::Quit { .. } => "quit",
        }
    }
}

/// The machine-readable reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalCode {
    /// The generation is below `fenced_below`.
    Fenced,
    /// A database is already running, or has not exited yet.
    Running,
    /// No database is running.
    NotRunning,
    /// The lease's deadline has passed.
    LeaseEnded,
    /// The deadline exceeds the longest lease.
    LeaseTooLong,
    /// The database serves another generation (or none).
    WrongGeneration,
    /// A server that no guard started is running in the data directory.
    ForeignDatabase,
    /// A newer agent connected; this one may only read the status.
    Superseded,
    /// The request cannot be executed now.
    Busy,
    /// The server binary could not be started.
    StartFailed,
    /// The guard's state file could not be written.
    NotSaved,
    /// This guard does not support the request.
    Unsupported,
    /// The input is not a valid request.
    BadRequest,
    /// A code of a newer guard.
    #[serde(other)]
    Other,
}

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The machine-readable reason.
    pub code: RefusalCode,
    /// The message for the user.
    pub message: String,
}

impl Refusal {
    pub(crate) fn new(code: RefusalCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

/// The role of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Controls the guard. Only the newest agent connection does; older ones become read-only.
    Agent,
    /// Reads the status only.
    Observer,
}

/// The handshake, which is a client's first line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Handshake {
    pub protocol: u32,
    pub role: Role,
}

/// A line from a client: the handshake, or a request with its id.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClientLine {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hello: Option<Handshake>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// Left unparsed until the id is known, so that an unknown request still gets a response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<serde_json::Value>,
}

/// A line from the guard: its status and, if it has an id, the response to a request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuardLine {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<Refusal>,
    pub status: GuardStatus,
}
