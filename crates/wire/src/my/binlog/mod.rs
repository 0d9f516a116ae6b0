//! The events of binary logs and relay logs: headers, GTIDs, statements and checksums.
//!
//! Each decoder takes an event with its header. The callers read the events from files, from
//! connections or from the archive.

mod gtid;
mod query;

pub use gtid::{Begin, Gtid, gtid_list};
pub use query::{Charset, Query};

use super::read::Reader;
use std::io;

/// The first bytes of a log.
pub const MAGIC: [u8; 4] = *b"\xfebin";
/// The length of a [`Header`].
pub const HEADER_BYTES: usize = 19;
/// The length of the optional checksum at the end of an event.
pub const CHECKSUM_BYTES: usize = 4;
/// The version of the log format, with which the body of a format event begins.
pub const VERSION: [u8; 2] = [4, 0];
/// The offset of the server's start time in a format event. The time is zero after a rotation.
pub const STARTED_AT: usize = HEADER_BYTES + 52;
/// The result of [`crc32`] for any event that ends with its correct checksum.
pub const CRC_OF_INTACT_EVENT: u32 = 0x2144_df1c;

/// The event types.
#[allow(missing_docs)]
pub mod kind {
    pub const QUERY: u8 = 2;
    pub const FORMAT: u8 = 15;
    pub const XID: u8 = 16;
    pub const TABLE_MAP: u8 = 19;
    pub const INCIDENT: u8 = 26;
    pub const HEARTBEATS: [u8; 2] = [27, 41];
    pub const MYSQL_GTID: u8 = 33;
    /// MySQL begins a transaction with this event if `gtid_mode` is off.
    pub const ANONYMOUS_GTID: u8 = 34;
    pub const PREVIOUS_GTIDS: u8 = 35;
    /// The first byte of its body is set if the transaction commits in one phase.
    pub const XA_PREPARE: u8 = 38;
    /// The events that MySQL has compressed together.
    pub const PAYLOAD: u8 = 40;
    pub const TAGGED_GTID: u8 = 42;
    pub const MARIADB_GTID: u8 = 162;
    pub const GTID_LIST: u8 = 163;
    /// MariaDB encrypts the events after this one.
    pub const START_ENCRYPTION: u8 = 164;
    pub const COMPRESSED_QUERY: u8 = 165;
    /// MariaDB 12 divides very large row events into fragments.
    pub const ROW_FRAGMENT: u8 = 172;
    /// The events that describe a log. The unnamed ones are stop, rotate and checkpoint.
    pub const OF_LOGS: [u8; 6] = [3, 4, PREVIOUS_GTIDS, 161, GTID_LIST, START_ENCRYPTION];
}

/// The start of each event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// When the statement began, seconds since 1970.
    pub time: u32,
    /// See [`kind`].
    pub kind: u8,
    /// The ID of the server on which the event originated.
    pub server: u32,
    /// The length of the whole event.
    pub length: usize,
    /// A reader may ignore the event. In a relay log, a start of encryption has this flag if it
    /// describes the primary's log.
    pub is_ignorable: bool,
}

impl Header {
    /// Decodes a header.
    pub fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]));
        let (length, is_ignorable) = (word(9) as usize, bytes[17] & 0x80 != 0);
        Self { time: word(0), kind: bytes[4], server: word(5), length, is_ignorable }
    }

    /// The header with which `events` begin.
    pub fn first(events: &[u8]) -> Option<Self> {
        events.first_chunk().map(Self::parse)
    }

    /// Refuses an event type that neither MySQL 9.7 nor MariaDB 12 writes, unless the event is
    /// ignorable. Such an event could begin or end a transaction.
    pub fn check_kind(&self) -> io::Result<()> {
        // Zero is what a crash can leave.
        match matches!(self.kind, 0..=42 | 160..=172) || self.is_ignorable {
            true => Ok(()),
            false => Err(unknown(&format!("an event of type {}", self.kind))),
        }
    }
}

/// The error for a log of a newer server.
pub fn unknown(what: &str) -> io::Error {
    let text = format!(
        "the log has {what}, which sempre does not know; install a release of sempre that supports this server"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// A reader of the fields after the header.
fn body(event: &[u8]) -> Reader<'_> {
    Reader::new("binary log event", event.get(HEADER_BYTES..).unwrap_or_default())
}

/// The number in an XID event.
pub fn xid(event: &[u8]) -> Option<u64> {
    body(event).unsigned(8).ok()
}

/// An event whose header has only the type and the length.
pub fn encode(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = ((HEADER_BYTES + body.len()) as u32).to_le_bytes();
    [&[0, 0, 0, 0, kind, 0, 0, 0, 0][..], &length, &[0; 6], body].concat()
}

/// Removes from a format description event what depends on the connection, and what would tell a
/// reader that the server has restarted. Returns whether the following events have checksums,
/// or `None` if the format is unknown.
pub fn normalize_format(event: &mut [u8]) -> Option<bool> {
    let (content, _) = event.split_last_chunk_mut::<CHECKSUM_BYTES>()?;
    let header_bytes = usize::from(*content.get(STARTED_AT + 4)?);
    if !content[HEADER_BYTES..].starts_with(&VERSION) || header_bytes != HEADER_BYTES {
        return None;
    }
    content[STARTED_AT..STARTED_AT + 4].fill(0);
    // The offset of the next event, and the flags.
    content[13..HEADER_BYTES].fill(0);
    update_checksum(event);
    Some(has_checksums(event))
}

/// Whether the events after a format event have checksums. The format event itself ends with the
/// algorithm and a checksum, also if checksums are off.
pub fn has_checksums(format: &[u8]) -> bool {
    format.iter().nth_back(CHECKSUM_BYTES) == Some(&1)
}

/// The event that must follow the first format event of MySQL's logs. It lists no GTIDs.
pub fn no_previous_gtids(format: &[u8]) -> Vec<u8> {
    if !has_checksums(format) {
        return encode(kind::PREVIOUS_GTIDS, &[0; 8]);
    }
    let mut event = encode(kind::PREVIOUS_GTIDS, &[0; 8 + CHECKSUM_BYTES]);
    update_checksum(&mut event);
    event
}

/// Continues the CRC-32 `crc` over further bytes.
pub fn crc32(crc: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(crc);
    hasher.update(bytes);
    hasher.finalize()
}

/// The event without its checksum, if it ends with a correct one.
pub fn without_checksum(event: &[u8]) -> &[u8] {
    let checked = event.split_last_chunk().filter(|(it, sum)| crc32(0, it).to_le_bytes() == **sum);
    checked.map_or(event, |(content, _)| content)
}

/// Recomputes the checksum with which an event ends.
pub fn update_checksum(event: &mut [u8]) {
    if let Some((content, checksum)) = event.split_last_chunk_mut() {
        *checksum = crc32(0, content).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_event_of_another_version_or_header_length_is_refused() {
        for (version, header, expected) in [(4, 19, Some(false)), (5, 19, None), (4, 23, None)] {
            let mut format = vec![0; 120];
            (format[HEADER_BYTES], format[STARTED_AT + 4]) = (version, header);
            assert_eq!(normalize_format(&mut format), expected);
        }
    }

    #[test]
    fn checksum_matches_the_standard_check_value() {
        assert_eq!(crc32(crc32(0, b"1234"), b"56789"), 0xcbf4_3926);
        assert_eq!(crc32(0xcbf4_3926, &0xcbf4_3926_u32.to_le_bytes()), CRC_OF_INTACT_EVENT);
    }
}
