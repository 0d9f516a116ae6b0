//! Internal queries, which the router runs between the client's commands.

use crate::{handshake::with_step_timeout, server_connection::Server};
use sempre_wire::my::{
    Answer, Done, Failure, Piece, ResponseKind,
    capability::DEPRECATE_EOF,
    code, command,
    packet::HEAD,
    row::{self, Column},
};
use std::io;

/// Maximum size of a response packet. All user variables arrive in one packet.
const PACKET_MAX: usize = 4 << 20;
/// Maximum total size of the rows.
const ROWS_MAX: usize = 16 << 20;
/// Maximum number of columns, the same as the servers' limit.
const COLUMNS_MAX: u64 = 4096;
/// Commands that are sent before their answers are read. The answers must fit into socket buffers.
const PIPELINE_MAX: usize = 128;

/// A column of a row. None is NULL.
pub(crate) type Value = Option<Vec<u8>>;

/// The response to an internal query.
#[derive(Default)]
pub(crate) struct Reply {
    pub columns: Vec<Column>,
    pub rows: Vec<Vec<Value>>,
    /// The payloads between the first and the last packet of a result.
    pub packets: Vec<Vec<u8>>,
    /// The last packet.
    pub done: Done,
}

impl Reply {
    /// The first row, which must have `N` columns.
    pub fn row<const N: usize>(self) -> io::Result<[Value; N]> {
        let row = self.rows.into_iter().next().and_then(|row| row.try_into().ok());
        row.ok_or_else(|| io::Error::other("the response has an unexpected form"))
    }

    /// All values that are not NULL.
    pub fn values(self) -> impl Iterator<Item = Vec<u8>> {
        self.rows.into_iter().flatten().flatten()
    }
}

/// A failed internal query.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("the server did not respond: {0}")]
    Lost(#[from] io::Error),
    #[error("{}", String::from_utf8_lossy(&.0.message))]
    Failed(Failure),
}

impl From<Failure> for QueryError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The answers to several commands, in order.
pub(crate) struct Replies(std::vec::IntoIter<Result<Reply, Failure>>);

impl Replies {
    /// The next answer.
    pub fn take(&mut self) -> Result<Reply, QueryError> {
        Ok(self.0.next().ok_or_else(|| io::Error::other("a response is missing"))??)
    }

    /// Fails with the first error among the remaining answers.
    pub fn check(mut self) -> Result<(), QueryError> {
        Ok(self.0.try_for_each(|reply| reply.map(drop))?)
    }
}

/// The command that runs a statement.
pub(crate) fn query(text: impl AsRef<[u8]>) -> Vec<u8> {
    [&[command::QUERY], text.as_ref()].concat()
}

/// A string literal that means the same in every SQL mode and character set.
pub(crate) fn string(charset: &str, bytes: &[u8]) -> String {
    format!("_{charset} X'{}'", hex::encode(bytes))
}

/// ASCII text from a result, whose character set may be UTF-16 or UTF-32.
pub(crate) fn ascii(bytes: &[u8]) -> String {
    bytes.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect()
}

/// A number from a result.
pub(crate) fn number(value: Option<&[u8]>) -> u64 {
    value.and_then(|bytes| ascii(bytes).parse().ok()).unwrap_or(0)
}

impl Server {
    /// The command for `SELECT {rest}` that is independent of the session's limits on queries.
    pub fn select(&self, rest: impl AsRef<[u8]>) -> Vec<u8> {
        let select = match self.is_mariadb {
            true => "SET STATEMENT sql_big_selects=1,lock_wait_timeout=0 FOR SELECT ",
            false => "SELECT /*+ SET_VAR(sql_big_selects=1) */ ",
        };
        query([select.as_bytes(), rest.as_ref(), b" LIMIT 1000000"].concat())
    }

    /// The `HOST` and `COMMAND` of a connection, if the user can see it.
    pub async fn process(&mut self, id: u32) -> Result<Option<[Vec<u8>; 2]>, QueryError> {
        let find = format!(
            "ID, USER, HOST, DB, COMMAND FROM information_schema.PROCESSLIST WHERE ID={id}"
        );
        let reply = match self.command(self.select(find)).await {
            // MySQL cannot fill that table while a statement has a character such as an emoji.
            Err(QueryError::Failed(_)) => self.ask("SHOW PROCESSLIST").await?,
            reply => reply?,
        };
        let id = id.to_string().into_bytes();
        Ok(reply.rows.iter().find_map(|row| match &row[..] {
            [Some(own), _, Some(host), _, Some(command), ..] if *own == id => {
                Some([host.clone(), command.clone()])
            }
            _ => None,
        }))
    }

    /// Runs one statement.
    pub async fn ask(&mut self, text: impl AsRef<[u8]>) -> Result<Reply, QueryError> {
        self.command(query(text)).await
    }

    /// Runs one command that is answered like a statement.
    pub async fn command(&mut self, command: Vec<u8>) -> Result<Reply, QueryError> {
        self.commands(&[command]).await?.take()
    }

    /// Runs several such commands without waiting for each answer.
    pub async fn commands(&mut self, commands: &[Vec<u8>]) -> io::Result<Replies> {
        let mut replies = Vec::new();
        for chunk in commands.chunks(PIPELINE_MAX) {
            for command in chunk {
                self.channel.sequence = 0;
                self.channel.put_packet(command);
            }
            self.channel.flush().await?;
            for _ in chunk {
                replies.push(self.reply().await?);
                if matches!(replies.last(), Some(Err(failure)) if failure.code == code::ABORTED) {
                    return Ok(Replies(replies.into_iter()));
                }
            }
        }
        Ok(Replies(replies.into_iter()))
    }

    async fn reply(&mut self) -> io::Result<Result<Reply, Failure>> {
        let mut read_packet =
            async || with_step_timeout(self.channel.read_packet(PACKET_MAX)).await;
        let (mut reply, mut payload, mut size) = (Reply::default(), read_packet().await?, 0);
        if !matches!(payload.first(), Some(0 | 0xFF)) {
            for _ in 0..row::columns(&payload).map_err(io::Error::other)?.min(COLUMNS_MAX) {
                let column = read_packet().await?;
                reply.columns.push(row::column(&column).map_err(io::Error::other)?);
                reply.packets.push(column);
            }
            if self.capabilities & DEPRECATE_EOF == 0 {
                reply.packets.push(read_packet().await?);
            }
            payload = read_packet().await?;
            while !matches!(payload.first(), Some(0xFE | 0xFF)) {
                size += payload.len();
                if size > ROWS_MAX {
                    return Err(io::Error::other("the response is too long"));
                }
                reply.rows.push(row::row(&payload).map_err(io::Error::other)?);
                reply.packets.push(std::mem::replace(&mut payload, read_packet().await?));
            }
        }
        if let Ok(failure) = Failure::decode(&payload) {
            return Ok(Err(failure));
        }
        reply.done = Done::decode(&payload, self.capabilities).map_err(io::Error::other)?;
        self.status = reply.done.status;
        Ok(Ok(reply))
    }

    /// Prepares a statement with the binary protocol and returns its id.
    pub async fn prepare(&mut self, text: &[u8]) -> Result<u32, QueryError> {
        let channel = &mut self.channel;
        channel.sequence = 0;
        channel.write_packet(&[&[command::PREPARE], text].concat()).await?;
        let mut answer = Answer::new(ResponseKind::Prepared, self.capabilities, 1);
        let mut result = Ok(0);
        while !answer.is_over() {
            let Some(piece) = answer.next(channel.input()).map_err(io::Error::other)? else {
                channel.fill().await?;
                continue;
            };
            let bytes = &channel.input()[..piece.size()];
            match piece {
                Piece::Failed(_) => {
                    result = Err(Failure::decode(&bytes[HEAD..]).map_err(io::Error::other)?);
                }
                Piece::Prepared(_) => {
                    result = Ok(u32::from_le_bytes([1, 2, 3, 4].map(|at| bytes[HEAD + at])));
                }
                _ => {}
            }
            channel.take(piece.size());
        }
        Ok(result?)
    }
}
