//! Addresses in the notation `host:port`, in which an IPv6 address has brackets.

/// Formats an address.
pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The host, without brackets, and the port. Returns `None` if the host is empty, or if the port is
/// not from 1 to 65535. Without `default_port`, the address must have a port.
pub fn split(address: &str, default_port: Option<u16>) -> Option<(&str, u16)> {
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (address, default_port?),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (!host.is_empty() && port != 0).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_needs_a_host_and_a_valid_port() {
        for host in ["db", "192.0.2.1", "::1"] {
            assert_eq!(split(&join(host, 5), None), Some((host, 5)));
        }
        assert_eq!(split("[::1]", Some(22)), Some(("::1", 22)));
        for address in ["db", "[::1]", "db:", "db:0", "db:65536", ":5", "[]:5"] {
            assert_eq!(split(address, None), None, "{address}");
        }
    }
}
