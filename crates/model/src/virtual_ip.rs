//! Virtual IPs: the configured addresses, their placement, and each member's report on them.

use crate::{
    ClusterState, MemberId, NodeId, Rejected,
    refusal::{refused, stale},
};
pub use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

/// The maximum number of virtual IPs: IPv4 and IPv6 on four networks.
pub const ADDRESSES_MAX: usize = 8;

/// The virtual IPs of a cluster, at most one per network. The text form is a comma-separated list,
/// or `none`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VirtualIps(Vec<IpNet>);

impl VirtualIps {
    /// The addresses with their prefix lengths.
    pub fn iter(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().copied()
    }

    /// The entry of `address`.
    pub fn get(&self, address: IpAddr) -> Option<IpNet> {
        self.iter().find(|net| net.addr() == address)
    }

    /// Whether no address is configured.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn parse(text: &str) -> Result<IpNet, String> {
    let net: IpNet = text.parse().map_err(|_| {
        format!("`{text}` is not an address with a prefix length, such as 10.0.0.100/24")
    })?;
    let address = net.addr();
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    if is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        return Err(format!("{address} is not an ordinary unicast address"));
    }
    if net.prefix_len() == 0 || net.prefix_len() + 2 > net.max_prefix_len() {
        return Err(format!("{net} must have the prefix length of the members' network"));
    }
    if address == net.network() || (address.is_ipv4() && address == net.broadcast()) {
        return Err(format!("{address} is the network or broadcast address of {}", net.trunc()));
    }
    Ok(net)
}

impl TryFrom<String> for VirtualIps {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let mut all: Vec<IpNet> = Vec::new();
        let words = text.split([',', ' ']).filter(|word| !word.is_empty() && text != "none");
        for net in words.map(parse) {
            let net = net?;
            match all.iter().find(|old| old.contains(&net.addr()) || net.contains(&old.addr())) {
                Some(old) if old.addr() == net.addr() => {
                    return Err(format!("{} is given twice", net.addr()));
                }
                Some(old) => {
                    return Err(format!("{old} and {net} are in the same network; give only one"));
                }
                None if all.len() == ADDRESSES_MAX => {
                    return Err(format!("at most {ADDRESSES_MAX} addresses are allowed"));
                }
                None => all.push(net),
            }
        }
        Ok(Self(all))
    }
}

impl fmt::Display for VirtualIps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<_> = self.iter().map(|net| net.to_string()).collect();
        if words.is_empty() { f.write_str("none") } else { f.write_str(&words.join(",")) }
    }
}

impl From<VirtualIps> for String {
    fn from(addresses: VirtualIps) -> Self {
        addresses.to_string()
    }
}

/// The member that may request the lease of a virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The member.
    pub member: MemberId,
    /// The version of the cluster state that made the placement.
    pub epoch: u64,
}

/// The command that places a virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The address.
    pub address: IpAddr,
    /// The new member.
    pub member: MemberId,
    /// The epoch of the placement to replace.
    pub expect: Option<u64>,
    /// The reason, for the event log.
    pub why: String,
}

/// A request to a voter for the lease of a virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The address.
    pub address: IpAddr,
    /// The epoch of the sender's placement.
    pub epoch: u64,
    /// A random number by which the sender releases its grants.
    pub token: u64,
    /// The voters among which the sender counts a majority.
    pub voters: BTreeSet<NodeId>,
}

/// Whether a member can hold a virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fitness {
    /// It can hold the address.
    Ready,
    /// It can hold the address, but hears no other member on that network.
    Isolated,
    /// Its agent is stopping.
    Stopping,
    /// It is not meant to hold the address, for this reason.
    Excluded(String),
    /// It cannot hold the address because of this fault.
    Failed(String),
}

/// A member's report on one virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressReport {
    /// The member has the lease, and the address is on its interface.
    pub held: bool,
    /// Whether the member can hold the address.
    pub fitness: Fitness,
    /// The description of another host that uses the address.
    pub conflict: Option<String>,
}

/// A member's reports, by address.
pub type AddressReports = BTreeMap<IpAddr, AddressReport>;

impl ClusterState {
    pub(crate) fn place_virtual_ip(&mut self, place: &Place) -> Result<String, Rejected> {
        let Place { address, member, expect, why } = place;
        self.known(member)?;
        if self.policy.virtual_ips.get(*address).is_none() {
            return Err(refused(format!("{address} is not a virtual IP")));
        }
        if self.virtual_ips.get(address).map(|placement| placement.epoch) != *expect {
            return Err(stale(format!("the placement of {address} changed")));
        }
        let placement = Placement { member: member.clone(), epoch: self.version + 1 };
        self.virtual_ips.insert(*address, placement);
        Ok(format!("virtual IP {address} is placed on {member}: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_normalized_or_rejected_with_a_reason() {
        let read = |text: &str| VirtualIps::try_from(text.to_owned()).map(String::from);
        assert_eq!(read("10.0.0.9/24, fd00:0::9/64").unwrap(), "10.0.0.9/24,fd00::9/64");
        assert_eq!((read("").unwrap(), read("none").unwrap()), ("none".into(), "none".into()));
        let nine: Vec<_> = (0..9).map(|n| format!("10.0.{n}.9/24")).collect();
        for (text, reason) in [
            ("10.0.0.9", "prefix length"),
            ("10.0.0.9/32", "prefix length"),
            ("127.0.0.9/8", "unicast"),
            ("fe80::9/64", "unicast"),
            ("10.0.0.255/24", "broadcast"),
            ("10.0.0.9/24,10.0.0.9/24", "twice"),
            ("10.0.0.9/24,10.0.1.9/16", "same network"),
            (&nine.join(","), "at most 8"),
        ] {
            assert!(read(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
