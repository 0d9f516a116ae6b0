//! The software of a server, which replication does not carry.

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

/// How the programs on a member's disk relate to its running server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Programs {
    /// The process ID of the server that was examined.
    pub pid: u32,
    /// The path of a running program whose file was replaced or removed.
    pub replaced: Option<String>,
    /// The standby cannot replicate, because it cannot load a library of the new programs.
    pub blocks_replication: bool,
    /// Whether the server would start again, or why not. It is checked only shortly before a
    /// restart that no operator watches.
    pub next_start: Option<Result<(), String>>,
}
