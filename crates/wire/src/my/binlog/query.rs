//! Query events, and the character sets of their statements.

use super::{HEADER_BYTES, Reader, body};
use crate::my::DecodeError;
use std::borrow::Cow;

/// The content of a query event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query<'a> {
    /// The duration of the statement.
    pub seconds: u32,
    /// The character set of the statement.
    pub charset: Charset,
    /// The default database, which is always in UTF-8.
    pub database: &'a [u8],
    /// The rest of the given bytes. A compressed query event has compressed data here.
    pub statement: &'a [u8],
}

impl<'a> Query<'a> {
    /// The statement begins within this many bytes of its event.
    pub const PREFIX_MAX: usize = HEADER_BYTES + 13 + u16::MAX as usize + u8::MAX as usize + 1;

    /// Parses a query event without its checksum, or the beginning of one.
    pub fn parse(event: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = body(event);
        let (_thread, seconds) = (fields.u32()?, fields.u32()?);
        let (name_bytes, _error, variables_bytes) = (fields.u8()?, fields.u16()?, fields.u16()?);
        let variables = Reader::new("status variables", fields.bytes(variables_bytes.into())?);
        let charset = client_collation(variables).map_or(Charset::Other(0), Charset::of_collation);
        let (database, _terminator) = (fields.bytes(name_bytes.into())?, fields.u8()?);
        Ok(Self { seconds, charset, database, statement: fields.rest })
    }
}

/// The collation that stands for `character_set_client`. Status variables do not state their
/// lengths, but the servers write only the ones below before it.
fn client_collation(mut variables: Reader) -> Result<u16, DecodeError> {
    loop {
        let length = match variables.u8()? {
            // The flags, the settings of `AUTO_INCREMENT`, the SQL mode and the catalog.
            0 | 3 => 4,
            1 => 8,
            6 => variables.u8()?.into(),
            4 => return variables.u16(),
            _ => return Err(variables.error("the character set is missing")),
        };
        variables.bytes(length)?;
    }
}

/// The character set in which a client has sent a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charset {
    /// `utf8mb3` or `utf8mb4`, or `binary`, in which the server takes names as UTF-8.
    Utf8,
    /// `latin1`, which is Windows-1252 in both servers.
    Latin1,
    /// Another character set, with the ID of its collation.
    Other(u16),
}

/// The characters of `latin1` from 0x80 to 0x9F. All others have their number in Unicode.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

impl Charset {
    /// The character set of a collation ID. MySQL and MariaDB assign no ID differently.
    pub fn of_collation(id: u16) -> Self {
        match id {
            5 | 8 | 15 | 31 | 47..=49 | 94 | 1032 | 1071 => Self::Latin1,
            33 | 45 | 46 | 63 | 76 | 83 | 192..=215 | 223..=247 | 255..=323 => Self::Utf8,
            576..=578 | 608..=610 | 1057 | 1069 | 1070 | 1107 => Self::Utf8,
            1216 | 1238 | 1248 | 1270 | 2048..=2559 => Self::Utf8,
            _ => Self::Other(id),
        }
    }

    /// Converts text. In another character set, each byte outside ASCII becomes U+FFFD.
    pub fn decode(self, text: &[u8]) -> Cow<'_, str> {
        let character = |byte: &u8| match (self, *byte) {
            (Self::Latin1, 0x80..=0x9f) => WINDOWS_1252.chars().nth(usize::from(byte - 0x80)),
            (Self::Latin1, _) | (_, ..0x80) => Some(char::from(*byte)),
            _ => None,
        };
        match self {
            Self::Utf8 => String::from_utf8_lossy(text),
            _ => {
                text.iter().map(|it| character(it).unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{encode, kind::QUERY},
        *,
    };

    #[test]
    fn statement_is_decoded_in_the_character_set_of_its_event() {
        for (collation, text) in [(45, "é\u{fffd}"), (8, "Ã©€"), (51, "\u{fffd}\u{fffd}\u{fffd}")]
        {
            let variables =
                [&[0; 5][..], &[1; 9], b"\x06\x03std", &[3; 5], &[4, collation, 0, 8, 0, 8, 0]]
                    .concat();
            let fixed = [0, 0, 0, 0, 7, 0, 0, 0, 1, 0, 0, variables.len() as u8, 0];
            let event = encode(QUERY, &[&fixed[..], &variables, b"d\0a\xc3\xa9\x80"].concat());
            let query = Query::parse(&event).unwrap();
            assert_eq!((query.seconds, query.database), (7, &b"d"[..]));
            assert_eq!(query.charset.decode(query.statement), format!("a{text}"));
        }
    }
}
