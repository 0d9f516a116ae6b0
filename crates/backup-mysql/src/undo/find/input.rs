//! Reads the numbers and names of binary log events from a stream. The module is pure.

use std::io::{self, BufRead};

pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// A stream of event data.
pub(super) trait Input: BufRead {
    /// A little-endian number of at most 8 bytes.
    fn number(&mut self, bytes: usize) -> io::Result<u64> {
        let mut number = [0; 8];
        self.read_exact(&mut number[..bytes])?;
        Ok(u64::from_le_bytes(number))
    }

    /// A length-encoded number.
    fn packed(&mut self) -> io::Result<u64> {
        match self.number(1)? {
            0xfc => self.number(2),
            0xfd => self.number(3),
            0xfe => self.number(8),
            small => Ok(small),
        }
    }

    /// Exactly `length` bytes, if that is within the limit.
    fn bytes_up_to(&mut self, length: u64, limit: u64) -> io::Result<Vec<u8>> {
        if length > limit {
            return Err(invalid("a field is too long"));
        }
        let mut bytes = vec![0; length as usize];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// A name in UTF-8 between its length and a null byte.
    fn name(&mut self) -> io::Result<String> {
        let length = self.number(1)?;
        let name = self.bytes_up_to(length, u8::MAX.into())?;
        self.pass(1)?;
        Ok(String::from_utf8_lossy(&name).into())
    }

    /// Skips bytes.
    fn pass(&mut self, mut length: u64) -> io::Result<()> {
        while length > 0 {
            let available = length.min(self.fill_buf()?.len() as u64);
            if available == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.consume(available as usize);
            length -= available;
        }
        Ok(())
    }
}

impl<R: BufRead> Input for R {}
