//! RSA password exchange for MySQL clients without TLS.
//!
//! With `caching_sha2_password`, such a client encrypts its password (RSA with OAEP) with a public
//! key that it fetches from its server. The router acts as that server (ADR 58).

use rsa::{
    PrivateKey, PublicKey,
    pkcs8::{DecodePublicKey, EncodePublicKey, LineEnding},
};
use sempre_route::lock;
use sempre_wire::my::{Login, SCRAMBLE, auth::sha2_proves};
use sha1::Sha1;
use std::{
    collections::HashMap,
    sync::{LazyLock, Mutex},
};
use tokio::{sync::Semaphore, task::spawn_blocking};

/// The same key size as a server's.
const KEY_BITS: usize = 2048;
/// Maximum number of cached passwords. When it is exceeded, the cache is cleared.
const USERS_MAX: usize = 1000;

/// Generated on first use and never stored.
static KEY: LazyLock<Option<PrivateKey>> =
    LazyLock::new(|| PrivateKey::new(&mut rand::rng(), KEY_BITS).ok());
/// Any unauthenticated client can trigger an RSA operation, which takes milliseconds. These are
/// limited to one CPU and run outside the session threads.
static RSA_PERMIT: Semaphore = Semaphore::const_new(1);

async fn with_key<T: Send + 'static>(
    work: impl FnOnce(&PrivateKey) -> Option<T> + Send + 'static,
) -> Option<T> {
    let _turn = RSA_PERMIT.acquire().await.ok()?;
    spawn_blocking(|| work(KEY.as_ref()?)).await.ok()?
}

/// The router's public key in PEM format.
pub(crate) async fn public_key() -> Option<String> {
    with_key(|key| key.to_public_key().to_public_key_pem(LineEnding::LF).ok()).await
}

/// Decrypts a client's password. Returns `None` if it was not encrypted with the router's key.
pub(crate) async fn decrypt(ciphertext: &[u8], scramble: &[u8; SCRAMBLE]) -> Option<Vec<u8>> {
    let ciphertext = ciphertext.to_vec();
    let opened = with_key(move |key| key.oaep_decrypt::<Sha1>(&ciphertext).ok()).await?;
    let mut password = masked(&opened, scramble);
    password.pop_if(|last| *last == 0)?;
    Some(password)
}

/// Encrypts a password with a server's public key. Returns `None` if the key is invalid or too
/// short.
pub(crate) fn encrypt(password: &[u8], scramble: &[u8; SCRAMBLE], pem: &[u8]) -> Option<Vec<u8>> {
    let key = PublicKey::from_public_key_pem(str::from_utf8(pem).ok()?).ok()?;
    key.oaep_encrypt::<Sha1>(&masked(&[password, b"\0"].concat(), scramble)).ok()
}

/// XORs with the scramble, so that the message cannot be replayed in another login.
fn masked(bytes: &[u8], scramble: &[u8; SCRAMBLE]) -> Vec<u8> {
    bytes.iter().zip(scramble.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect()
}

/// Whether this client fetches a public key without being configured to. Most clients give up
/// instead. MariaDB's library fetches it, and so do the Rust drivers, which send no client name.
pub(crate) fn fetches_keys(login: &Login) -> bool {
    login.attribute(b"_client_name").is_none_or(|name| name == b"libmariadb")
}

/// A cache of accepted RSA-encrypted passwords by user. As with a server, later clients need only
/// the fast proof.
///
/// Passwords received over TLS are not cached, because they would then be sent to servers encrypted
/// with an unverified key.
#[derive(Default)]
pub(crate) struct PasswordCache(Mutex<HashMap<Vec<u8>, Vec<u8>>>);

impl PasswordCache {
    /// The cached password, if the client's proof matches it.
    pub fn proven(&self, user: &[u8], proof: &[u8], scramble: &[u8; SCRAMBLE]) -> Option<Vec<u8>> {
        lock(&self.0).get(user).filter(|password| sha2_proves(proof, password, scramble)).cloned()
    }

    /// Caches a password that a server has accepted.
    pub fn remember(&self, user: &[u8], password: &[u8]) {
        let mut users = lock(&self.0);
        if users.len() >= USERS_MAX && !users.contains_key(user) {
            users.clear();
        }
        users.insert(user.to_vec(), password.to_vec());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn password_decrypts_only_with_its_own_scramble() {
        let (password, scramble) = (b"longer than the twenty bytes of a scramble", [7; SCRAMBLE]);
        let pem = public_key().await.unwrap();
        let ciphertext = encrypt(password, &scramble, pem.as_bytes()).unwrap();
        assert_eq!(decrypt(&ciphertext, &scramble).await.unwrap(), password);
        assert_eq!(decrypt(&ciphertext, &[8; SCRAMBLE]).await, None);
        for garbage in [&[][..], &ciphertext[1..], &[0; 256], &[0xFF; 256], &[1; 100_000]] {
            assert_eq!(decrypt(garbage, &scramble).await, None);
            assert_eq!(encrypt(password, &scramble, garbage), None);
        }
        assert_eq!(encrypt(&[b'a'; 300], &scramble, pem.as_bytes()), None);
    }
}
