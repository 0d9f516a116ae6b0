//! The events that carry GTIDs.

use super::{Header, Reader, body, kind};
use crate::my::DecodeError;
use std::fmt;

/// The ID of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gtid {
    /// Domain, server ID and sequence number.
    Mariadb(u32, u32, u64),
    /// The server's UUID, with `:TAG` if there is a tag, and the number.
    Mysql(String, u64),
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Gtid::Mariadb(domain, server, number) => write!(f, "{domain}-{server}-{number}"),
            Gtid::Mysql(server, number) => write!(f, "{server}:{number}"),
        }
    }
}

/// The content of a GTID event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begin {
    /// The transaction that the event begins.
    pub gtid: Gtid,
    /// MariaDB: the transaction ends with its first statement.
    pub is_standalone: bool,
    /// MySQL: the length of all events of the transaction.
    pub length: Option<u64>,
    /// MySQL: the commit time on the originating server, microseconds since 1970.
    pub unix_us: Option<u64>,
    /// MySQL: the transaction's number within its binary log.
    pub sequence: u64,
}

impl Begin {
    /// Parses a GTID event. `None` if it is another event, or malformed.
    pub fn parse(event: &[u8]) -> Option<Self> {
        let header = Header::first(event)?;
        match header.kind {
            kind::MARIADB_GTID => Self::mariadb(body(event), header.server).ok(),
            kind::MYSQL_GTID => Self::untagged(body(event)).ok(),
            kind::TAGGED_GTID => Self::tagged(body(event)),
            _ => None,
        }
    }

    fn mariadb(mut fields: Reader, server: u32) -> Result<Self, DecodeError> {
        const STANDALONE: u8 = 1;
        let (number, domain, flags) = (fields.unsigned(8)?, fields.u32()?, fields.u8()?);
        let (gtid, is_standalone) =
            (Gtid::Mariadb(domain, server, number), flags & STANDALONE != 0);
        Ok(Self { gtid, is_standalone, length: None, unix_us: None, sequence: 0 })
    }

    fn untagged(mut fields: Reader) -> Result<Self, DecodeError> {
        /// Set in the commit time if the time on the originating server follows.
        const REPLICATED: u64 = 1 << 55;
        let _flags = fields.u8()?;
        let gtid = Gtid::Mysql(uuid(fields.bytes(16)?), fields.unsigned(8)?);
        let _dependency = fields.bytes(9)?;
        let (sequence, here) = (fields.unsigned(8)?, fields.unsigned(7)?);
        let original = if here & REPLICATED != 0 { fields.unsigned(7)? } else { 0 };
        Ok(Self::of_mysql(gtid, sequence, (here & !REPLICATED, original), fields.number()?))
    }

    /// Each field is preceded by its number. Optional fields may be missing.
    fn tagged(mut fields: Reader) -> Option<Self> {
        let fields = &mut fields;
        for _version_size_and_last_field in 0..3 {
            variable(fields)?;
        }
        let (mut server, mut values) = (String::new(), [0; 9]);
        while values[8] == 0 {
            match variable(fields)? {
                1 => {
                    let bytes = (0..16).map(|_| u8::try_from(variable(fields)?).ok());
                    server = uuid(&bytes.collect::<Option<Vec<_>>>()?);
                }
                3 => {
                    let length = usize::try_from(variable(fields)?).ok()?;
                    let tag = str::from_utf8(fields.bytes(length).ok()?).ok()?;
                    server.extend((length > 0).then(|| format!(":{tag}")));
                }
                field => *values.get_mut(usize::try_from(field).ok()?)? = variable(fields)?,
            }
        }
        // The low bit of a signed number is its sign.
        let gtid = Gtid::Mysql(server, values[2] >> 1);
        Some(Self::of_mysql(gtid, values[5] >> 1, (values[6], values[7]), values[8]))
    }

    fn of_mysql(gtid: Gtid, sequence: u64, (here, original): (u64, u64), length: u64) -> Self {
        let unix_us = Some(if original > 0 { original } else { here });
        Self { gtid, is_standalone: false, length: Some(length), unix_us, sequence }
    }
}

/// A number in the encoding of tagged GTID events: its low one bits count its further bytes.
fn variable(fields: &mut Reader) -> Option<u64> {
    match fields.rest.first()?.trailing_ones() as usize + 1 {
        9 => fields.u8().and_then(|_| fields.unsigned(8)).ok(),
        bytes => Some(fields.unsigned(bytes).ok()? >> bytes),
    }
}

/// Formats 16 bytes.
fn uuid(bytes: &[u8]) -> String {
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex::encode(&bytes[part])).join("-")
}

/// The content of MariaDB's GTID list event: the state at the beginning of a log.
pub fn gtid_list(event: &[u8]) -> Result<Vec<Gtid>, DecodeError> {
    let mut fields = body(event);
    // The highest four bits are flags.
    let count = fields.u32()? & 0x0fff_ffff;
    (0..count)
        .map(|_| Ok(Gtid::Mariadb(fields.u32()?, fields.u32()?, fields.unsigned(8)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{
        kind::{MYSQL_GTID, TAGGED_GTID},
        *,
    };

    const UUID: &str = "a31becf7-01eb-11f2-bfea-02fc00000001";

    fn event(kind: u8, body: &str) -> Vec<u8> {
        super::super::encode(kind, &hex::decode(body).unwrap())
    }

    /// The events were written by MySQL 9.7.
    #[test]
    fn gtid_events_of_mysql_are_parsed_and_truncated_ones_refused() {
        let untagged = "00a31becf701eb11f2bfea02fc0000000103000000000000000200000000000000000100000000000000c04050289c6306e9";
        let tagged = "0276000000028d0236b103dd0302ad0322c903fd02a90304f103000000020404060a6d7974616708040a080c7f285950289c630610bd03";
        for (event, gtid, sequence, length, unix_us) in [
            (event(MYSQL_GTID, untagged), "3", 1, 233, 0x0006_639c_2850_40c0),
            (event(TAGGED_GTID, tagged), "mytag:1", 2, 239, 0x0006_639c_2850_5928),
        ] {
            let begin = Begin::parse(&event).unwrap();
            assert_eq!(begin.gtid.to_string(), format!("{UUID}:{gtid}"));
            assert_eq!((begin.sequence, begin.length), (sequence, Some(length)));
            assert_eq!(begin.unix_us, Some(unix_us));
            assert!((0..event.len()).all(|end| Begin::parse(&event[..end]).is_none()));
        }
    }
}
