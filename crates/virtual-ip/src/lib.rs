//! The address helper: the only process of a member that has `CAP_NET_ADMIN` and `CAP_NET_RAW`.
//!
//! The agent starts the helper before it gives up its privileges, and sends it JSON lines over a
//! socket pair. The helper removes an address when its deadline passes, and removes all addresses
//! when the agent exits. Each address has a kernel lifetime that ends before the deadline, in case
//! the helper is killed or stopped.
//!
//! The helper adds only addresses of directly attached networks, and never changes an address that
//! was configured by other means.

mod capabilities;
mod client;
mod helper;
mod interface;
mod neighbours;
mod netlink;

pub use capabilities::drop_network_capabilities;
pub use client::{Client, HelperProcess};
pub use helper::{SUBCOMMAND, main};
pub use interface::{Interface, locate};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{io, net::IpAddr};

/// A request to the helper.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Does nothing.
    Ping,
    /// Checks that no other host answers for the address.
    Probe(IpNet),
    /// Keeps the address until a deadline. A new address is probed first, and then announced.
    Hold {
        /// The address.
        net: IpNet,
        /// The deadline on the boot clock, ms.
        until_ms: u64,
    },
    /// Removes the address.
    Remove(IpAddr),
}

/// Why an address cannot be held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The host is not on the address's network.
    OtherNetwork(String),
    /// The address is in use.
    InUse(String),
    /// The deadline is too near.
    Late,
    /// The helper is missing or does not answer.
    Unavailable(String),
    /// A system call failed.
    Failed(String),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Failed(format!("a network operation failed: {error}"))
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Late => "the lease arrived too late",
            Self::OtherNetwork(why)
            | Self::InUse(why)
            | Self::Unavailable(why)
            | Self::Failed(why) => why,
        })
    }
}
