//! The peer call with which each member checks and prepares a major upgrade.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The method. It takes a [`CheckRequest`] and returns `Result<Checked, String>`.
pub const CHECK: &str = "upgrade/check";

/// Asks a member whether it can upgrade.
#[derive(Serialize, Deserialize)]
pub struct CheckRequest {
    /// The directory of the new binaries.
    pub bin_dir: PathBuf,
    /// The upgrade follows immediately. The member prepares for it, and skips the rehearsal.
    pub prepare: bool,
}

/// The answer of a member that can upgrade.
#[derive(Serialize, Deserialize)]
pub struct Checked {
    /// The new major version.
    pub major: u32,
    /// The complete new version.
    pub release: String,
    /// The duration of the primary's rehearsal, ms.
    pub rehearsal_ms: Option<u64>,
}
