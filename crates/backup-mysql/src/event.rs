//! Parses binary log events far enough to find transactions, their IDs and their times. The module
//! is pure.

use crate::state::Gtid;

/// The first bytes of a binary log.
pub(crate) const MAGIC: &[u8] = b"\xfebin";
pub(crate) const HEADER_BYTES: usize = 19;
pub(crate) const CHECKSUM_BYTES: usize = 4;

pub(crate) const QUERY: u8 = 2;
pub(crate) const FORMAT: u8 = 15;
pub(crate) const XID: u8 = 16;
pub(crate) const INCIDENT: u8 = 26;
pub(crate) const HEARTBEATS: [u8; 2] = [27, 41];
pub(crate) const MYSQL_GTID: u8 = 33;
pub(crate) const XA_PREPARE: u8 = 38;
pub(crate) const TAGGED_GTID: u8 = 42;
pub(crate) const MARIADB_GTID: u8 = 162;
pub(crate) const COMPRESSED_QUERY: u8 = 165;
/// The events that describe a log: stop, rotate, previous GTIDs, checkpoint, GTID list, and start
/// of encryption.
pub(crate) const OF_LOGS: [u8; 6] = [3, 4, 35, 161, 163, 164];

/// The flag of a MariaDB transaction that is one statement.
const STANDALONE: u8 = 1;
/// The offset of the log's creation time in a format description event.
const CREATED_AT: usize = HEADER_BYTES + 52;

/// The start of each event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// When the statement began, seconds since 1970.
    pub time: u32,
    pub kind: u8,
    /// The ID of the server on which the event originated.
    pub server: u32,
    /// The length of the whole event.
    pub length: usize,
}

impl Header {
    pub fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]));
        Self { time: word(0), kind: bytes[4], server: word(5), length: word(9) as usize }
    }
}

/// The content of a GTID event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Begin {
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

/// Reads the fields of an event.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn number(&mut self, bytes: usize) -> Option<u64> {
        Some(self.bytes(bytes)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A number in the encoding of the client protocol.
    fn packed(&mut self) -> Option<u64> {
        match self.number(1)? {
            0xfc => self.number(2),
            0xfd => self.number(3),
            0xfe => self.number(8),
            small => Some(small),
        }
    }

    /// A number in the encoding of tagged GTID events: its low one bits count its further bytes.
    fn variable(&mut self) -> Option<u64> {
        match self.0.first()?.trailing_ones() as usize + 1 {
            9 => self.bytes(1).and_then(|_| self.number(8)),
            bytes => Some(self.number(bytes)? >> bytes),
        }
    }
}

fn uuid(bytes: &[u8]) -> String {
    let digits = |(at, byte): (usize, &u8)| {
        format!("{}{byte:02x}", if [4, 6, 8, 10].contains(&at) { "-" } else { "" })
    };
    bytes.iter().enumerate().map(digits).collect()
}

impl Begin {
    /// Parses a GTID event. `None` if it is another event, or malformed.
    pub fn parse(event: &[u8]) -> Option<Self> {
        let (header, body) = event.split_first_chunk()?;
        let (header, mut fields) = (Header::parse(header), Fields(body));
        match header.kind {
            MARIADB_GTID => {
                let (number, domain) = (fields.number(8)?, fields.number(4)? as u32);
                Some(Self {
                    gtid: Gtid::Mariadb(domain, header.server, number),
                    is_standalone: fields.number(1)? as u8 & STANDALONE != 0,
                    length: None,
                    unix_us: None,
                    sequence: 0,
                })
            }
            MYSQL_GTID => Self::untagged(fields),
            TAGGED_GTID => Self::tagged(fields),
            _ => None,
        }
    }

    fn untagged(mut fields: Fields) -> Option<Self> {
        /// Set in the commit time if the time on the originating server follows.
        const REPLICATED: u64 = 1 << 55;
        let _flags = fields.bytes(1)?;
        let gtid = Gtid::Mysql(uuid(fields.bytes(16)?), fields.number(8)?);
        let _dependency = fields.bytes(9)?;
        let (sequence, here) = (fields.number(8)?, fields.number(7)?);
        let original = if here & REPLICATED != 0 { fields.number(7)? } else { 0 };
        Some(Self::of_mysql(gtid, sequence, (here & !REPLICATED, original), fields.packed()?))
    }

    /// Each field is preceded by its number. Optional fields may be missing.
    fn tagged(mut fields: Fields) -> Option<Self> {
        for _version_size_and_last_field in 0..3 {
            fields.variable()?;
        }
        let (mut server, mut values) = (String::new(), [0; 9]);
        while values[8] == 0 {
            match fields.variable()? {
                1 => {
                    let bytes = (0..16).map(|_| u8::try_from(fields.variable()?).ok());
                    server = uuid(&bytes.collect::<Option<Vec<_>>>()?);
                }
                3 => {
                    let length = usize::try_from(fields.variable()?).ok()?;
                    let tag = str::from_utf8(fields.bytes(length)?).ok()?;
                    server.extend((length > 0).then(|| format!(":{tag}")));
                }
                field => *values.get_mut(usize::try_from(field).ok()?)? = fields.variable()?,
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

/// The duration in seconds and the text of a query event without its checksum.
pub(crate) fn statement(event: &[u8]) -> Option<(u32, &[u8])> {
    let mut fields = Fields(event.get(HEADER_BYTES..)?);
    let (_thread, seconds) = (fields.number(4)?, fields.number(4)?);
    let (database, _error, variables) = (fields.number(1)?, fields.number(2)?, fields.number(2)?);
    fields.bytes((variables + database + 1) as usize)?;
    Some((seconds as u32, fields.0))
}

/// The number in an XID event.
pub(crate) fn xid(event: &[u8]) -> Option<u64> {
    Fields(event.get(HEADER_BYTES..)?).number(8)
}

/// Removes from a format description event what depends on the connection, and what would tell a
/// reader that the server has restarted. Returns whether the following events have checksums,
/// or `None` if the format is unknown.
pub(crate) fn normalize_format(event: &mut [u8]) -> Option<bool> {
    let (content, checksum) = event.split_last_chunk_mut::<CHECKSUM_BYTES>()?;
    let header_bytes = usize::from(*content.get(CREATED_AT + 4)?);
    if !content[HEADER_BYTES..].starts_with(&[4, 0]) || header_bytes != HEADER_BYTES {
        return None;
    }
    content.get_mut(CREATED_AT..CREATED_AT + 4)?.fill(0);
    // The offset of the next event, and the flags.
    content[13..HEADER_BYTES].fill(0);
    *checksum = crc32(0, content).to_le_bytes();
    Some(content.last() == Some(&1))
}

/// The event that must follow the first format event of MySQL's logs. It lists no GTIDs.
pub(crate) fn no_previous_gtids(format: &[u8]) -> Vec<u8> {
    const PREVIOUS_GTIDS: u8 = 35;
    let mut event = vec![0; HEADER_BYTES + 8];
    let has_checksum = format.iter().nth_back(CHECKSUM_BYTES) == Some(&1);
    event[4] = PREVIOUS_GTIDS;
    event[9] = (event.len() + if has_checksum { CHECKSUM_BYTES } else { 0 }) as u8;
    if has_checksum {
        event.extend(crc32(0, &event).to_le_bytes());
    }
    event
}

/// The result of [`crc32`] for any event that ends with its correct checksum.
pub(crate) const CRC_OF_INTACT_EVENT: u32 = 0x2144_df1c;

/// Continues the CRC-32 `crc` over further bytes.
pub(crate) fn crc32(crc: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(crc);
    hasher.update(bytes);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "a31becf7-01eb-11f2-bfea-02fc00000001";

    fn event(kind: u8, body: &str) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&body[at..at + 2], 16).unwrap();
        let mut event = vec![0; HEADER_BYTES];
        event[4] = kind;
        event.extend((0..body.len()).step_by(2).map(byte));
        event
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

    #[test]
    fn format_event_of_another_version_or_header_length_is_refused() {
        for (version, header, expected) in [(4, 19, Some(false)), (5, 19, None), (4, 23, None)] {
            let mut format = vec![0; 120];
            (format[HEADER_BYTES], format[CREATED_AT + 4]) = (version, header);
            assert_eq!(normalize_format(&mut format), expected);
        }
    }

    #[test]
    fn checksum_matches_the_standard_check_value() {
        assert_eq!(crc32(crc32(0, b"1234"), b"56789"), 0xcbf4_3926);
        assert_eq!(crc32(0xcbf4_3926, &0xcbf4_3926_u32.to_le_bytes()), CRC_OF_INTACT_EVENT);
    }
}
