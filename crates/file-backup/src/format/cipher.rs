//! The hashes, the encryption and the key files of the format.

use super::{Base64, Id};
use aes256ctr_poly1305aes::{
    Aes256CtrPoly1305Aes, Key,
    aead::{Aead, AeadInPlace, Nonce},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const NONCE_BYTES: usize = 16;
/// The cost of scrypt, which then needs 1 MB. The password has 256 random bits, so a higher cost
/// would add no protection.
const SCRYPT_LOG_N: u8 = 10;
const SCRYPT_R: u32 = 8;

/// The ID of a blob or an object.
pub(crate) fn hash(content: &[u8]) -> Id {
    Id(digest(&SHA256, content).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// The key of all objects but the key files.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MasterKey {
    mac: MacKey,
    pub(crate) encrypt: Base64,
}

/// The two halves of a key of Poly1305-AES.
#[derive(Clone, Serialize, Deserialize)]
struct MacKey {
    k: Base64,
    r: Base64,
}

impl MasterKey {
    pub(crate) fn random() -> Self {
        let half = || Base64(rand::random::<[u8; 16]>().into());
        let encrypt = Base64(rand::random::<[u8; 32]>().into());
        Self { mac: MacKey { k: half(), r: half() }, encrypt }
    }
}

/// AES-256 in counter mode with Poly1305-AES.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Cipher(Key);

impl Cipher {
    /// The size of the nonce and the authentication tag.
    pub(crate) const OVERHEAD: u32 = 32;

    pub(crate) fn new(key: &MasterKey) -> Self {
        Self(*Key::from_slice(&[&key.encrypt.0[..], &key.mac.k.0, &key.mac.r.0].concat()))
    }

    /// Appends the encrypted form of `plain` to `out`.
    pub(crate) fn seal(&self, plain: &[u8], out: &mut Vec<u8>) {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(plain);
        let cipher = Aes256CtrPoly1305Aes::new(&self.0);
        let tag = cipher.encrypt_in_place_detached(&nonce.into(), &[], &mut out[start..]);
        out.extend_from_slice(&tag.expect("there are no associated data"));
    }

    /// Returns `None` if `sealed` is damaged.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE_BYTES)?;
        let nonce = Nonce::<Aes256CtrPoly1305Aes>::from_slice(nonce);
        Aes256CtrPoly1305Aes::new(&self.0).decrypt(nonce, rest).ok()
    }

    /// The secret seed of the chunker. Without it, the sizes of blobs could identify a known file.
    pub(crate) fn chunker_seed(&self) -> u64 {
        let derived = digest(&SHA256, &[b"sempre chunker", &self.0[..]].concat());
        u64::from_le_bytes(derived.as_ref().as_chunks().0[0])
    }
}

/// A key file, which holds the master key encrypted with `password`.
pub(crate) fn key_file(master: &MasterKey, password: &str) -> Vec<u8> {
    let (salt, mut derived) = (rand::random::<[u8; 64]>(), Key::default());
    let cost = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, 1).expect("the constants are valid");
    scrypt::scrypt(password.as_bytes(), &salt, &cost, &mut derived).expect("the length is valid");
    let mut data = Vec::new();
    Cipher(derived).seal(json!(master).to_string().as_bytes(), &mut data);
    let (salt, data, n) = (STANDARD.encode(salt), STANDARD.encode(data), 1_u32 << SCRYPT_LOG_N);
    let file = json!({"kdf": "scrypt", "N": n, "r": SCRYPT_R, "p": 1, "salt": salt, "data": data});
    file.to_string().into_bytes()
}

/// The master key in a key file, if `password` opens it.
pub(crate) fn open_key_file(file: &[u8], password: &str) -> Option<MasterKey> {
    let (file, mut derived): (Value, _) = (serde_json::from_slice(file).ok()?, Key::default());
    let number = |name| u32::try_from(file[name].as_u64()?).ok();
    let bytes = |name| STANDARD.decode(file[name].as_str()?).ok();
    let log_n = number("N")?.checked_ilog2()? as u8;
    let cost = scrypt::Params::new(log_n, number("r")?, number("p")?).ok()?;
    scrypt::scrypt(password.as_bytes(), &bytes("salt")?, &cost, &mut derived).ok()?;
    serde_json::from_slice(&Cipher(derived).open(&bytes("data")?)?).ok()
}
