//! Reads the events of a binary log or a relay log, and finds MariaDB's transaction boundaries.

use sempre_wire::my::binlog::{
    Begin, CHECKSUM_BYTES, Gtid, HEADER_BYTES, Header, MAGIC, VERSION, kind, unknown,
};
use std::io::{self, BufReader, Read, Seek, SeekFrom};

/// The number of body bytes that are read: the first bytes of a GTID event (sequence number,
/// domain, flags), or the last bytes of a query event.
const BODY_BYTES: usize = 13;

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
pub struct Event {
    pub(crate) kind: Kind,
    /// The type code.
    pub code: u8,
    /// The id of the originating server.
    pub(crate) server: u32,
    /// The offset of the event.
    pub(crate) at: u64,
    /// The offset of the next event.
    end: u64,
}

/// Reads the events of a log in order.
pub struct Events<R> {
    log: BufReader<R>,
    length: u64,
    /// The current offset of `log`.
    position: u64,
    /// The offset of the next event.
    next: u64,
    /// The log has zeros in place of its magic number, as a crash can leave a new log.
    pub begins_with_zeros: bool,
}

impl<R: Read + Seek> Events<R> {
    /// Checks the first bytes of a log.
    pub fn new(log: R) -> io::Result<Self> {
        let mut log = BufReader::with_capacity(256 << 10, log);
        let length = log.seek(SeekFrom::End(0))?;
        log.rewind()?;
        let (next, mut magic) = (MAGIC.len() as u64, MAGIC);
        if length >= next {
            log.read_exact(&mut magic)?;
        }
        if ![MAGIC, [0; 4]].contains(&magic) {
            return Err(io::Error::other("the log is encrypted or has an unknown format"));
        }
        Ok(Self { log, length, position: next, next, begins_with_zeros: magic != MAGIC })
    }

    /// Returns `None` at the end of the log, which may be a partly written event.
    pub fn read(&mut self) -> io::Result<Option<Event>> {
        let at = self.next;
        if at + HEADER_BYTES as u64 > self.length {
            return Ok(None);
        }
        self.go(at)?;
        let head = self.bytes()?;
        let header = Header::parse(&head);
        let end = at + header.length as u64;
        if header.length < HEADER_BYTES || end > self.length {
            return Ok(None);
        }
        header.check_kind()?;
        let has_body = header.length >= HEADER_BYTES + BODY_BYTES;
        let kind = match header.kind {
            kind::START_ENCRYPTION if !header.is_ignorable => {
                return Err(io::Error::other("the log is encrypted"));
            }
            kind::FORMAT => {
                if has_body && ![VERSION, [0; 2]].contains(&self.bytes::<2>()?) {
                    return Err(unknown("a new format version"));
                }
                Kind::Format
            }
            kind::INCIDENT => Kind::Incident,
            kind::MARIADB_GTID if has_body => Kind::Begins(self.transaction(&head)?),
            kind::QUERY if has_body => self.statement(end)?,
            kind::XID | kind::XA_PREPARE => Kind::Ends,
            other if kind::OF_LOGS.contains(&other) => Kind::OfLog,
            _ => Kind::Part,
        };
        self.next = end;
        Ok(Some(Event { kind, code: header.kind, server: header.server, at, end }))
    }

    /// Reads all bytes of an event.
    pub fn whole(&mut self, event: &Event) -> io::Result<Vec<u8>> {
        self.go(event.at)?;
        let mut bytes = vec![0; (event.end - event.at) as usize];
        self.log.read_exact(&mut bytes)?;
        self.position = event.end;
        Ok(bytes)
    }

    fn transaction(&mut self, head: &[u8]) -> io::Result<Transaction> {
        match Begin::parse(&[head, &self.bytes::<BODY_BYTES>()?].concat()) {
            Some(Begin { gtid: Gtid::Mariadb(domain, _, number), is_standalone, .. }) => {
                Ok(Transaction { domain, number, is_standalone })
            }
            _ => Err(unknown("a GTID event of a new format")),
        }
    }

    /// A transaction that involves storage engines other than InnoDB ends with a statement.
    fn statement(&mut self, end: u64) -> io::Result<Kind> {
        self.go(end - BODY_BYTES as u64)?;
        let last: [u8; BODY_BYTES] = self.bytes()?;
        // The statement follows a null-terminated database name.
        let ends = |text: &[u8]| text.ends_with(b"\0COMMIT") || text.ends_with(b"\0ROLLBACK");
        let is_end = ends(&last) || ends(&last[..BODY_BYTES - CHECKSUM_BYTES]);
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
        let mut event = sempre_wire::my::binlog::encode(kind, body);
        event[5] = 3;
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
        let format =
            |version: u8| log(&[event(kind::FORMAT, &[&[version][..], &[0; 60][..]].concat())]);
        assert_eq!(first(format(4)).unwrap(), Some(Kind::Format));
        assert!(first(format(5)).is_err());
        assert!(first([&b"\xfdbin"[..], &[7; 60][..]].concat()).is_err());
        assert_eq!(first(vec![0; 60]).unwrap(), None);
        let mut new = event(99, &[0; 8]);
        assert!(first(log(&[new.clone()])).is_err());
        // The flag of an ignorable event.
        new[17] = 0x80;
        assert_eq!(first(log(&[new])).unwrap(), Some(Kind::Part));
    }
}
