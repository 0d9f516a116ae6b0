//! Reads a result as a stream, so that neither a table nor one of its values must fit into memory.

use super::{PACKET_MAX, Session, broken, is_end, refused};
use crate::Result;
use tokio::io::AsyncReadExt;

/// A result whose rows are not read yet. The session is usable again after the last row.
pub struct RowStream<'a> {
    session: &'a mut Session,
    /// The first byte of the row, if it was read but not used.
    first: Option<u8>,
    /// The unread bytes of the current packet.
    left: usize,
    /// Whether the row continues in another packet.
    continues: bool,
}

impl Session {
    /// Runs a statement that returns rows. The values are not converted.
    pub async fn stream(&mut self, statement: &str) -> Result<RowStream<'_>> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(broken("an earlier result was not read completely"));
        }
        self.sequence = 0;
        self.write(&[&[3], statement.as_bytes()].concat()).await?;
        let columns = self.read().await?;
        refused(&columns).inspect_err(|_| self.is_broken = false)?;
        if matches!(columns[0], 0 | 0xfb) {
            return Err(broken("the result has no columns"));
        }
        while !is_end(&self.read_checked().await?) {}
        Ok(RowStream { session: self, first: None, left: 0, continues: false })
    }
}

impl RowStream<'_> {
    /// Skips the rest of the current row, and returns whether another row follows.
    pub async fn next_row(&mut self) -> Result<bool> {
        while self.left > 0 || self.continues {
            match self.left {
                0 => self.begin_packet().await?,
                left => self.read(&mut vec![0; left.min(4096)]).await?,
            }
        }
        self.begin_packet().await?;
        let (length, mut first) = (self.left, [0]);
        self.read(&mut first).await?;
        if first == [0xff] || first == [0xfe] && length < 9 {
            let mut packet = vec![first[0]; length];
            self.read(&mut packet[1..]).await?;
            self.session.is_broken = false;
            return refused(&packet).map(|()| false);
        }
        self.first = Some(first[0]);
        Ok(true)
    }

    /// The length of the next value, or `None` for NULL. The previous value must have been read.
    pub async fn next_value(&mut self) -> Result<Option<u64>> {
        let mut number = [0; 8];
        match self.first.take() {
            Some(first) => number[0] = first,
            None => self.read(&mut number[..1]).await?,
        }
        let width = match number[0] {
            0xfb => return Ok(None),
            0xfc => 2,
            0xfd => 3,
            0xfe => 8,
            _ => 0,
        };
        self.read(&mut number[..width]).await?;
        Ok(Some(u64::from_le_bytes(number)))
    }

    /// Fills the buffer with the next bytes of the current value.
    pub async fn read(&mut self, mut buffer: &mut [u8]) -> Result<()> {
        while !buffer.is_empty() {
            match (self.left, self.continues) {
                (0, true) => self.begin_packet().await?,
                (0, false) => return Err(broken("malformed row")),
                _ => {}
            }
            let part;
            (part, buffer) = buffer.split_at_mut(self.left.min(buffer.len()));
            self.session.stream.read_exact(part).await.map_err(|e| broken(&e.to_string()))?;
            self.left -= part.len();
        }
        Ok(())
    }

    async fn begin_packet(&mut self) -> Result<()> {
        let head = self.session.stream.read_u32_le().await.map_err(|e| broken(&e.to_string()))?;
        self.left = head as usize & PACKET_MAX;
        self.continues = self.left == PACKET_MAX;
        Ok(())
    }
}
