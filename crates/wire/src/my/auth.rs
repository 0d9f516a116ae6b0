//! MySQL and MariaDB authentication plugins.
//!
//! | plugin | what the server stores | what the client's response reveals |
//! |---|---|---|
//! | `mysql_native_password` | SHA1(SHA1(password)) | SHA1(password), given the stored hash |
//! | `caching_sha2_password` | a slow hash | nothing, or the password itself over TLS or encrypted with a public key |
//! | `client_ed25519` | a public key | nothing |

use super::greeting::SCRAMBLE;
use ed25519_dalek::{
    VerifyingKey,
    hazmat::{ExpandedSecretKey, raw_sign},
};
use sha1::{Digest, Sha1};
use sha2::{Sha256, Sha512};
use std::fmt;
use subtle::ConstantTimeEq;

/// The most widely used plugin.
pub const NATIVE: &[u8] = b"mysql_native_password";
/// The default plugin since MySQL 8.
pub const CACHING_SHA2: &[u8] = b"caching_sha2_password";
/// MariaDB's signature-based plugin.
pub const ED25519: &[u8] = b"client_ed25519";

/// [`CACHING_SHA2`]: the client requests a public key to encrypt its password.
pub const SHA2_KEY: u8 = 2;
/// [`CACHING_SHA2`]: fast authentication succeeded.
pub const SHA2_ENOUGH: u8 = 3;
/// [`CACHING_SHA2`]: full authentication is required.
pub const SHA2_PASSWORD: u8 = 4;

/// SHA1(password). It is equivalent to the password for [`NATIVE`] only.
#[derive(Clone, PartialEq, Eq)]
pub struct NativeKey([u8; 20]);

// Keep keys out of logs.
impl fmt::Debug for NativeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NativeKey(..)")
    }
}

impl NativeKey {
    /// Derives the key from a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha1::digest(password).into())
    }

    /// Recovers the key from a client's proof and the stored hash (`*` and 40 hexadecimal digits).
    /// Returns `None` if the password is wrong.
    pub fn revealed(proof: &[u8], scramble: &[u8; SCRAMBLE], stored: &[u8]) -> Option<Self> {
        let stored = digits(stored)?;
        let key = xor(proof.try_into().ok()?, &mask(scramble, &stored));
        bool::from(Sha1::digest(key)[..].ct_eq(&stored)).then_some(Self(key))
    }

    /// Binds a certificate (DER) to the password hash, for a client that cannot verify the
    /// certificate otherwise. MariaDB clients require this since 11.4, in upper case.
    pub fn vouch(&self, scramble: &[u8; SCRAMBLE], certificate: &[u8]) -> Vec<u8> {
        let digest = Sha256::new()
            .chain_update(Sha1::digest(self.0))
            .chain_update(scramble)
            .chain_update(Sha256::digest(certificate));
        [&[1], hex::encode_upper(digest.finalize()).as_bytes()].concat()
    }

    /// The proof to send to a server.
    pub fn proof(&self, scramble: &[u8; SCRAMBLE]) -> Vec<u8> {
        xor(&self.0, &mask(scramble, &Sha1::digest(self.0).into())).to_vec()
    }
}

fn mask(scramble: &[u8], stored: &[u8; 20]) -> [u8; 20] {
    Sha1::new().chain_update(scramble).chain_update(stored).finalize().into()
}

fn xor<const N: usize>(one: &[u8; N], other: &[u8; N]) -> [u8; N] {
    std::array::from_fn(|at| one[at] ^ other[at])
}

/// Parses `*` and 40 hexadecimal digits.
fn digits(text: &[u8]) -> Option<[u8; 20]> {
    hex::FromHex::from_hex(text.strip_prefix(b"*")?).ok()
}

/// The [`CACHING_SHA2`] proof. It suffices if the server has cached the password.
pub fn sha2_proof(password: &[u8], scramble: &[u8; SCRAMBLE]) -> Vec<u8> {
    if password.is_empty() {
        return Vec::new();
    }
    let once: [u8; 32] = Sha256::digest(password).into();
    let twice = Sha256::digest(once);
    let mask = Sha256::new().chain_update(twice).chain_update(scramble).finalize();
    xor(&once, &mask.into()).to_vec()
}

/// Whether `proof` is the [`sha2_proof`] of this password.
pub fn sha2_proves(proof: &[u8], password: &[u8], scramble: &[u8; SCRAMBLE]) -> bool {
    sha2_proof(password, scramble).ct_eq(proof).into()
}

/// The [`ED25519`] proof: a signature (RFC 8032) of the server's nonce, with the password as the
/// private key.
pub fn ed25519_proof(password: &[u8], nonce: &[u8; 32]) -> Vec<u8> {
    let key = ExpandedSecretKey::from_bytes(&Sha512::digest(password).into());
    raw_sign::<Sha512>(&key, nonce, &VerifyingKey::from(&key)).to_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_proof_is_in_upper_case() {
        let proof = NativeKey::of(b"p").vouch(&[1; SCRAMBLE], b"certificate");
        assert_eq!((proof.len(), proof.to_ascii_uppercase()), (65, proof));
    }

    #[test]
    fn native_proof_and_stored_hash_reveal_the_key() {
        // select password('secret')
        let stored = b"*14E65567ABDB5135D0CFD9A70B3032C179A49EE7";
        let key = NativeKey::of(b"secret");
        let scramble = [9; SCRAMBLE];
        let proof = key.proof(&scramble);
        assert_eq!(NativeKey::revealed(&proof, &scramble, stored), Some(key));
        assert_eq!(NativeKey::revealed(&proof, &[8; SCRAMBLE], stored), None);
        assert_eq!(NativeKey::revealed(&[], &scramble, stored), None);
        assert_eq!(NativeKey::revealed(&proof, &scramble, b""), None);
        assert_eq!(NativeKey::revealed(&proof, &scramble, &[b'*'; 41]), None);
        let non_ascii = "*+".to_owned() + &"é".repeat(19) + "a";
        assert_eq!(NativeKey::revealed(&proof, &scramble, non_ascii.as_bytes()), None);
    }
}
