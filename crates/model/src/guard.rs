//! The status that a guard reports to its agent. It is part of the guard's protocol: the two may be
//! of different releases, so a new field needs a default.

use crate::Generation;
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, time::Duration};

/// A point in time, in nanoseconds since boot. Values are comparable only on the same host and
/// within one boot.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct BootTime(pub u64);

impl BootTime {
    /// This time plus `duration`.
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: BootTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A lease that is valid without renewals, so that the database can run without an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    /// Valid until it is released.
    Unlimited,
    /// Valid until it is released or expires.
    Limited {
        /// A clean shutdown begins at this time, unless the lease is being renewed.
        stop_at: BootTime,
        /// The database is killed at this time, unless the lease is being renewed.
        deadline: BootTime,
    },
}

impl Hold {
    /// The end of the hold.
    pub fn deadline(self) -> Option<BootTime> {
        match self {
            Hold::Unlimited => None,
            Hold::Limited { deadline, .. } => Some(deadline),
        }
    }
}

/// How to stop the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    /// SIGTERM, whatever the server's stop signal is. PostgreSQL waits for its clients to disconnect.
    Smart,
    /// Disconnect clients and shut down cleanly (SIGINT).
    Fast,
    /// No clean shutdown (SIGQUIT).
    Immediate,
    /// Send SIGKILL to all processes immediately.
    Kill,
}

/// The status of the database server. It is reported until the last of its processes is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProcess {
    /// The id of the main server process.
    pub pid: i32,
    /// The data directory.
    pub data_dir: PathBuf,
    /// When the guard started it.
    pub started_at: BootTime,
    /// The generation, on a primary.
    pub generation: Option<Generation>,
    /// The lease deadline, on a primary.
    pub deadline: Option<BootTime>,
    /// The hold that keeps a primary's lease valid without renewals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// The requested shutdown, if any.
    pub stopping: Option<StopMode>,
    /// The server was killed or has exited, and some of its processes remain.
    #[serde(default)]
    pub dying: bool,
}

/// How the previous server process exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastExit {
    /// The process id.
    pub pid: i32,
    /// When the guard observed the exit.
    pub at: BootTime,
    /// The exit code, after a normal exit.
    pub code: Option<i32>,
    /// The signal that terminated the process.
    pub signal: Option<i32>,
    /// Whether a request (stop, fence or quit) caused the exit.
    #[serde(default)]
    pub asked_for: bool,
    /// Whether the lease expired.
    #[serde(default)]
    pub by_lease: bool,
}

/// The state of a guard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardStatus {
    /// Whether the client is connected. If not, the other fields are the last known values.
    #[serde(default)]
    pub connected: bool,
    /// The guard's process id.
    #[serde(default)]
    pub guard_pid: i32,
    /// The guard's release.
    #[serde(default)]
    pub version: String,
    /// Whether the guard supports a [`Hold`]. A guard of the first release does not.
    #[serde(default)]
    pub can_hold: bool,
    /// The database server, or `None` once all of its processes are gone.
    pub postmaster: Option<ServerProcess>,
    /// Orphans of a previous guard that have been killed but are not gone yet.
    #[serde(default)]
    pub strays: Vec<i32>,
    /// How the previous server process exited.
    pub last_exit: Option<LastExit>,
    /// Lower generations may not serve on this member.
    #[serde(default)]
    pub fenced_below: Generation,
    /// `fenced_below` is on disk.
    #[serde(default)]
    pub fence_saved: bool,
}

impl GuardStatus {
    /// Whether the client is connected and no database process remains.
    pub fn nothing_runs(&self) -> bool {
        self.connected && self.postmaster.is_none() && self.strays.is_empty()
    }
}
