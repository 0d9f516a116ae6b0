//! The requests and responses of a major upgrade of the database.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A step of a major upgrade.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum UpgradeRequest {
    /// Checks every member, and rehearses the upgrade on a copy of the schema.
    Check {
        /// The absolute directory of the new binaries, on every member.
        bin_dir: String,
        /// A random number. With it, the response may be `checking`; repeat the request then. The
        /// work is cancelled after 15 s without a request. Without it, the limit is 90 s.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    /// Holds the clients, and has the members convert their data.
    Begin {
        /// The absolute directory of the new binaries, on every member.
        bin_dir: String,
        /// A random number. With it, the response may be `checking`; repeat the request then. The
        /// work is cancelled after 15 s without a request. Without it, the limit is 90 s.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    /// Commits the upgrade as soon as all members are ready. Repeat it until `state` is not
    /// `converting`. An upgrade that is ready for 5 s without this request is aborted.
    Commit {
        /// The `version` that `begin` returned.
        version: u64,
    },
}

/// The state of a major upgrade.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum UpgradeState {
    /// The members are still checking or preparing, and clients are not affected yet.
    Checking {
        /// The step at which each member is.
        progress: String,
    },
    /// The cluster can be upgraded.
    Checked {
        /// The new version.
        release: String,
        /// The time that `pg_upgrade` took on a copy of the schema, ms.
        rehearsal_ms: u64,
        /// The delayed standbys. They replay everything first, and their delay begins again.
        #[serde(default)]
        delayed: Vec<String>,
        /// The settings that have another effect in the new version.
        #[serde(default)]
        warnings: Vec<String>,
    },
    /// The members are converting their data.
    Converting {
        /// Identifies the upgrade.
        version: u64,
    },
    /// The cluster has the new version.
    Committed,
    /// The cluster keeps the old version.
    Aborted {
        /// The reason.
        why: String,
    },
}
