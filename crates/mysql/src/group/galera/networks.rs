//! Finds the networks that carry Galera's group communication. Galera does not report them, so they
//! are read from the kernel.

use super::GROUP_PORT;
use crate::Instance;
use sempre_fs_util::tcp::{self, Connection};
use sempre_model::{ClusterState, Member};
use std::net::IpAddr;

impl Instance {
    /// The networks that connect this server to other members, one entry per member and network. A
    /// network is an index into each member's list of addresses.
    pub fn networks_in_group(&self, record: &ClusterState) -> Vec<usize> {
        let (me, others): (Vec<_>, Vec<_>) =
            record.data_members().partition(|member| member.name == self.me);
        me.first().map(|me| networks(&tcp::connections(), me, &others)).unwrap_or_default()
    }
}

fn networks(open: &[Connection], me: &Member, others: &[&Member]) -> Vec<usize> {
    let port = |member: &Member| member.ports.peer.saturating_add(GROUP_PORT);
    let mut found = Vec::new();
    for member in others {
        for (network, path) in member.paths.iter().enumerate() {
            // Either side may have opened the connection.
            let is_theirs = |Connection { local: here, remote: there, .. }: &Connection| {
                path.host.parse::<IpAddr>() == Ok(there.ip())
                    && (there.port() == port(member) || here.port() == port(me))
            };
            found.extend(open.iter().any(is_theirs).then_some(network));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::{MemberId, MemberKind, Path, member::Ports};

    const OPEN: &str = "01";

    fn member(name: &str, hosts: [&str; 2]) -> Member {
        Member {
            name: MemberId::new(name).unwrap(),
            node: 1,
            kind: MemberKind::Data,
            paths: hosts.map(|host| Path { host: host.into() }).into(),
            ports: Ports { peer: 8009, ..Ports::default() },
            zone: None,
            tags: Default::default(),
            own_certificate: false,
        }
    }

    /// A line in the kernel's format.
    fn line(here: (&str, u16), there: (&str, u16), state: &str) -> String {
        let end = |(host, port): (&str, u16)| {
            let bytes = match host.parse::<IpAddr>().unwrap() {
                IpAddr::V4(ip) => ip.octets().to_vec(),
                IpAddr::V6(ip) => ip.octets().to_vec(),
            };
            let words = bytes.chunks(4).map(|word| u32::from_ne_bytes(word.try_into().unwrap()));
            let address: String = words.map(|word| format!("{word:08X}")).collect();
            format!("{address}:{port:04X}")
        };
        format!(
            "   0: {} {} {state} 00000000:00000000 00:00000000 00000000\n",
            end(here),
            end(there)
        )
    }

    #[test]
    fn networks_come_from_established_group_connections() {
        let me = member("a", ["10.0.0.1", "fd00::1"]);
        let (b, c) = (member("b", ["10.0.0.2", "fd00::2"]), member("c", ["10.0.0.3", "fd00::3"]));
        let found = |lines: &[String]| networks(&tcp::parse(&lines.concat()), &me, &[&b, &c]);
        let title = "  sl  local_address rem_address   st tx_queue rx_queue\n".to_owned();
        let ours = line(("fd00::1", 41_000), ("fd00::2", 8010), OPEN);
        let theirs = line(("::ffff:10.0.0.1", 8010), ("::ffff:10.0.0.3", 41_000), OPEN);
        assert_eq!(found(&[title, ours, theirs]), [1, 0]);
        let of_agents = line(("10.0.0.1", 41_000), ("10.0.0.2", 8009), OPEN);
        let closing = line(("10.0.0.1", 8010), ("10.0.0.2", 41_000), "06");
        let of_a_stranger = line(("10.0.0.1", 8010), ("10.0.0.9", 41_000), OPEN);
        assert!(found(&[of_agents, closing, of_a_stranger]).is_empty());
    }
}
