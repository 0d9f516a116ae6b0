//! Token authentication of REST requests.

use crate::{
    Snapshot,
    access::{CLUSTER_TOKEN, Caller, hash},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, header};
use sempre_model::access::Role;
use sha2::{Digest, Sha256};

/// Why a request has no caller.
#[derive(Clone, Debug)]
pub(crate) enum Anonymous {
    NoToken,
    UnknownToken,
    /// The token of this name has expired.
    Expired(String),
    /// The token came from another host without TLS.
    Unencrypted,
}

/// The holder of a token.
pub(crate) fn identify(snapshot: &Snapshot, given: Option<&str>) -> Result<Caller, Anonymous> {
    let (state, given) = (&snapshot.record, given.ok_or(Anonymous::NoToken)?);
    // During a rotation, both the old and the new token are valid.
    let other = state.rotations.alternates().and_then(|other| other.token.as_ref());
    let mut own = state.cluster.iter().map(|cluster| &cluster.secrets.rest).chain(other);
    // An empty secret must not authenticate anyone.
    if !given.is_empty() && own.any(|it| constant_time_eq(given.as_bytes(), it.as_bytes())) {
        return Ok(Caller { name: CLUSTER_TOKEN.into(), role: Role::Admin });
    }
    let hash = hash(given);
    let found = state.access.iter().find(|(_, token)| token.hash == hash);
    let (name, token) = found.ok_or(Anonymous::UnknownToken)?;
    match token.expires_unix_ms.is_some_and(|at| at <= snapshot.now_unix_ms) {
        true => Err(Anonymous::Expired(name.clone())),
        false => Ok(Caller { name: name.clone(), role: token.role }),
    }
}

/// The token of a request. Both `Bearer TOKEN` and `Basic` with the token as the password are
/// accepted, because tools written for Patroni send the latter. The user name is ignored.
pub(crate) fn token(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, rest) = value.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.to_owned());
    }
    if scheme.eq_ignore_ascii_case("basic") {
        let pair = String::from_utf8(STANDARD.decode(rest).ok()?).ok()?;
        return pair.split_once(':').map(|(_, password)| password.to_owned());
    }
    None
}

/// Compares all bytes of two digests, so that timing reveals neither the length of the token nor
/// the position of a difference.
fn constant_time_eq(given: &[u8], wanted: &[u8]) -> bool {
    let (given, wanted) = (Sha256::digest(given), Sha256::digest(wanted));
    let difference = given.iter().zip(wanted.iter()).fold(0, |all, (a, b)| all | (a ^ b));
    std::hint::black_box(difference) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, value.parse().unwrap());
        headers
    }

    #[test]
    fn token_is_read_from_bearer_and_basic_headers() {
        assert_eq!(token(&headers("Bearer  abc ")), Some("abc".into()));
        assert_eq!(token(&headers("bearer abc")), Some("abc".into()));
        assert_eq!(token(&headers("Basic YWRtaW46YTpi")), Some("a:b".into()));
        for bad in ["", "Bearer", "Basic ???", "Basic YWRtaW4=", "Digest abc"] {
            assert_eq!(token(&headers(bad)), None, "{bad}");
        }
    }

    #[test]
    fn comparison_accepts_only_equal_tokens() {
        assert!(constant_time_eq(b"abc", b"abc"));
        assert!(
            !constant_time_eq(b"abd", b"abc")
                && !constant_time_eq(b"", b"abc")
                && !constant_time_eq(b"abcd", b"abc")
        );
    }
}
