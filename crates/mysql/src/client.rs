//! A minimal MySQL protocol client for statements without parameters. Results are small and in text
//! format. The agent connects through the server's private socket, without encryption.

mod packets;
mod processes;
mod stream;

pub use packets::Packets;
pub use stream::RowStream;

use crate::{Error, Flavour, Repairs, Result, server::access::session_settings};
use nix::unistd::Pid;
use std::{
    pin::Pin,
    task::{Context, Waker},
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// A packet of this length continues in the next packet. This client does not support that.
const PACKET_MAX: usize = 0x00ff_ffff;
/// The largest result in bytes, sized for a range of binary log events from a bulk load.
const ANSWER_MAX: usize = 64 << 20;
const COM_QUIT: u8 = 1;

/// A result set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// The column names.
    pub columns: Vec<String>,
    /// The values; `None` is NULL.
    pub rows: Vec<Vec<Option<String>>>,
}

impl Rows {
    /// The value of a column in the first row. Empty if it is missing or NULL.
    pub fn get(&self, column: &str) -> &str {
        let index = self.columns.iter().position(|name| name.eq_ignore_ascii_case(column));
        let value = index.and_then(|index| self.rows.first()?.get(index)?.as_deref());
        value.unwrap_or_default()
    }

    /// The first value.
    pub fn value(&self) -> &str {
        self.rows.first().and_then(|row| row.first()?.as_deref()).unwrap_or_default()
    }

    /// The value of a variable in the result of `SHOW STATUS`; empty if there is none.
    pub(crate) fn variable(&self, name: &str) -> &str {
        let is_it = |row: &&Vec<Option<String>>| {
            row.first().and_then(Option::as_deref).is_some_and(|n| n.eq_ignore_ascii_case(name))
        };
        self.rows.iter().find(is_it).and_then(|row| row.get(1)?.as_deref()).unwrap_or_default()
    }

    /// Like [`Self::variable`], for a number; 0 if there is none.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.variable(name).parse().unwrap_or(0)
    }

    /// The rows that have `N` columns. NULL is empty.
    pub(crate) fn texts<const N: usize>(self) -> impl Iterator<Item = [String; N]> {
        let rows =
            self.rows.into_iter().filter_map(|row| <[Option<String>; N]>::try_from(row).ok());
        rows.map(|row| row.map(Option::unwrap_or_default))
    }
}

/// The transport of a session.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for T {}

/// A connection to a server.
pub struct Session {
    stream: BufReader<Box<dyn Stream>>,
    /// The sequence number of the next packet to write.
    pub(crate) sequence: u8,
    pub(crate) flavour: Flavour,
    /// The server process, if connected through its Unix-domain socket.
    pub(crate) process: Option<Pid>,
    pub(crate) repairs: Repairs,
    pub(crate) is_encrypted: bool,
    /// A result was not read completely, so further input does not belong to the next statement.
    is_broken: bool,
    /// The login has succeeded, and the connection has not been closed.
    pub(crate) is_open: bool,
}

impl Drop for Session {
    /// Tells an idle server that the session ends. It would log the connection as aborted.
    fn drop(&mut self) {
        if self.is_open && !self.is_broken {
            // The socket of an idle session has room, so the write does not wait.
            let mut context = Context::from_waker(Waker::noop());
            let _ = Pin::new(&mut self.stream).poll_write(&mut context, &[1, 0, 0, 0, COM_QUIT]);
        }
    }
}

impl Session {
    /// A session before the handshake.
    pub(crate) fn begin(stream: Box<dyn Stream>) -> Self {
        let stream = BufReader::new(stream);
        let repairs = Repairs::default();
        Self {
            stream,
            sequence: 0,
            flavour: Flavour::Mariadb,
            process: None,
            repairs,
            is_encrypted: false,
            is_broken: false,
            is_open: false,
        }
    }

    /// Returns the transport. The server sends nothing unprompted, so the buffer is empty.
    pub(crate) fn into_stream(mut self) -> Box<dyn Stream> {
        self.is_open = false;
        std::mem::replace(self.stream.get_mut(), Box::new(tokio::io::empty()))
    }

    /// Whether the server is MariaDB or MySQL.
    pub fn flavour(&self) -> Flavour {
        self.flavour
    }

    /// See [`Flavour::translate`].
    pub(crate) fn translate(&self, text: &'static str) -> String {
        self.flavour.translate(text)
    }

    /// The list to which repairs made through this session are added.
    pub fn repairs(&self) -> &Repairs {
        &self.repairs
    }

    /// Sets the session variables that the agent's statements rely on.
    pub async fn set_up(&mut self) -> Result<()> {
        self.run([session_settings(self.flavour)]).await
    }

    /// Closes the connection in a way that the server does not log as aborted.
    pub async fn close(mut self) {
        (self.sequence, self.is_open) = (0, false);
        // The connection is closed either way.
        let _ = self.write(&[COM_QUIT]).await;
    }

    /// Runs a statement and returns its rows.
    pub async fn query(&mut self, statement: &str) -> Result<Rows> {
        match self.query_bytes(statement.as_bytes()).await {
            Err(error) if processes::is_unlistable(statement, &error) => {
                self.query_shown_processes(statement).await
            }
            answer => answer,
        }
    }

    /// Like [`Session::query`], for a statement in a character set other than UTF-8.
    pub async fn query_bytes(&mut self, statement: &[u8]) -> Result<Rows> {
        // The flag stays set if the caller drops this future.
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(broken("an earlier result was not read completely"));
        }
        let answer = self.ask(statement).await;
        self.is_broken = matches!(answer, Err(Error::Connection(_)));
        answer
    }

    async fn ask(&mut self, statement: &[u8]) -> Result<Rows> {
        self.sequence = 0;
        let mut packet = vec![3];
        packet.extend(statement);
        self.write(&packet).await?;
        match self.read_checked().await?.first() {
            Some(0) => return Ok(Rows::default()),
            Some(0xfb) => return Err(broken("the server requested a local file")),
            // The number of columns.
            _ => {}
        }
        let (mut found, mut left) = (Rows::default(), ANSWER_MAX);
        while let Some(packet) = self.read_until_eof(&mut left).await? {
            // Catalog, schema, table, original table, name.
            let mut reader = Reader(&packet);
            let name = (0..5).map(|_| reader.text()).last().flatten().flatten();
            found.columns.push(name.ok_or_else(|| broken("malformed column definition"))?);
        }
        if found.columns.is_empty() {
            return Err(broken("the result has no columns"));
        }
        while let Some(packet) = self.read_until_eof(&mut left).await? {
            let mut reader = Reader(&packet);
            let row = found.columns.iter().map(|_| reader.text()).collect::<Option<Vec<_>>>();
            found.rows.push(row.ok_or_else(|| broken("malformed row"))?);
        }
        Ok(found)
    }

    /// The next packet of a result that may have `left` more bytes. `None` at an EOF packet.
    async fn read_until_eof(&mut self, left: &mut usize) -> Result<Option<Vec<u8>>> {
        let packet = self.read_checked().await?;
        let rest = left.checked_sub(packet.len());
        *left = rest.ok_or_else(|| broken("the result is too long"))?;
        Ok(Some(packet).filter(|packet| !is_end(packet)))
    }

    /// Runs statements in order.
    pub async fn run<S: AsRef<str>>(
        &mut self,
        statements: impl IntoIterator<Item = S>,
    ) -> Result<()> {
        for statement in statements {
            self.query(statement.as_ref()).await?;
        }
        Ok(())
    }

    /// Reads a packet, and converts an ERR packet into an error.
    pub(crate) async fn read_checked(&mut self) -> Result<Vec<u8>> {
        let packet = self.read().await?;
        refused(&packet)?;
        Ok(packet)
    }

    async fn read(&mut self) -> Result<Vec<u8>> {
        let lost = |e: std::io::Error| broken(&e.to_string());
        let mut head = [0; 4];
        self.stream.read_exact(&mut head).await.map_err(lost)?;
        let length = u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize;
        if length == PACKET_MAX {
            return Err(broken("the result is too long"));
        }
        self.sequence = head[3].wrapping_add(1);
        let mut packet = vec![0; length];
        self.stream.read_exact(&mut packet).await.map_err(lost)?;
        Ok(packet)
    }

    pub(crate) async fn write(&mut self, packet: &[u8]) -> Result<()> {
        if packet.len() >= PACKET_MAX {
            return Err(broken("the statement is too long"));
        }
        let mut bytes = (packet.len() as u32).to_le_bytes().to_vec();
        bytes[3] = self.sequence;
        bytes.extend(packet);
        self.stream.write_all(&bytes).await.map_err(|e| broken(&e.to_string()))
    }
}

pub(crate) fn broken(why: &str) -> Error {
    Error::Connection(why.to_owned())
}

/// Converts an ERR packet into an error.
fn refused(packet: &[u8]) -> Result<()> {
    match packet {
        [0xff, low, high, rest @ ..] => {
            let code = u16::from_le_bytes([*low, *high]);
            let text = String::from_utf8_lossy(rest).into_owned();
            // The SQLSTATE precedes the message.
            let message = match text.strip_prefix('#') {
                Some(rest) => rest.get(5..).unwrap_or_default().to_owned(),
                None => text,
            };
            Err(Error::Server { code, message })
        }
        [0xff, ..] => Err(broken("error packet without an error code")),
        [] => Err(broken("empty packet")),
        _ => Ok(()),
    }
}

fn is_end(packet: &[u8]) -> bool {
    packet.first() == Some(&0xfe) && packet.len() < 9
}

/// Reads length-encoded strings.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    /// Returns `None` at the end of the packet, and `Some(None)` for NULL.
    fn text(&mut self) -> Option<Option<String>> {
        let (first, rest) = self.0.split_first()?;
        let width = match first {
            0xfb => {
                self.0 = rest;
                return Some(None);
            }
            0xfc => 2,
            0xfd => 3,
            0xfe => 8,
            // This byte starts an ERR packet, never a string.
            0xff => return None,
            _ => 0,
        };
        let mut number = [0; 8];
        number[..width].copy_from_slice(rest.get(..width)?);
        let length =
            if width == 0 { usize::from(*first) } else { u64::from_le_bytes(number) as usize };
        let rest = &rest[width..];
        let text = String::from_utf8_lossy(rest.get(..length)?).into_owned();
        self.0 = &rest[length..];
        Some(Some(text))
    }
}

#[cfg(test)]
mod tests;
