//! Reads the response to a command as a stream of packets of any length.

use super::{PACKET_MAX, Session, Stream, broken, refused};
use crate::Result;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

/// The size of the read buffer.
const BUFFER_BYTES: usize = 128 << 10;

/// The packets of a response that may never end, such as a binary log dump.
pub struct Packets {
    stream: BufReader<Box<dyn Stream>>,
    /// The unread bytes of the current fragment.
    left: usize,
    /// Another fragment of the same packet follows.
    continues: bool,
}

fn lost(error: std::io::Error) -> crate::Error {
    broken(&error.to_string())
}

impl Session {
    /// Sends a command, and gives the connection up to its response.
    pub async fn into_packets(mut self, command: &[u8]) -> Result<Packets> {
        self.sequence = 0;
        self.write(command).await?;
        let stream = BufReader::with_capacity(BUFFER_BYTES, self.into_stream());
        Ok(Packets { stream, left: 0, continues: false })
    }
}

impl Packets {
    /// Waits until the server has sent something. Only this method may be cancelled.
    pub async fn readable(&mut self) -> Result<()> {
        self.stream.fill_buf().await.map(drop).map_err(lost)
    }

    /// Begins the next packet and reads its status byte. Returns false at the end of the response.
    pub async fn begin(&mut self) -> Result<bool> {
        if self.left > 0 || self.continues {
            return Err(broken("a packet is longer than its content"));
        }
        self.next_fragment().await?;
        let mut status = [0];
        self.read(&mut status).await?;
        if status == [0] {
            return Ok(true);
        }
        let mut packet = vec![status[0]; 1 + self.left];
        self.read(&mut packet[1..]).await?;
        refused(&packet).map(|()| false)
    }

    /// Fills `buffer` from the current packet.
    pub async fn read(&mut self, mut buffer: &mut [u8]) -> Result<()> {
        while !buffer.is_empty() {
            if self.left == 0 {
                return Err(broken("a packet is shorter than its content"));
            }
            let (part, rest) = buffer.split_at_mut(self.left.min(buffer.len()));
            self.stream.read_exact(part).await.map_err(lost)?;
            self.left -= part.len();
            buffer = rest;
            if self.left == 0 && self.continues {
                self.next_fragment().await?;
            }
        }
        Ok(())
    }

    async fn next_fragment(&mut self) -> Result<()> {
        let mut head = [0; 4];
        self.stream.read_exact(&mut head).await.map_err(lost)?;
        self.left = u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize;
        self.continues = self.left == PACKET_MAX;
        Ok(())
    }
}
