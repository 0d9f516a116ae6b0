//! The peer call with which each member checks and prepares a major upgrade.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The method. It takes a [`CheckRequest`] and returns `Result<Checked, String>`.
pub const CHECK: &str = "upgrade/check";

/// The method that runs [`CHECK`] in the background. It takes a [`CheckPoll`] and returns a
/// [`CheckState`].
pub const POLL_CHECK: &str = "upgrade/poll-check";

/// Starts a check or asks for its state. It may be repeated.
#[derive(Clone, Serialize, Deserialize)]
pub struct CheckPoll {
    /// The caller's ID of the check, and the generation. A new primary needs a new check.
    pub key: (u64, u64),
    /// The check to start, if the member does not know the key.
    pub start: Option<CheckRequest>,
}

/// The state of a member's check.
#[derive(Clone, Serialize, Deserialize)]
pub enum CheckState {
    /// The check was not started, or was abandoned.
    Unknown,
    /// The check is at this step.
    Running(String),
    /// The result, or the reason why the member cannot upgrade.
    Ended(Result<Checked, String>),
}

/// Asks a member whether it can upgrade.
#[derive(Clone, Serialize, Deserialize)]
pub struct CheckRequest {
    /// The directory of the new binaries.
    pub bin_dir: PathBuf,
    /// The upgrade follows immediately. The member prepares for it, and skips the rehearsal.
    pub prepare: bool,
}

/// The answer of a member that can upgrade.
#[derive(Clone, Serialize, Deserialize)]
pub struct Checked {
    /// The new major version.
    pub major: u32,
    /// The complete new version.
    pub release: String,
    /// The duration of the primary's rehearsal, ms.
    pub rehearsal_ms: Option<u64>,
    /// The settings that have another effect in the new version.
    #[serde(default)]
    pub warnings: Vec<String>,
}
