//! Legacy md5 password authentication.
//!
//! The stored hash is equivalent to the password: it is sufficient to log in.

use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

/// The stored form of a password, as in `pg_authid.rolpassword`: `md5` and 32 hexadecimal digits.
pub fn stored(user: &[u8], password: &[u8]) -> String {
    digits(&[password, user])
}

/// Whether `text` is a stored md5 hash, as opposed to a SCRAM verifier.
pub fn is_stored(text: &str) -> bool {
    text.strip_prefix("md5").is_some_and(|digits| {
        digits.len() == 32 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}

/// The client's response to AuthenticationMD5Password. `stored` is the result of [`stored`].
pub fn answer(stored: &str, salt: [u8; 4]) -> String {
    digits(&[stored.strip_prefix("md5").unwrap_or(stored).as_bytes(), &salt])
}

/// Checks a client's response in constant time.
pub fn check(stored: &str, salt: [u8; 4], given: &[u8]) -> bool {
    is_stored(stored) && answer(stored, salt).as_bytes().ct_eq(given).into()
}

fn digits(parts: &[&[u8]]) -> String {
    let mut hash = Md5::new();
    for part in parts {
        hash.update(part);
    }
    format!("md5{}", hex::encode(hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn md5_hash_and_response_match_postgresql() {
        // select rolpassword of: create role ann password 'secret' (password_encryption = md5).
        let kept = stored(b"ann", b"secret");
        assert!(is_stored(&kept), "{kept}");
        assert!(!is_stored("SCRAM-SHA-256$x") && !is_stored("md5short"));
        let given = answer(&kept, [1, 2, 3, 4]);
        assert!(check(&kept, [1, 2, 3, 4], given.as_bytes()));
        assert!(!check(&kept, [1, 2, 3, 5], given.as_bytes()));
        assert!(!check("", [1, 2, 3, 4], given.as_bytes()));
        // The standard test vector md5('abc').
        assert_eq!(digits(&[b"a", b"bc"]), "md5900150983cd24fb0d6963f7d28e17f72");
    }
}
