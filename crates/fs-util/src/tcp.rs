//! The kernel's list of TCP connections.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// The second file is missing without IPv6.
const LISTS: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// The state of an established connection.
const ESTABLISHED: &str = "01";

/// An established connection.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    /// The address on this host.
    pub local: SocketAddr,
    /// The address of the peer.
    pub remote: SocketAddr,
    /// The consecutive retransmissions without an acknowledgement. A peer that merely does not read
    /// closes its window, and causes none.
    pub retransmissions: u32,
}

/// The established connections of this network namespace.
pub fn connections() -> Vec<Connection> {
    parse(&LISTS.iter().filter_map(|list| fs::read_to_string(list).ok()).collect::<String>())
}

/// The established connections in the text of a list.
pub fn parse(list: &str) -> Vec<Connection> {
    let connection = |line: &str| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let [_, local, remote, ESTABLISHED, _, _, count, ..] = columns[..] else { return None };
        let retransmissions = u32::from_str_radix(count, 16).ok()?;
        Some(Connection { local: end(local)?, remote: end(remote)?, retransmissions })
    };
    list.lines().filter_map(connection).collect()
}

/// The kernel prints an address as four-byte words in native byte order.
fn end(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |at: usize| {
        let digits = address.get(at..at + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    let ip: IpAddr = match address.len() {
        8 => Ipv4Addr::from(word(0)?).into(),
        _ => {
            let words = [word(0)?, word(8)?, word(16)?, word(24)?];
            let bytes: [u8; 16] = words.concat().try_into().ok()?;
            Ipv6Addr::from(bytes).to_canonical()
        }
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}
