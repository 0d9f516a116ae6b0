//! The name, the addresses and the networks of this machine.

use ipnet::IpNet;
use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags, sys::socket::SockaddrStorage};
use sempre_net::JoinToken;
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};

/// The prefixes of the interfaces that lead only to local containers and virtual machines.
const LOCAL_BRIDGES: [&str; 6] = ["docker", "br-", "virbr", "lxcbr", "cni", "podman"];

/// A member name from the host name.
pub fn name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    host.trim().split('.').next().unwrap_or_default().to_ascii_lowercase()
}

/// This machine's addresses with their networks. Private IPv4 addresses come first.
pub fn networks() -> Vec<IpNet> {
    let ip = |address: SockaddrStorage| -> Option<IpAddr> {
        let v6 =
            address.as_sockaddr_in6().map(|it| it.ip()).filter(|it| !it.is_unicast_link_local());
        address.as_sockaddr_in().map(|it| it.ip().into()).or(v6.map(Into::into))
    };
    let usable = getifaddrs().into_iter().flatten().filter(|it| {
        it.flags.contains(InterfaceFlags::IFF_UP)
            && !LOCAL_BRIDGES.iter().any(|name| it.interface_name.starts_with(name))
    });
    let mut all: Vec<_> = usable
        .filter_map(|it| IpNet::with_netmask(ip(it.address?)?, ip(it.netmask?)?).ok())
        .collect();
    all.sort_by_key(|net| match net.addr() {
        IpAddr::V4(ip) => (ip.is_loopback(), false, !ip.is_private()),
        IpAddr::V6(ip) => (ip.is_loopback(), true, !ip.is_unique_local()),
    });
    all
}

/// The networks that contain these addresses.
pub fn networks_of(addresses: &[String]) -> Vec<IpNet> {
    let own = networks();
    let all = addresses.iter().flat_map(|host| (host.as_str(), 0).to_socket_addrs()).flatten();
    all.filter_map(|it| own.iter().find(|net| net.contains(&it.ip())).map(IpNet::trunc)).collect()
}

/// The addresses that lead to the members of a token, in the order of their networks, or else the
/// machine's first address.
pub fn addresses(token: Option<&JoinToken>) -> Vec<String> {
    let mut all = Vec::new();
    for peer in token
        .into_iter()
        .flat_map(JoinToken::hosts)
        .flat_map(|it| it.to_socket_addrs().ok()?.next())
    {
        // Connecting a UDP socket chooses the route, and sends nothing.
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" });
        let own = socket.and_then(|socket| socket.connect(peer).and_then(|()| socket.local_addr()));
        all.extend(own.ok().map(|own| own.ip().to_string()).filter(|own| !all.contains(own)));
    }
    if all.is_empty() {
        all.extend(networks().first().map(|net| net.addr().to_string()));
    }
    all
}
