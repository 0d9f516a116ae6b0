//! Parses MariaDB's binary logs and relay logs far enough to find transaction boundaries.

use std::io::{self, BufReader, Read, Seek, SeekFrom};

/// The magic number that precedes the first event.
pub(crate) const MAGIC: [u8; 4] = *b"\xfebin";
/// The length of the event header, which holds the type, the originating server id, the length and
/// the flags.
pub(crate) const HEAD: usize = 19;
/// The version of the log format, with which the body of a format event begins.
const VERSION: [u8; 2] = [4, 0];
const KIND_AT: usize = 4;
const SERVER_AT: usize = 5;
const LENGTH_AT: usize = 9;
const FLAGS_AT: usize = 17;
/// The number of body bytes that are read: the first bytes of a GTID event (sequence number,
/// domain, flags), or the last bytes of a query event.
const BODY_BYTES: usize = 13;
/// The length of the optional checksum at the end of an event.
const CHECKSUM: usize = 4;

pub(crate) const STATEMENT: u8 = 2;
pub(crate) const FORMAT: u8 = 15;
/// The events that end a committed transaction and a prepared one (`XA PREPARE`).
const ENDS: [u8; 2] = [16, 38];
const INCIDENT: u8 = 26;
pub(crate) const TRANSACTION: u8 = 162;
pub(crate) const ENCRYPTION: u8 = 164;
/// Stop, rotate, binlog checkpoint, GTID list and start-encryption events.
const OF_LOGS: [u8; 5] = [3, 4, 161, 163, ENCRYPTION];
/// Set on a start-encryption event that describes the primary's log. The relay log that holds the
/// event need not be encrypted.
const IGNORABLE: u8 = 0x80;
/// The flag of a single-statement transaction, which has no closing event.
const STANDALONE: u8 = 1;

/// Refuses an event type that neither MySQL 9.7 nor MariaDB 12 writes, unless the event's header
/// says that readers may ignore it. Such an event could begin or end a transaction.
pub fn check_event_type(head: &[u8; HEAD]) -> io::Result<()> {
    match head[KIND_AT] {
        // Zero is what a crash can leave.
        0..=42 | 160..=172 => Ok(()),
        _ if head[FLAGS_AT] & IGNORABLE != 0 => Ok(()),
        kind => Err(unknown(&format!("an event of type {kind}"))),
    }
}

fn unknown(what: &str) -> io::Error {
    let text = format!(
        "the log has {what}, which sempre does not know; install a release of sempre that supports this server"
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The content of a GTID event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) domain: u32,
    pub(crate) number: u64,
    /// The transaction ends with its first statement.
    pub(crate) is_standalone: bool,
}

/// The class of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Describes the format of the following events.
    Format,
    /// Belongs to the log, not to a transaction.
    OfLog,
    /// The originating server made a change that it could not log.
    Incident,
    Begins(Transaction),
    Statement,
    /// Any other part of a transaction.
    Part,
    /// The last part of a transaction.
    Ends,
}

/// One event.
pub(crate) struct Event {
    pub(crate) kind: Kind,
    /// The type code.
    pub(crate) code: u8,
    /// The id of the originating server.
    pub(crate) server: u32,
    /// The offset of the event.
    pub(crate) at: u64,
    /// The offset of the next event.
    end: u64,
}

/// Reads the events of a log in order.
pub(crate) struct Events<R> {
    log: BufReader<R>,
    length: u64,
    /// The current offset of `log`.
    position: u64,
    /// The offset of the next event.
    next: u64,
}

impl<R: Read + Seek> Events<R> {
    pub(crate) fn new(log: R) -> io::Result<Self> {
        let mut log = BufReader::new(log);
        let length = log.seek(SeekFrom::End(0))?;
        log.rewind()?;
        let mut events = Self { log, length, position: 0, next: MAGIC.len() as u64 };
        // A crash can leave a new log empty or filled with zeros.
        if length >= events.next && ![MAGIC, [0; 4]].contains(&events.bytes::<4>()?) {
            return Err(io::Error::other("the log is encrypted or has an unknown format"));
        }
        Ok(events)
    }

    /// Returns `None` at the end of the log, which may be a partly written event.
    pub(crate) fn read(&mut self) -> io::Result<Option<Event>> {
        let at = self.next;
        if at + HEAD as u64 > self.length {
            return Ok(None);
        }
        self.go(at)?;
        let head: [u8; HEAD] = self.bytes()?;
        let word = |from: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| head[from + byte]));
        let length = word(LENGTH_AT) as usize;
        let end = at + length as u64;
        if length < HEAD || end > self.length {
            return Ok(None);
        }
        check_event_type(&head)?;
        let has_body = length >= HEAD + BODY_BYTES;
        let kind = match head[KIND_AT] {
            ENCRYPTION if head[FLAGS_AT] & IGNORABLE == 0 => {
                return Err(io::Error::other("the log is encrypted"));
            }
            FORMAT => {
                if has_body && ![VERSION, [0; 2]].contains(&self.bytes::<2>()?) {
                    return Err(unknown("a new format version"));
                }
                Kind::Format
            }
            INCIDENT => Kind::Incident,
            TRANSACTION if has_body => Kind::Begins(self.transaction()?),
            STATEMENT if has_body => self.statement(end)?,
            kind if OF_LOGS.contains(&kind) => Kind::OfLog,
            kind if ENDS.contains(&kind) => Kind::Ends,
            _ => Kind::Part,
        };
        self.next = end;
        Ok(Some(Event { kind, code: head[KIND_AT], server: word(SERVER_AT), at, end }))
    }

    /// Reads all bytes of an event.
    pub(crate) fn whole(&mut self, event: &Event) -> io::Result<Vec<u8>> {
        self.go(event.at)?;
        let mut bytes = vec![0; (event.end - event.at) as usize];
        self.log.read_exact(&mut bytes)?;
        self.position = event.end;
        Ok(bytes)
    }

    fn transaction(&mut self) -> io::Result<Transaction> {
        let [number @ .., a, b, c, d, flags] = self.bytes::<BODY_BYTES>()?;
        Ok(Transaction {
            domain: u32::from_le_bytes([a, b, c, d]),
            number: u64::from_le_bytes(number),
            is_standalone: flags & STANDALONE != 0,
        })
    }

    /// A transaction that involves storage engines other than InnoDB ends with a statement.
    fn statement(&mut self, end: u64) -> io::Result<Kind> {
        self.go(end - BODY_BYTES as u64)?;
        let last: [u8; BODY_BYTES] = self.bytes()?;
        // The statement follows a null-terminated database name.
        let ends = |text: &[u8]| text.ends_with(b"\0COMMIT") || text.ends_with(b"\0ROLLBACK");
        let is_end = ends(&last) || ends(&last[..BODY_BYTES - CHECKSUM]);
        Ok(if is_end { Kind::Ends } else { Kind::Statement })
    }

    fn go(&mut self, to: u64) -> io::Result<()> {
        self.log.seek_relative(to as i64 - self.position as i64)?;
        self.position = to;
        Ok(())
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.log.read_exact(&mut bytes)?;
        self.position += N as u64;
        Ok(bytes)
    }
}

/// Logs for tests.
#[cfg(test)]
pub(crate) mod samples {
    use super::*;

    /// An event of the server with id 3.
    pub(crate) fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut event = vec![0; HEAD];
        event[KIND_AT] = kind;
        event[SERVER_AT] = 3;
        let length = (HEAD + body.len()) as u32;
        event[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&length.to_le_bytes());
        event.extend(body);
        event
    }

    /// A GTID event, or an event of another type with the same body.
    pub(crate) fn numbered(kind: u8, domain: u32, number: u64, is_standalone: bool) -> Vec<u8> {
        let (number, domain) = (number.to_le_bytes(), domain.to_le_bytes());
        event(
            kind,
            &[&number[..], &domain[..], &[u8::from(is_standalone)][..], &[0; 6][..]].concat(),
        )
    }

    pub(crate) fn log(events: &[Vec<u8>]) -> Vec<u8> {
        [&MAGIC[..], &events.concat()[..]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        samples::{event, log},
        *,
    };

    fn first(log: Vec<u8>) -> io::Result<Option<Kind>> {
        Ok(Events::new(io::Cursor::new(log))?.read()?.map(|event| event.kind))
    }

    #[test]
    fn unknown_formats_and_event_types_are_refused() {
        let format = |version: u8| log(&[event(FORMAT, &[&[version][..], &[0; 60][..]].concat())]);
        assert_eq!(first(format(4)).unwrap(), Some(Kind::Format));
        assert!(first(format(5)).is_err());
        assert!(first([&b"\xfdbin"[..], &[7; 60][..]].concat()).is_err());
        assert_eq!(first(vec![0; 60]).unwrap(), None);
        let mut new = event(99, &[0; 8]);
        assert!(first(log(&[new.clone()])).is_err());
        new[FLAGS_AT] = IGNORABLE;
        assert_eq!(first(log(&[new])).unwrap(), Some(Kind::Part));
    }
}
