//! Readers and writers for the fields of a payload.

pub use crate::pg::DecodeError;

pub(crate) type Reader<'a> = crate::cursor::Cursor<'a, false>;

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Consumes all remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// An integer of at most 8 bytes.
    pub(crate) fn unsigned(&mut self, bytes: usize) -> Result<u64, DecodeError> {
        Ok(self.bytes(bytes)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A length-encoded integer. The NULL marker is an error.
    pub(crate) fn number(&mut self) -> Result<u64, DecodeError> {
        self.value_length()?.ok_or(self.error("a number is missing"))
    }

    fn value_length(&mut self) -> Result<Option<u64>, DecodeError> {
        Ok(Some(match self.u8()? {
            0xFB => return Ok(None),
            0xFC => self.u16()?.into(),
            0xFD => self.unsigned(3)?,
            0xFE => self.unsigned(8)?,
            0xFF => return Err(self.error("a number is malformed")),
            number => number.into(),
        }))
    }

    /// A length-encoded string.
    pub(crate) fn counted(&mut self) -> Result<&'a [u8], DecodeError> {
        self.value()?.ok_or(self.error("a string is missing"))
    }

    /// A column of a text row, or `None` for NULL.
    pub(crate) fn value(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        let Some(length) = self.value_length()? else { return Ok(None) };
        let length =
            usize::try_from(length).map_err(|_| self.error("unexpected end of message"))?;
        self.bytes(length).map(Some)
    }

    /// Like `string`, but accepts a missing terminator, which some clients omit at the end.
    pub(crate) fn last_string(&mut self) -> &'a [u8] {
        self.string().unwrap_or_else(|_| self.rest())
    }
}

/// Appends a length-encoded integer in its shortest form.
pub(crate) fn write_number(out: &mut Vec<u8>, number: u64) {
    let bytes = number.to_le_bytes();
    match number {
        0..0xFB => out.push(bytes[0]),
        0xFB..=0xFFFF => {
            out.push(0xFC);
            out.extend_from_slice(&bytes[..2]);
        }
        0x1_0000..=0xFF_FFFF => {
            out.push(0xFD);
            out.extend_from_slice(&bytes[..3]);
        }
        _ => {
            out.push(0xFE);
            out.extend_from_slice(&bytes);
        }
    }
}

/// Appends a length-encoded string.
pub(crate) fn write_counted(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a NUL-terminated string, dropping any NUL bytes in it.
pub(crate) fn write_string(out: &mut Vec<u8>, string: &[u8]) {
    out.extend(string.iter().filter(|byte| **byte != 0));
    out.push(0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn length_encoded_integers_round_trip(number: u64, shift in 0_u32..64) {
            let (mut out, number) = (Vec::new(), number >> shift);
            write_number(&mut out, number);
            let mut reader = Reader::new("test", &out);
            prop_assert_eq!(reader.number(), Ok(number));
            prop_assert!(reader.is_empty());
        }
    }
}
