//! Finds the interface on which a virtual IP belongs.

use crate::{Refusal, netlink};
use ipnet::IpNet;
use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags};
use std::{io, net::IpAddr};

/// The interface that is attached to the network of a virtual IP.
#[derive(Clone, Debug)]
pub struct Interface {
    /// The interface's name.
    pub name: String,
    /// The interface is up and has a carrier.
    pub is_running: bool,
    /// The interface's own addresses.
    pub addresses: Vec<IpAddr>,
    pub(crate) index: u32,
    pub(crate) mac: [u8; 6],
    /// The virtual IP is on the interface now.
    pub(crate) has_address: bool,
}

/// Finds the interface for `net`. It needs no privileges, and sends nothing to the network.
pub fn locate(net: IpNet) -> Result<Interface, Refusal> {
    let address = net.addr();
    let (added, own): (Vec<_>, Vec<_>) = netlink::list()?.into_iter().partition(|a| a.is_virtual);
    if own.iter().any(|own| own.net.addr() == address) {
        return Err(Refusal::InUse(format!("the host has {address} as an address of its own")));
    }
    let Some(index) = own.iter().find(|own| own.net.trunc() == net.trunc()).map(|own| own.index)
    else {
        return Err(Refusal::OtherNetwork(match own.iter().find(|a| a.net.contains(&address)) {
            Some(near) => {
                format!("the host's network is {}, not {}", near.net.trunc(), net.trunc())
            }
            None => format!("the host has no address in {}", net.trunc()),
        }));
    };
    let found = getifaddrs().map_err(io::Error::from)?.find_map(|entry| {
        let link = *entry.address?.as_link_addr()?;
        let has_arp = link.halen() == 6 && !entry.flags.contains(InterfaceFlags::IFF_NOARP);
        let mac = link.addr().filter(|_| has_arp && link.ifindex() == index as usize)?;
        Some(Interface {
            name: entry.interface_name,
            is_running: entry.flags.contains(InterfaceFlags::IFF_RUNNING),
            addresses: own.iter().filter(|a| a.index == index).map(|a| a.net.addr()).collect(),
            index,
            mac,
            has_address: added.iter().any(|a| a.net == net && a.index == index),
        })
    });
    found
        .ok_or_else(|| Refusal::OtherNetwork(format!("{} is not an Ethernet network", net.trunc())))
}
