//! Proving passwords.
//!
//! | way | what the server keeps | what a client reveals with its proof |
//! |---|---|---|
//! | `mysql_native_password` | SHA1(SHA1(password)) | SHA1(password), to those who know what is kept |
//! | `caching_sha2_password` | a slow hash | nothing; or the password itself, inside of TLS or sealed with a public key |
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

/// The way of most users.
pub const NATIVE: &[u8] = b"mysql_native_password";
/// MySQL's way since version 8.
pub const CACHING_SHA2: &[u8] = b"caching_sha2_password";
/// MariaDB's way by a signature.
pub const ED25519: &[u8] = b"client_ed25519";

/// [`CACHING_SHA2`]: the client wants a public key, to seal its password with.
pub const SHA2_KEY: u8 = 2;
/// [`CACHING_SHA2`]: the proof was enough.
pub const SHA2_ENOUGH: u8 = 3;
/// [`CACHING_SHA2`]: the password itself is needed.
pub const SHA2_PASSWORD: u8 = 4;

/// SHA1(password): as good as the password for [`NATIVE`], and for nothing else.
#[derive(Clone, PartialEq, Eq)]
pub struct NativeKey([u8; 20]);

// Keys do not belong in logs.
impl fmt::Debug for NativeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NativeKey(..)")
    }
}

impl NativeKey {
    /// Of a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha1::digest(password).into())
    }

    /// What a client's proof reveals together with what a server keeps (`*` and 40 digits). None:
    /// the password is wrong.
    pub fn revealed(proof: &[u8], scramble: &[u8; SCRAMBLE], kept: &[u8]) -> Option<Self> {
        let kept = digits(kept)?;
        let key = xor(proof.try_into().ok()?, &mask(scramble, &kept));
        bool::from(Sha1::digest(key)[..].ct_eq(&kept)).then_some(Self(key))
    }

    /// What a server says to a client that cannot check its certificate (DER) otherwise: who knows
    /// what is kept of the password shows that certificate. MariaDB's clients want it since 11.4.
    pub fn vouch(&self, scramble: &[u8; SCRAMBLE], certificate: &[u8]) -> Vec<u8> {
        let said = Sha256::new()
            .chain_update(Sha1::digest(self.0))
            .chain_update(scramble)
            .chain_update(Sha256::digest(certificate));
        let digits = said.finalize().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        [&[1], digits.as_bytes()].concat()
    }

    /// The proof for a server.
    pub fn proof(&self, scramble: &[u8; SCRAMBLE]) -> Vec<u8> {
        xor(&self.0, &mask(scramble, &Sha1::digest(self.0).into())).to_vec()
    }
}

fn mask(scramble: &[u8], kept: &[u8; 20]) -> [u8; 20] {
    Sha1::new().chain_update(scramble).chain_update(kept).finalize().into()
}

fn xor<const N: usize>(one: &[u8; N], other: &[u8; N]) -> [u8; N] {
    std::array::from_fn(|at| one[at] ^ other[at])
}

/// `*` and 40 digits.
fn digits(text: &[u8]) -> Option<[u8; 20]> {
    let text = text.strip_prefix(b"*").filter(|text| text.len() == 40)?;
    let mut out = [0; 20];
    for (byte, pair) in out.iter_mut().zip(text.chunks_exact(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()?;
    }
    Some(out)
}

/// The proof of [`CACHING_SHA2`], which is enough where the server has seen the password lately.
pub fn sha2_proof(password: &[u8], scramble: &[u8; SCRAMBLE]) -> Vec<u8> {
    if password.is_empty() {
        return Vec::new();
    }
    let once: [u8; 32] = Sha256::digest(password).into();
    let twice = Sha256::digest(once);
    let mask = Sha256::new().chain_update(twice).chain_update(scramble).finalize();
    xor(&once, &mask.into()).to_vec()
}

/// Is it the [`sha2_proof`] of this password?
pub fn sha2_proves(proof: &[u8], password: &[u8], scramble: &[u8; SCRAMBLE]) -> bool {
    sha2_proof(password, scramble).ct_eq(proof).into()
}

/// The proof of [`ED25519`]: a signature (RFC 8032) of what the server sent, with the password in the place of the private key.
pub fn ed25519_proof(password: &[u8], nonce: &[u8; 32]) -> Vec<u8> {
    let key = ExpandedSecretKey::from_bytes(&Sha512::digest(password).into());
    raw_sign::<Sha512>(&key, nonce, &VerifyingKey::from(&key)).to_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_native_proof_reveals_the_key_to_who_knows_what_is_kept() {
        // select password('secret')
        let kept = b"*14E65567ABDB5135D0CFD9A70B3032C179A49EE7";
        let key = NativeKey::of(b"secret");
        let scramble = [9; SCRAMBLE];
        let proof = key.proof(&scramble);
        assert_eq!(NativeKey::revealed(&proof, &scramble, kept), Some(key));
        assert_eq!(NativeKey::revealed(&proof, &[8; SCRAMBLE], kept), None);
        assert_eq!(NativeKey::revealed(&[], &scramble, kept), None);
        assert_eq!(NativeKey::revealed(&proof, &scramble, b""), None);
        assert_eq!(NativeKey::revealed(&proof, &scramble, &[b'*'; 41]), None);
        let odd = "*+".to_owned() + &"é".repeat(19) + "a";
        assert_eq!(NativeKey::revealed(&proof, &scramble, odd.as_bytes()), None);
    }
}
