//! The encryption keys of a repository.
//!
//! - The *backup key* is the one that operators keep. A repository is unreadable without it. Every
//!   member has it in the cluster state, and `sempre backup key` prints it for off-site storage.
//! - *Epoch keys* encrypt the objects. They are stored in the repository, each wrapped by the
//!   backup key. A rotation starts a new epoch for later writes, and earlier objects stay readable.
//! - Each object has its own key, derived from its epoch's key and a random salt in its header
//!   ([`crate::seal`]), so that no two objects share a nonce.

use crate::{
    Error, Result, Store,
    names::KEYS,
    seal::{self, Kind},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use std::{collections::BTreeMap, fmt, path::Path};

/// The prefix of a backup key in text form. It includes the version.
pub const TEXT_PREFIX: &str = "sempre-backup-key-1:";

/// A 256-bit secret. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(crate) [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Secret {
    /// Generates a key.
    pub fn random() -> Self {
        Self(rand::random())
    }

    /// The text form, which operators keep.
    pub fn to_text(&self) -> String {
        format!("{TEXT_PREFIX}{}", URL_SAFE_NO_PAD.encode(self.0))
    }

    /// Parses the output of [`Secret::to_text`]. Surrounding white space is allowed.
    pub fn from_text(text: &str) -> Result<Self> {
        let encoded = text.trim().strip_prefix(TEXT_PREFIX).ok_or(Error::BadKey)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| Error::BadKey)?;
        bytes.try_into().map(Self).map_err(|_| Error::BadKey)
    }

    /// Encrypts a small text with this key. `purpose` is authenticated.
    pub fn seal(&self, purpose: &str, content: &[u8]) -> Vec<u8> {
        seal::seal(&Keys::single(1, self.clone()), Kind::Configuration, purpose, content, 1).into()
    }

    /// The inverse of [`Secret::seal`].
    pub fn unseal(&self, purpose: &str, sealed: &[u8]) -> Result<Vec<u8>> {
        seal::open(&Keys::single(1, self.clone()), Kind::Configuration, purpose, sealed)
    }

    /// Whether a store has a repository of this backup key.
    pub async fn is_key_of(&self, store: &dyn Store) -> bool {
        let own = self.fingerprint();
        store.list(KEYS).await.is_ok_and(|all| all.iter().any(|it| it.key.ends_with(&own)))
    }

    /// The same for a directory.
    pub fn is_key_of_directory(&self, directory: &Path) -> bool {
        let (own, all) = (self.fingerprint(), directory.join(KEYS).read_dir());
        all.into_iter()
            .flatten()
            .flatten()
            .any(|it| it.file_name().to_string_lossy().ends_with(&own))
    }

    /// Identifies a key without revealing it: 16 hexadecimal digits.
    pub fn fingerprint(&self) -> String {
        let hash = blake3::derive_key("sempre 2026 backup key fingerprint", &self.0);
        hex::encode(&hash[..8])
    }
}

/// The epoch keys of an open repository.
#[derive(Clone, Debug)]
pub struct Keys {
    pub(crate) epochs: BTreeMap<u32, Secret>,
}

impl Keys {
    /// A single epoch with this key.
    pub(crate) fn single(epoch: u32, key: Secret) -> Self {
        Self { epochs: BTreeMap::from([(epoch, key)]) }
    }

    /// The newest epoch, which new objects use.
    pub(crate) fn newest(&self) -> (u32, &Secret) {
        self.epochs.last_key_value().map(|(epoch, key)| (*epoch, key)).expect("never empty")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_as_text_and_invalid_text_is_refused() {
        let key = Secret::random();
        let text = format!(" {}\n", key.to_text());
        assert_eq!(Secret::from_text(&text).unwrap(), key);
        assert_eq!(format!("{key:?}"), "Secret(..)");
        assert_ne!(key.fingerprint(), Secret::random().fingerprint());
        for bad in ["", "sempre-backup-key-1:", "sempre-backup-key-2:AAAA", &text.trim()[..40]] {
            assert!(matches!(Secret::from_text(bad), Err(Error::BadKey)), "{bad}");
        }
    }
}
