//! Reads whole transactions from a server with the binary log dump protocol.
//!
//! The *body* of a transaction is the log's format description event and the transaction's events.
//! After the four magic bytes, a body is therefore a valid binary log.

use crate::{server::query, state::State};
use bytes::{BufMut, Bytes, BytesMut};
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Flavour, Packets, Session, Set, quoted};
use sempre_wire::my::binlog::{
    self, Begin, CHECKSUM_BYTES, Gtid, HEADER_BYTES, Header, Query, kind,
};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;
/// The server's binary logs do not continue at the requested position.
const NOT_IN_ITS_LOGS: u16 = 1236;
/// An idle server sends an event at this interval, in ns.
const HEARTBEAT_NS: u64 = 250_000_000;
/// MariaDB sends nothing while it searches a binary log for the position.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// The size of the parts in which a large event is read, and in which a body is returned.
const PART_BYTES: usize = 512 << 10;
/// A server ends a dump when another begins with the same server ID. Readers choose a random ID
/// from here on, which no primary has.
const READER_IDS: u32 = 0xc000_0000;

/// A transaction that was read completely.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub begin: Begin,
    /// The ID of the server on which it originated.
    pub server: u32,
    /// The earliest time of its events, seconds since 1970.
    pub began: u32,
    /// When its last statement began, seconds since 1970.
    pub time: u32,
    /// The duration of a standalone statement in seconds. A standby adds its lag.
    pub duration: u32,
    /// The number in its XID event, or else the checksum of its last statement.
    pub fingerprint: u64,
    /// The length of its events so far.
    length: u64,
}

/// An item of a [`Dump`].
pub(crate) enum Item {
    /// A part of a body.
    Data(Bytes),
    /// The end of a body.
    End(Transaction),
    /// The server has sent all that it has, or MySQL has skipped transactions.
    Heartbeat,
}

/// An event whose rest is still to be read.
struct Rest {
    bytes: usize,
    crc: u32,
    ends_transaction: bool,
}

/// The transactions of a server after a position.
pub(crate) struct Dump {
    packets: Packets,
    /// Only transactions of this domain are returned, if it is given.
    domain: Option<u32>,
    format: Vec<u8>,
    has_checksums: bool,
    /// An incident event, which goes into the next body so that no replay gets past it.
    incident: Vec<u8>,
    open: Option<Transaction>,
    rest: Option<Rest>,
    body: BytesMut,
    /// The item that is returned after the rest of `body`.
    ready: Option<Item>,
    heard: Instant,
    /// The last heartbeat event. It has the position that the server has reached.
    pub heartbeat: Vec<u8>,
}

fn malformed(what: &str) -> Error {
    Error::Refused(format!("the server's binary log cannot be read: {what}"))
}

/// Whether the error says that the server's logs do not have the requested transactions.
fn is_missing(error: &Error) -> bool {
    let Error::Engine(error) = error else { return false };
    matches!(error.downcast_ref(), Some(sempre_mysql::Error::Server { code: NOT_IN_ITS_LOGS, .. }))
}

impl Dump {
    /// Begins to read after `state`. Returns `None` if the server's logs do not continue there.
    /// With `is_strict`, MariaDB must have had the last transaction of `state` itself.
    pub async fn start(
        mut session: Session,
        state: &State,
        domain: Option<u32>,
        is_strict: bool,
    ) -> Result<Option<Self>> {
        let flavour = session.flavour();
        // The write timeout allows for a slow repository.
        let mut settings = flavour.translate(
            "SET @master_binlog_checksum = @@global.binlog_checksum, net_write_timeout = 600, \
             @master_heartbeat_period",
        );
        settings += &format!(" = {HEARTBEAT_NS}");
        let id = READER_IDS + rand::random_range(0..1 << 29);
        let command = match flavour {
            Flavour::Mariadb => {
                settings += &format!(
                    ", @mariadb_slave_capability = 4, @slave_gtid_strict_mode = {}, @slave_connect_state = {}",
                    u8::from(is_strict),
                    quoted(&state.position())
                );
                [&[COM_BINLOG_DUMP, 4, 0, 0, 0, 0, 0][..], &id.to_le_bytes()].concat()
            }
            Flavour::Mysql => dump_gtid_command(id, &state.set),
        };
        query(&mut session, &settings).await?;
        let mut dump = Self {
            packets: session.into_packets(&command).await.map_err(Error::engine)?,
            domain,
            format: Vec::new(),
            has_checksums: false,
            incident: Vec::new(),
            open: None,
            rest: None,
            body: BytesMut::new(),
            ready: None,
            heard: Instant::now(),
            heartbeat: Vec::new(),
        };
        // MariaDB finds some errors only while it skips to the position.
        while dump.ready.is_none() && !dump.is_in_wanted_transaction() {
            match dump.read().await {
                Err(error) if is_missing(&error) => {
                    tracing::debug!("the binary log does not continue after `{state}`: {error}");
                    return Ok(None);
                }
                read => read?,
            }
        }
        Ok(Some(dump))
    }

    /// The next item, or `None` if the server sends none until `deadline`.
    pub async fn next(&mut self, deadline: Instant) -> Result<Option<Item>> {
        loop {
            if self.body.len() >= PART_BYTES || self.ready.is_some() && !self.body.is_empty() {
                return Ok(Some(Item::Data(self.body.split().freeze())));
            }
            if let Some(item) = self.ready.take() {
                return Ok(Some(item));
            }
            match timeout_at(deadline, self.packets.readable()).await {
                Ok(readable) => readable.map_err(Error::engine)?,
                Err(_) if self.heard.elapsed() > SILENCE_MAX => return Err(silent()),
                Err(_) => return Ok(None),
            }
            self.read().await?;
        }
    }

    fn is_in_wanted_transaction(&self) -> bool {
        self.open.as_ref().is_some_and(|open| match open.begin.gtid {
            Gtid::Mariadb(domain, ..) => self.domain.is_none_or(|wanted| wanted == domain),
            Gtid::Mysql(..) => true,
        })
    }

    /// Reads an event, or the next part of a large one.
    async fn read(&mut self) -> Result<()> {
        let read = async {
            match self.rest.take() {
                Some(rest) => {
                    let mut part = vec![0; rest.bytes.min(PART_BYTES)];
                    self.packets.read(&mut part).await.map_err(Error::engine)?;
                    self.add(&part, rest)
                }
                None => self.read_event().await,
            }
        };
        timeout(SILENCE_MAX, read).await.map_err(|_| silent())??;
        self.heard = Instant::now();
        Ok(())
    }

    async fn read_event(&mut self) -> Result<()> {
        if !self.packets.begin().await.map_err(Error::engine)? {
            return Err(Error::Refused("the server has stopped sending its binary log".into()));
        }
        let mut head = [0; HEADER_BYTES];
        self.packets.read(&mut head).await.map_err(Error::engine)?;
        let header = Header::parse(&head);
        let mut event = vec![0; header.length.clamp(HEADER_BYTES, PART_BYTES)];
        event[..HEADER_BYTES].copy_from_slice(&head);
        self.packets.read(&mut event[HEADER_BYTES..]).await.map_err(Error::engine)?;
        match header.kind {
            kind::FORMAT => {
                let normalized = binlog::normalize_format(&mut event);
                self.has_checksums =
                    normalized.ok_or_else(|| malformed("its format is invalid or unknown"))?;
                self.format = event;
            }
            other if kind::HEARTBEATS.contains(&other) => {
                (self.ready, self.heartbeat) = (Some(Item::Heartbeat), event);
            }
            other if kind::OF_LOGS.contains(&other) => {}
            kind::INCIDENT if self.open.is_none() => self.incident = event,
            _ => {
                let ends_transaction = self.follow(header, &event)?;
                let bytes = header.length.max(HEADER_BYTES);
                self.add(&event, Rest { bytes, crc: 0, ends_transaction })?;
            }
        }
        Ok(())
    }

    /// Records the start of an event of a transaction. Returns whether it is the last one.
    fn follow(&mut self, header: Header, event: &[u8]) -> Result<bool> {
        if let Some(begin) = Begin::parse(event) {
            let (server, time) = (header.server, header.time);
            let begun = Transaction {
                begin,
                server,
                began: time,
                time,
                duration: 0,
                fingerprint: 0,
                length: 0,
            };
            if let Some(open) = self.open.replace(begun) {
                return Err(malformed(&format!("transaction {} has no end", open.begin.gtid)));
            }
            if self.is_in_wanted_transaction() {
                self.body.put_slice(&self.format);
                self.body.put_slice(&std::mem::take(&mut self.incident));
            }
        }
        let Some(open) = &mut self.open else {
            return Err(malformed(&format!("an event of type {} has no GTID", header.kind)));
        };
        open.length += header.length as u64;
        open.time = open.time.max(header.time);
        open.began = open.began.min(header.time);
        if let Some(length) = open.begin.length {
            return Ok(open.length >= length);
        }
        Ok(match header.kind {
            kind::XID => {
                open.fingerprint = binlog::xid(event).unwrap_or_default();
                true
            }
            kind::QUERY | kind::COMPRESSED_QUERY => {
                let end = event.len() - if self.has_checksums { CHECKSUM_BYTES } else { 0 };
                let query = Query::parse(&event[..end]);
                let Query { seconds, statement: text, .. } =
                    query.map_err(|_| malformed("invalid query event"))?;
                // The high bit tells it from an XID.
                open.fingerprint = 1 << 63 | u64::from(binlog::crc32(0, text));
                open.duration = if open.begin.is_standalone { seconds } else { 0 };
                open.begin.is_standalone || text == b"COMMIT" || text == b"ROLLBACK"
            }
            other => other == kind::XA_PREPARE,
        })
    }

    /// Adds the next part of an event to the body.
    fn add(&mut self, part: &[u8], mut rest: Rest) -> Result<()> {
        let is_wanted = self.is_in_wanted_transaction();
        if is_wanted {
            self.body.put_slice(part);
        }
        rest.bytes -= part.len();
        if self.has_checksums {
            rest.crc = binlog::crc32(rest.crc, part);
        }
        if rest.bytes > 0 {
            self.rest = Some(rest);
        } else if self.has_checksums && rest.crc != binlog::CRC_OF_INTACT_EVENT {
            let gtid = self.open.as_ref().map(|open| open.begin.gtid.to_string());
            return Err(Error::Refused(format!(
                "transaction {} has a wrong checksum in the primary's binary log. Run `sempre \
                 switchover`, so that another member's log is archived",
                gtid.unwrap_or_default()
            )));
        } else if rest.ends_transaction {
            self.ready = self.open.take().filter(|_| is_wanted).map(Item::End);
        }
        Ok(())
    }
}

fn silent() -> Error {
    let seconds = SILENCE_MAX.as_secs();
    Error::Refused(format!("the server has sent nothing of its binary log for {seconds} s"))
}

/// MySQL's request for all transactions that are not in `set`.
fn dump_gtid_command(id: u32, set: &Set) -> Vec<u8> {
    /// Says that the command has a GTID set.
    const THROUGH_GTID: u16 = 4;
    let (servers, mut encoded) = (set.intervals(), Vec::new());
    let (count, has_tags) = (servers.len() as u64, servers.keys().any(|name| name.contains(':')));
    encoded.put_u64_le(if has_tags { 1 << 56 | count << 8 | 1 } else { count });
    for (server, intervals) in servers {
        let (uuid, tag) = server.split_once(':').unwrap_or((server, ""));
        encoded.put_u128(u128::from_str_radix(&uuid.replace('-', ""), 16).unwrap_or_default());
        if has_tags {
            encoded.put_u8((tag.len() as u8) << 1);
            encoded.put_slice(tag.as_bytes());
        }
        encoded.put_u64_le(intervals.len() as u64);
        for (first, last) in intervals {
            encoded.put_u64_le(*first);
            encoded.put_u64_le(last + 1);
        }
    }
    let mut command = vec![COM_BINLOG_DUMP_GTID];
    command.put_u16_le(THROUGH_GTID);
    command.put_u32_le(id);
    // An empty file name, and the offset of the first event.
    command.put_u32_le(0);
    command.put_u64_le(4);
    command.put_u32_le(encoded.len() as u32);
    command.extend(encoded);
    command
}
