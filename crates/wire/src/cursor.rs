//! The readers of message fields that both protocols share.

use crate::pg::DecodeError;

/// A cursor over the unread part of a message. Each protocol adds the readers for its byte order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a, const BIG_ENDIAN: bool> {
    pub(crate) rest: &'a [u8],
    message: &'static str,
}

impl<'a, const BIG_ENDIAN: bool> Cursor<'a, BIG_ENDIAN> {
    pub(crate) fn new(message: &'static str, body: &'a [u8]) -> Self {
        Self { rest: body, message }
    }

    pub(crate) fn error(&self, problem: &'static str) -> DecodeError {
        DecodeError { message: self.message, problem }
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) =
            self.rest.split_at_checked(count).ok_or(self.error("unexpected end of message"))?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) =
            self.rest.split_first_chunk().ok_or(self.error("unexpected end of message"))?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// A NUL-terminated string. Consumes the terminator.
    pub(crate) fn string(&mut self) -> Result<&'a [u8], DecodeError> {
        let end = self.rest.iter().position(|byte| *byte == 0);
        let string = self.bytes(end.ok_or(self.error("a string has no terminator"))?)?;
        self.rest = &self.rest[1..];
        Ok(string)
    }
}
