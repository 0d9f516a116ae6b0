//! Readers for the fields of a message body.

/// A malformed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {message} message: {problem}")]
pub struct DecodeError {
    /// The message name.
    pub message: &'static str,
    /// The defect.
    pub problem: &'static str,
}

pub(crate) type Reader<'a> = crate::cursor::Cursor<'a, true>;

impl<'a> Reader<'a> {
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_be_bytes)
    }

    /// A 16-bit count, followed by that many numbers of `width` bytes.
    pub(crate) fn list(&mut self, width: usize) -> Result<&'a [u8], DecodeError> {
        let count = usize::from(self.u16()?);
        self.bytes(count * width)
    }

    /// A length-prefixed value. Length -1 is NULL.
    pub(crate) fn value(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        let length = self.array().map(i32::from_be_bytes)?;
        if length == -1 {
            return Ok(None);
        }
        let length = usize::try_from(length).map_err(|_| self.error("a length is negative"))?;
        self.bytes(length).map(Some)
    }

    /// A 16-bit count, followed by that many values.
    pub(crate) fn values(&mut self) -> Result<Values<'a>, DecodeError> {
        let count = self.u16()?;
        let start = self.rest;
        for _value in 0..count {
            self.value()?;
        }
        Ok(Values { left: count, rest: &start[..start.len() - self.rest.len()] })
    }

    pub(crate) fn end(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(self.error("unexpected data at the end of the message"))
        }
    }
}

/// Values (parameters or columns); `None` is NULL. Their lengths were checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Values<'a> {
    left: u16,
    rest: &'a [u8],
}

impl<'a> Iterator for Values<'a> {
    type Item = Option<&'a [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let (length, rest) = self.rest.split_first_chunk::<4>()?;
        self.rest = rest;
        let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else { return Some(None) };
        let (value, rest) = rest.split_at_checked(length)?;
        self.rest = rest;
        Some(Some(value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (usize::from(self.left), Some(usize::from(self.left)))
    }
}

impl ExactSizeIterator for Values<'_> {}
