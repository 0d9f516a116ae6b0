//! The samples from which the console draws its graphs.

use serde::{Deserialize, Serialize};

/// The time for which samples are kept, ms.
pub const KEPT_MS: u64 = 86_400_000;
/// The longest interval between two samples of a running agent, ms.
pub const INTERVAL_MS: u64 = 60_000;

/// The load of the cluster. A value that could not be measured is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The time, Unix ms.
    pub at_unix_ms: u64,
    /// The primary's write transactions per second since the previous sample.
    pub commits_per_s: Option<f64>,
    /// The largest lag of a standby that is not delayed: in ms in a replica set, and otherwise as a
    /// distance in the log.
    pub lag: Option<u64>,
    /// The connections to all databases.
    pub connections: Option<u64>,
    /// The used share of the fullest data volume.
    pub disk_percent: Option<f64>,
}
