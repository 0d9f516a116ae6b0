//! A physical streaming replication client. It speaks the walreceiver's protocol, for callers that
//! store WAL outside a data directory.

mod connect;

use crate::{Error, Result};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use connect::Stream;
use sempre_model::ids::{Lsn, Timeline};
use sempre_wire::pg::{Backend, Fields, write};
use std::{path::PathBuf, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The timeout for the response to a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum message size. PostgreSQL sends 128 KiB of WAL per message.
const MESSAGE_MAX: usize = 64 << 20;
/// The buffer space that is reserved before each read.
const READ_BYTES: usize = 256 << 10;
/// The tag of CopyBothResponse.
const COPY_BOTH: u8 = b'W';
/// PostgreSQL's epoch, 2000-01-01, in microseconds since 1970.
const EPOCH_US: i64 = 946_684_800_000_000;

/// The result of `IDENTIFY_SYSTEM`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identified {
    /// The database system identifier.
    pub system_identifier: u64,
    /// The timeline that the server writes or replays.
    pub timeline: Timeline,
    /// The server's flush position.
    pub flushed: Lsn,
}

/// A message of the replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Streamed {
    /// WAL data.
    Wal {
        /// The position of the first byte.
        start: Lsn,
        /// The data.
        bytes: Bytes,
    },
    /// A keepalive.
    Alive {
        /// The server's end of WAL.
        end: Lsn,
        /// The server requests an immediate reply.
        reply: bool,
    },
    /// The timeline has ended. [`Replication::ended`] returns the next one.
    Ended,
}

/// A replication connection. Discard it after an error.
pub struct Replication {
    stream: Stream,
    input: BytesMut,
    at: String,
}

/// A row of a command's result.
type Columns = Vec<Option<String>>;

impl Replication {
    /// Runs `IDENTIFY_SYSTEM`.
    pub async fn identify(&mut self) -> Result<Identified> {
        let rows = self.command("IDENTIFY_SYSTEM").await?;
        let column = |n: usize| rows.first().and_then(|r| r.get(n)?.as_deref());
        let system_identifier = column(0).and_then(|c| c.parse().ok());
        let timeline = column(1).and_then(|c| c.parse().ok()).map(Timeline);
        let flushed = column(2).and_then(|c| c.parse().ok());
        match (system_identifier, timeline, flushed) {
            (Some(system_identifier), Some(timeline), Some(flushed)) => {
                Ok(Identified { system_identifier, timeline, flushed })
            }
            _ => Err(self.malformed("the IDENTIFY_SYSTEM response")),
        }
    }

    /// Whether the server is a primary.
    pub async fn is_primary(&mut self) -> Result<bool> {
        let rows = self.command("SELECT pg_is_in_recovery()").await?;
        Ok(rows.first().and_then(|row| row.first()?.as_deref()) == Some("f"))
    }

    /// The size of a WAL segment.
    pub async fn wal_segment_bytes(&mut self) -> Result<u64> {
        let rows = self.command("SHOW wal_segment_size").await?;
        let text = rows.first().and_then(|r| r.first()?.clone()).unwrap_or_default();
        let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
        let unit = match &text[digits.len()..] {
            "GB" => 1 << 30,
            "MB" => 1 << 20,
            "kB" => 1 << 10,
            _ => 1,
        };
        let bytes = digits.parse::<u64>().ok().map(|n| n * unit);
        bytes.filter(|b| b.is_power_of_two()).ok_or_else(|| self.malformed("wal_segment_size"))
    }

    /// Creates a slot that reserves WAL immediately, unless it exists.
    pub async fn ensure_slot(&mut self, slot: &str) -> Result<()> {
        let made =
            self.command(&format!("CREATE_REPLICATION_SLOT \"{slot}\" PHYSICAL RESERVE_WAL")).await;
        match made {
            Err(Error::Query { code: Some(code), .. }) if code == "42710" => Ok(()),
            made => made.map(|_| ()),
        }
    }

    /// The `restart_lsn` of a slot. `None` if the slot does not exist or retains no WAL.
    pub async fn slot_start(&mut self, slot: &str) -> Result<Option<Lsn>> {
        let question = format!(
            "SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = '{}'",
            slot.replace('\'', "''")
        );
        let rows = self.command(&question).await?;
        Ok(rows.first().and_then(|row| row.first()?.as_deref()?.parse().ok()))
    }

    /// The object ID and location of each tablespace outside the data directory.
    pub(crate) async fn tablespaces(&mut self) -> Result<Vec<(String, PathBuf)>> {
        let question = "SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace \
             WHERE pg_tablespace_location(oid) LIKE '/%'";
        let rows = self.command(question).await?;
        let known = rows.into_iter().filter_map(|row| {
            let [oid, location]: [Option<String>; 2] = row.try_into().ok()?;
            Some((oid?, PathBuf::from(location?)))
        });
        Ok(known.collect())
    }

    /// Whether a file exists, relative to the server's data directory.
    pub(crate) async fn has_file(&mut self, path: &str) -> Result<bool> {
        let path = path.replace('\'', "''");
        let rows = self.command(&format!("SELECT size FROM pg_stat_file('{path}', true)")).await?;
        Ok(rows.first().is_some_and(|row| row.iter().any(Option::is_some)))
    }

    /// The text of a timeline's `.history` file.
    pub async fn history(&mut self, timeline: Timeline) -> Result<String> {
        let rows = self.command(&format!("TIMELINE_HISTORY {timeline}")).await?;
        let text = rows.into_iter().next().and_then(|row| row.into_iter().nth(1)?);
        text.ok_or_else(|| self.malformed("a timeline's history"))
    }

    /// Starts streaming. If the timeline has already ended, returns the next timeline and its
    /// start.
    pub async fn start(
        &mut self,
        slot: Option<&str>,
        at: Lsn,
        timeline: Timeline,
    ) -> Result<Option<(Timeline, Lsn)>> {
        let slot = slot.map(|slot| format!("SLOT \"{slot}\" ")).unwrap_or_default();
        self.send(&format!("START_REPLICATION {slot}PHYSICAL {at} TIMELINE {timeline}")).await?;
        let first = self.message(RESPONSE_TIMEOUT).await?;
        if first.tag == COPY_BOTH {
            return Ok(None);
        }
        let rows = self.rest_of_answer(Some(first)).await?;
        self.end_of_timeline(&rows).map(Some)
    }

    /// The next message. This method is cancel safe.
    pub async fn next(&mut self) -> Result<Streamed> {
        loop {
            let message = self.message_forever().await?;
            match message.decode(&self.at)? {
                Backend::CopyData(_) => {
                    if let Some(streamed) = self.streamed(message.body)? {
                        return Ok(streamed);
                    }
                }
                Backend::CopyDone => return Ok(Streamed::Ended),
                Backend::ErrorResponse(fields) => return Err(refused(&fields)),
                _ => {}
            }
        }
    }

    /// After [`Streamed::Ended`]: the next timeline and its start. Call [`Replication::start`]
    /// next.
    pub async fn ended(&mut self) -> Result<(Timeline, Lsn)> {
        let mut done = Vec::new();
        write::copy_done(&mut done);
        self.write(&done).await?;
        let rows = self.rest_of_answer(None).await?;
        self.end_of_timeline(&rows)
    }

    /// Whether a complete message is already buffered.
    pub fn has_more(&self) -> bool {
        self.input.first_chunk().is_some_and(|header| self.input.len() > length_of(header))
    }

    /// Reports the flush position. The server may then remove older WAL, and releases commits that
    /// wait for this client. `reply` requests an immediate keepalive.
    pub async fn report(&mut self, flushed: Lsn, now_unix_ms: u64, reply: bool) -> Result<()> {
        let mut status = BytesMut::with_capacity(34);
        status.put_u8(b'r');
        // Written, flushed and applied are the same here.
        for _ in 0..3 {
            status.put_u64(flushed.0);
        }
        let now_us = i64::try_from(now_unix_ms).unwrap_or(0).saturating_mul(1000);
        status.put_i64(now_us.saturating_sub(EPOCH_US));
        status.put_u8(u8::from(reply));
        let mut message = Vec::with_capacity(40);
        write::copy_data(&mut message, &status);
        self.write(&message).await
    }

    /// Clears `xmin` and `catalog_xmin` of an inactive physical slot, as a standby does that turns
    /// its feedback off. Unlike a new slot, it still retains its WAL.
    pub async fn release_horizon(&mut self, slot: &str) -> Result<()> {
        let server = self.identify().await?;
        if self.start(Some(slot), server.flushed, server.timeline).await?.is_some() {
            return Ok(());
        }
        // The time, and both transaction IDs with their epochs.
        let feedback = [&b"h"[..], &[0; 24]].concat();
        let mut messages = Vec::new();
        write::copy_data(&mut messages, &feedback);
        write::copy_done(&mut messages);
        self.write(&messages).await?;
        self.rest_of_answer(None).await.map(drop)
    }

    fn streamed(&self, mut data: Bytes) -> Result<Option<Streamed>> {
        let enough = |bytes: usize, data: &Bytes| match data.len() >= bytes {
            true => Ok(()),
            false => Err(self.malformed("a streamed message")),
        };
        enough(1, &data)?;
        match data.get_u8() {
            b'w' => {
                enough(24, &data)?;
                let start = Lsn(data.get_u64());
                data.advance(16);
                Ok(Some(Streamed::Wal { start, bytes: data }))
            }
            b'k' => {
                enough(17, &data)?;
                let end = Lsn(data.get_u64());
                data.advance(8);
                Ok(Some(Streamed::Alive { end, reply: data.get_u8() != 0 }))
            }
            _ => Ok(None),
        }
    }

    fn end_of_timeline(&self, rows: &[Columns]) -> Result<(Timeline, Lsn)> {
        let column = |n: usize| rows.first().and_then(|r| r.get(n)?.as_deref());
        let next = column(0).and_then(|c| c.parse().ok()).map(Timeline);
        let at = column(1).and_then(|c| c.parse().ok());
        next.zip(at).ok_or_else(|| self.malformed("the end of a timeline"))
    }

    async fn command(&mut self, text: &str) -> Result<Vec<Columns>> {
        self.send(text).await?;
        self.rest_of_answer(None).await
    }

    async fn send(&mut self, text: &str) -> Result<()> {
        let mut query = Vec::new();
        write::query(&mut query, text.as_bytes());
        self.write(&query).await
    }

    /// Reads the remaining rows of a result.
    async fn rest_of_answer(&mut self, first: Option<Message>) -> Result<Vec<Columns>> {
        let (mut rows, mut refusal, mut ready) = (Vec::new(), None, first);
        loop {
            let message = match ready.take() {
                Some(message) => message,
                None => self.message(RESPONSE_TIMEOUT).await?,
            };
            match message.decode(&self.at)? {
                Backend::DataRow(values) => {
                    let text =
                        |v: Option<&[u8]>| v.map(|v| String::from_utf8_lossy(v).into_owned());
                    rows.push(values.map(text).collect());
                }
                Backend::ErrorResponse(fields) => refusal = Some(refused(&fields)),
                Backend::ReadyForQuery(_) => return refusal.map_or(Ok(rows), Err),
                _ => {}
            }
        }
    }

    async fn message(&mut self, within: Duration) -> Result<Message> {
        let message = tokio::time::timeout(within, self.message_forever()).await;
        message.unwrap_or_else(|_| {
            Err(Error::TimedOut { what: format!("the request to {}", self.at), after: within })
        })
    }

    async fn message_forever(&mut self) -> Result<Message> {
        loop {
            if let Some(header) = self.input.first_chunk::<5>() {
                let (tag, length) = (header[0], length_of(header));
                if !(4..=MESSAGE_MAX).contains(&length) {
                    return Err(self.malformed("a message's length"));
                }
                if self.input.len() > length {
                    let body = self.input.split_to(length + 1).freeze().slice(5..);
                    return Ok(Message { tag, body });
                }
                self.input.reserve(length);
            }
            self.input.reserve(READ_BYTES);
            let read = self.stream.read_buf(&mut self.input).await.map_err(|e| self.broken(e))?;
            if read == 0 {
                return Err(self.broken("the server closed the connection"));
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        written.await.map_err(|e| self.broken(e))
    }

    fn broken(&self, why: impl std::fmt::Display) -> Error {
        Error::Connect { at: self.at.clone(), why: why.to_string() }
    }

    fn malformed(&self, what: &str) -> Error {
        Error::format(format!("{what} of {}", self.at), "it is malformed")
    }
}

/// A message from the server.
struct Message {
    tag: u8,
    body: Bytes,
}

impl Message {
    fn decode(&self, at: &str) -> Result<Backend<'_>> {
        Backend::decode(self.tag, &self.body)
            .map_err(|e| Error::format(format!("a message of {at}"), e))
    }
}

fn length_of(header: &[u8; 5]) -> usize {
    u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize
}

fn refused(fields: &Fields<'_>) -> Error {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let code = Some(text(fields.code()));
    Error::Query { doing: "replicate", why: text(fields.message()), code }
}
