//! NBD URLs.

use std::path::PathBuf;

const DEFAULT_PORT: u16 = 10809;
/// The protocol's limit on the length of an export's name.
const NAME_BYTES_MAX: usize = 4096;

/// The location of an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    pub server: Server,
    pub export: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Tcp(String, u16),
    Unix(PathBuf),
}

impl Url {
    /// Parses a URL. The error says what is wrong.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").ok_or("it is a relative path")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, export) = rest.split_once('/').unwrap_or((rest, ""));
        let server = match scheme {
            "nbd" if query.is_empty() => tcp(authority)?,
            "nbd" => return Err("an nbd:// URL has no parameters"),
            "nbd+unix" => {
                let socket = query.strip_prefix("socket=").filter(|path| !path.contains('&'));
                let socket = decode(socket.ok_or("its only parameter must be `socket`")?)?;
                if !authority.is_empty() || !socket.starts_with('/') {
                    return Err("it must have no host, and an absolute path as its socket");
                }
                Server::Unix(socket.into())
            }
            "nbds" | "nbds+unix" => return Err("NBD over TLS is not supported"),
            _ => return Err("its scheme is unknown"),
        };
        match decode(export)? {
            export if export.len() > NAME_BYTES_MAX => Err("the name of the export is too long"),
            export => Ok(Self { server, export }),
        }
    }
}

fn tcp(authority: &str) -> Result<Server, &'static str> {
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
        None => (authority, Some(DEFAULT_PORT)),
    };
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if host.is_empty() || host.contains(['@', ' ']) || (ipv6.is_none() && host.contains(':')) {
        return Err("its host is missing or invalid");
    }
    Ok(Server::Tcp(ipv6.unwrap_or(host).into(), port.ok_or("its port is not from 1 to 65535")?))
}

/// Decodes escapes such as `%20`.
fn decode(text: &str) -> Result<String, &'static str> {
    let invalid = "it has an invalid % escape";
    let mut parts = text.split('%');
    let mut plain = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or(invalid)?;
        plain.push(u8::from_str_radix(digits, 16).map_err(|_| invalid)?);
        plain.extend(rest.as_bytes());
    }
    String::from_utf8(plain).map_err(|_| invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_server_and_an_export() {
        for (text, server, export) in [
            ("nbd://a", Server::Tcp("a".into(), 10809), ""),
            ("nbd://[::1]/d", Server::Tcp("::1".into(), 10809), "d"),
            ("nbd://[::1]:5//a%20b", Server::Tcp("::1".into(), 5), "/a b"),
            ("nbd+unix:///d?socket=/run/a%26b", Server::Unix("/run/a&b".into()), "d"),
        ] {
            assert_eq!(Url::parse(text), Ok(Url { server, export: export.into() }));
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        let urls = "disk.img nbd:// nbd://a:0 nbd://a:70000 nbd://::1 nbd://u@a nbds://a http://a \
                    nbd://a/%2 nbd://a?x=1 nbd+unix:///d nbd+unix://h/?socket=/s nbd+unix:///?socket=s";
        for url in urls.split(' ') {
            assert!(Url::parse(url).is_err(), "{url}");
        }
    }
}
