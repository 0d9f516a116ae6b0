//! NBD URLs.

use percent_encoding::percent_decode_str;
use sempre_model::host_port;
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
    let (host, port) = host_port::split(authority, Some(DEFAULT_PORT))
        .ok_or("its host is missing, or its port is not from 1 to 65535")?;
    if host.contains(['@', ' ', '[']) || host.contains(':') && !authority.starts_with('[') {
        return Err("its host is invalid");
    }
    Ok(Server::Tcp(host.into(), port))
}

/// Decodes escapes such as `%20`.
fn decode(text: &str) -> Result<String, &'static str> {
    percent_decode_str(text).decode_utf8().map(String::from).or(Err("it has an invalid % escape"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_server_and_an_export() {
        for (text, server, export) in [
            ("nbd://a", Server::Tcp("a".into(), 10809), ""),
            ("nbd://a/%2", Server::Tcp("a".into(), 10809), "%2"),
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
                    nbd://a/%ff nbd://a?x=1 nbd+unix:///d nbd+unix://h/?socket=/s nbd+unix:///?socket=s";
        for url in urls.split(' ') {
            assert!(Url::parse(url).is_err(), "{url}");
        }
    }
}
