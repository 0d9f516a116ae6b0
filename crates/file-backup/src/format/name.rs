//! File names in trees. A name is stored like the inside of a string literal of Go.

use std::{
    ffi::{OsStr, OsString},
    fmt::Write,
    os::unix::ffi::{OsStrExt, OsStringExt},
};

/// The characters that are written as a backslash and one more character.
const ESCAPES: [(char, char); 9] = [
    ('\\', '\\'),
    ('"', '"'),
    ('\x07', 'a'),
    ('\x08', 'b'),
    ('\t', 't'),
    ('\n', 'n'),
    ('\x0b', 'v'),
    ('\x0c', 'f'),
    ('\r', 'r'),
];

/// `restic` also escapes unprintable characters, but it reads them unescaped.
pub(super) fn escape(name: &OsStr) -> String {
    let mut stored = String::with_capacity(name.len());
    for chunk in name.as_bytes().utf8_chunks() {
        for character in chunk.valid().chars() {
            match ESCAPES.iter().find(|(plain, _)| *plain == character) {
                Some((_, letter)) => stored.extend(['\\', *letter]),
                None => stored.push(character),
            }
        }
        for byte in chunk.invalid() {
            write!(stored, "\\x{byte:02x}").expect("a string accepts all text");
        }
    }
    stored
}

/// Returns `None` if an escape sequence is invalid.
pub(super) fn unescape(mut stored: &str) -> Option<OsString> {
    let mut name = Vec::with_capacity(stored.len());
    while let Some((plain, sequence)) = stored.split_once('\\') {
        name.extend(plain.bytes());
        let letter = sequence.chars().next()?;
        let length = match letter {
            'x' => 2,
            'u' => 4,
            'U' => 8,
            _ => 0,
        };
        let (digits, rest) = sequence.get(1..)?.split_at_checked(length)?;
        let number = u32::from_str_radix(digits, 16).ok();
        match letter {
            'x' => name.push(number? as u8),
            'u' | 'U' => name.extend(char::from_u32(number?)?.encode_utf8(&mut [0; 4]).bytes()),
            '\'' | '`' => name.push(letter as u8),
            _ => name.push(ESCAPES.iter().find(|(_, known)| *known == letter)?.0 as u8),
        }
        stored = rest;
    }
    name.extend(stored.bytes());
    Some(OsString::from_vec(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_as_the_releases_did() {
        let name = OsStr::from_bytes(b"a\\\"'\x07\x08\t\n\x0b\x0c\r\x01\xc3\xa4\xff\xe2\x82");
        assert_eq!(escape(name), concat!(r#"a\\\"'\a\b\t\n\v\f\r"#, "\x01ä", r"\xff\xe2\x82"));
    }

    #[test]
    fn every_pair_of_bytes_survives_escaping() {
        for pair in (0..=u16::MAX).map(u16::to_be_bytes) {
            let name = OsStr::from_bytes(&pair);
            assert_eq!(unescape(&escape(name)).as_deref(), Some(name));
        }
    }

    #[test]
    fn escapes_of_restic_are_read_and_invalid_ones_are_refused() {
        assert_eq!(unescape(r"\x01\u00a0\U000e0001z").unwrap(), "\x01\u{a0}\u{e0001}z");
        for stored in [r"a\", r"\q", r"\ä", r"\x1", r"\xzz", r"\ud800"] {
            assert_eq!(unescape(stored), None, "{stored}");
        }
    }
}
