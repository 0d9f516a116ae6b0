//! Quotes the names in statements.

/// A name in backticks, in the character set of its connection.
pub fn raw_identifier(name: &[u8]) -> Vec<u8> {
    let parts: Vec<_> = name.split(|byte| *byte == b'`').collect();
    [b"`", &parts.join(&b"``"[..])[..], b"`"].concat()
}

/// A name in backticks.
pub fn identifier(name: &str) -> String {
    String::from_utf8_lossy(&raw_identifier(name.as_bytes())).into_owned()
}

/// The name of an object with its database.
pub fn qualified(database: &str, object: &str) -> String {
    format!("{}.{}", identifier(database), identifier(object))
}
