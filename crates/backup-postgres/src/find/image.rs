//! Restores the page of a full-page image, for every setting of `wal_compression`. Pure.

use super::wal::{Compression, Fields, Image, PAGE_BYTES};

impl Image<'_> {
    /// The page, or `None` if the image is invalid.
    pub(super) fn page(&self) -> Option<Vec<u8>> {
        let mut page = match self.compression {
            Compression::None => self.bytes.to_vec(),
            Compression::Pglz => pglz(Fields(self.bytes))?,
            Compression::Lz4 => lz4(Fields(self.bytes))?,
            Compression::Zstd => zstd::bulk::decompress(self.bytes, PAGE_BYTES).ok()?,
        };
        (page.len() + self.hole_bytes == PAGE_BYTES && self.hole_at <= page.len()).then(|| {
            page.splice(self.hole_at..self.hole_at, std::iter::repeat_n(0, self.hole_bytes));
            page
        })
    }
}

/// Appends bytes of the earlier output. The two ranges may overlap.
fn repeat(output: &mut Vec<u8>, distance: usize, count: usize) -> Option<()> {
    let from = output.len().checked_sub(distance)?;
    for at in from..from + count {
        output.push(*output.get(at).filter(|_| at < PAGE_BYTES)?);
    }
    Some(())
}

/// Each bit of a control byte announces a literal byte or a back reference.
fn pglz(mut input: Fields<'_>) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(PAGE_BYTES);
    while let Some(control) = input.u8() {
        for bit in 0..8 {
            let Some(first) = input.u8() else { break };
            if control >> bit & 1 == 0 {
                output.push(first);
                continue;
            }
            let distance = usize::from(first & 0xF0) << 4 | usize::from(input.u8()?);
            let more = if first & 0x0F == 0x0F { input.u8()? } else { 0 };
            repeat(&mut output, distance, usize::from(first & 0x0F) + 3 + usize::from(more))?;
        }
    }
    Some(output)
}

/// Each sequence of an LZ4 block has literal bytes and, except for the last, a back reference.
fn lz4(mut input: Fields<'_>) -> Option<Vec<u8>> {
    let length = |input: &mut Fields<'_>, nibble: u8| {
        let (mut total, mut continues) = (usize::from(nibble), nibble == 0x0F);
        while continues {
            let more = input.u8()?;
            (total, continues) = (total + usize::from(more), more == 0xFF);
        }
        Some(total)
    };
    let mut output = Vec::with_capacity(PAGE_BYTES);
    while let Some(token) = input.u8() {
        let literals = length(&mut input, token >> 4)?;
        output.extend_from_slice(input.take(literals)?);
        let Some(distance) = input.u16() else { break };
        repeat(&mut output, usize::from(distance), length(&mut input, token & 0x0F)? + 4)?;
    }
    Some(output)
}
