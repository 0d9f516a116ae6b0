//! Client addresses: the proxies that MariaDB trusts, and the accounts that depend on an address.

use crate::{Result, Session, quoted};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// MariaDB's list of the addresses from which it accepts a PROXY header.
pub const PROXY_NETWORKS: &str = "proxy_protocol_networks";

/// The value of [`PROXY_NETWORKS`]: the members' addresses, and the cluster parameter of that name.
pub fn proxy_networks(members: impl Iterator<Item = IpAddr>, parameter: Option<&String>) -> String {
    let mut addresses = BTreeSet::new();
    for address in members {
        addresses.insert(address);
        // A connection to any loopback address comes from the first one.
        addresses.extend(address.is_loopback().then_some(match address {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::LOCALHOST),
        }));
    }
    let own = parameter.map(|value| value.trim()).filter(|value| !value.is_empty());
    // The server accepts `*` only by itself.
    addresses.retain(|_| own != Some("*"));
    let all = addresses.iter().map(IpAddr::to_string).chain(own.map(str::to_owned));
    all.collect::<Vec<_>>().join(",")
}

impl Session {
    /// Sets MariaDB's [`PROXY_NETWORKS`] if it has another value.
    pub async fn trust_proxies(&mut self, networks: &str) -> Result<()> {
        if self.query(&format!("SELECT @@global.{PROXY_NETWORKS}")).await?.value() == networks {
            return Ok(());
        }
        self.run([format!("SET GLOBAL {PROXY_NETWORKS} = {}", quoted(networks))]).await
    }

    /// MySQL's accounts that admit only some network addresses, as `user@host`.
    pub async fn accounts_by_address(&mut self) -> Result<Vec<String>> {
        // Without name resolution, `localhost` means the Unix-domain socket only.
        let statement = "SELECT CONCAT(User, '@', Host) FROM mysql.user \
            WHERE Host NOT IN ('%', '') AND account_locked = 'N' AND plugin <> 'auth_socket' \
            AND NOT (Host = 'localhost' AND (@@global.skip_name_resolve OR User = 'sempre')) \
            ORDER BY 1";
        Ok(self.query(statement).await?.rows.into_iter().flatten().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_added_to_the_parameter() {
        let networks = |members: &[&str], parameter: Option<&str>| {
            let members = members.iter().map(|address| address.parse().unwrap());
            proxy_networks(members, parameter.map(str::to_owned).as_ref())
        };
        assert_eq!(networks(&["10.0.0.2", "10.0.0.1"], None), "10.0.0.1,10.0.0.2");
        assert_eq!(
            networks(&["127.0.1.1"], Some("10.1.0.0/16")),
            "127.0.0.1,127.0.1.1,10.1.0.0/16"
        );
        assert_eq!(networks(&["10.0.0.1"], Some("*")), "*");
    }
}
