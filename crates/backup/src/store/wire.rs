//! The protocol of the repository server: the verb is in the path, the parameters are in a header,
//! and the content is in the body.

use crate::{Error, Result};
use http::{HeaderName, StatusCode};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The header with the parameters, as JSON.
pub(crate) const ASK: HeaderName = HeaderName::from_static("sempre-ask");
/// The longest key.
pub(crate) const KEY_MAX: usize = 512;

/// The parameters of a request. The verb determines which are used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ask {
    /// The repository's directory.
    pub(crate) folder: PathBuf,
    /// The object's key, or the prefix of a listing.
    #[serde(default)]
    pub(crate) key: String,
    /// The start and end of a range to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) range: Option<(u64, u64)>,
    /// The object's length before an append.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<u64>,
    /// The objects that a listing needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recent: Option<super::Recent>,
    /// The secret of a machine that is no member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<sempre_model::backup::BackupKey>,
    /// The length of the body.
    #[serde(default)]
    pub(crate) bytes: u64,
}

/// An entry of a listing, sent as one line of JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct Line(pub(crate) String, pub(crate) u64, pub(crate) u64);

/// The HTTP status of an error.
pub(crate) fn status_of(error: &Error) -> StatusCode {
    match error {
        Error::Missing { .. } => StatusCode::NOT_FOUND,
        Error::Exists { .. } => StatusCode::CONFLICT,
        Error::TooEarly { .. } => StatusCode::TOO_EARLY,
        Error::Refused(_) => StatusCode::FORBIDDEN,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Converts an error response.
pub(crate) fn error_of(
    status: StatusCode,
    why: String,
    doing: &'static str,
    key: &str,
    repository: &str,
) -> Error {
    let (key, repository) = (key.to_owned(), repository.to_owned());
    match status {
        StatusCode::NOT_FOUND => Error::Missing { key, repository },
        StatusCode::CONFLICT => Error::Exists { key, repository },
        StatusCode::TOO_EARLY => Error::TooEarly { key, repository, why },
        StatusCode::FORBIDDEN => Error::Refused(format!("{repository}: {why}")),
        _ => Error::Store { doing, key, repository, why },
    }
}

/// Refuses an invalid key, which could lead out of the directory.
pub(crate) fn check_key(key: &str) -> Result<()> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_word = |word: &str| !word.is_empty() && !word.starts_with('.') && word.bytes().all(fits);
    if key.len() <= KEY_MAX && key.split('/').all(is_word) {
        return Ok(());
    }
    let shown: String = key.chars().take(80).collect();
    Err(Error::Refused(format!("{shown:?} is not a valid object key")))
}

/// Refuses an invalid prefix.
pub(crate) fn check_prefix(prefix: &str) -> Result<()> {
    match prefix.strip_suffix('/') {
        None if prefix.is_empty() => Ok(()),
        Some(words) => check_key(words),
        None => check_key(""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_cannot_escape_the_directory() {
        for good in ["repository", "packs/20260131T030000Z-0a/00000001", "keys/00000001.ab-C_d"] {
            check_key(good).unwrap();
            check_prefix(&format!("{good}/")).unwrap();
        }
        check_prefix("").unwrap();
        let long = "x".repeat(KEY_MAX + 1);
        for bad in [
            "",
            "/etc/passwd",
            "../x",
            "a/../b",
            "a//b",
            "a/",
            ".ssh/x",
            "a/./b",
            "a b",
            "ü",
            "a\0b",
            &long,
        ] {
            assert!(check_key(bad).is_err(), "{bad}");
            assert!(check_prefix(&format!("{bad}/")).is_err() || bad == "a/", "{bad}");
        }
        assert!(check_prefix("a").is_err() && check_prefix("/").is_err());
    }

    #[test]
    fn requests_of_release_0_3_0_keep_every_field() {
        sempre_test_support::released::assert_state_file::<Vec<Ask>>("ce985631", "served-requests");
    }
}
