//! Generates the cluster's passwords and REST token.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use sempre_model::cluster_state::Secrets;

/// New random secrets.
pub fn generate() -> Secrets {
    Secrets { admin: password(), replication: password(), rest: random(24) }
}

/// A random password. It has every character class, which a password policy may require, and 32
/// characters, which is the limit of MySQL replication.
fn password() -> String {
    random(21) + "-aA1"
}

/// `bytes` random bytes in Base64.
fn random(bytes: usize) -> String {
    let raw: Vec<u8> = (0..bytes).map(|_| rand::random::<u8>()).collect();
    URL_SAFE_NO_PAD.encode(raw)
}
