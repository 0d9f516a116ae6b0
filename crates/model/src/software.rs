//! The software of a server that replication does not carry, and that can change query results.

use serde::{Deserialize, Serialize};

/// The libraries and extensions on a member's machine. A part that is absent is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Software {
    /// The version of the C library's collations.
    pub libc: Option<String>,
    /// The version of ICU's root collation.
    pub icu: Option<String>,
    /// The installed extensions or plugins, separated by commas. One string keeps heartbeats cheap.
    pub extensions: Option<String>,
}
