//! Checks that a dirty bitmap reaches back to the parent backup.
//!
//! NBD gives a bitmap no identity and no age. sempre never clears a bitmap, so its dirty ranges
//! only grow. Each backup stores all of them, and the hashes of a sample. The next backup trusts the
//! bitmap if all ranges are still dirty, and a sampled one has the same content, other than zeros.
//! After a rollback of the image, the first condition holds only if every undone range is read anyway.
//! After a reset, both hold only if the guest has rewritten every range, and one with identical data.

use super::{Digest, connection::Connection, digest, for_each_status};
use serde::{Deserialize, Serialize};
use std::io;

/// The number of ranges in a sample.
const SAMPLES_MAX: u64 = 32;
/// The greatest length of a sampled range.
const SAMPLE_BYTES_MAX: u64 = 1 << 20;

/// The number of dirty ranges that a manifest stores.
const RANGES_MAX: usize = 65_536;

/// What a backup stores about the bitmap.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    name: String,
    image_bytes: u64,
    /// The length of the sampled ranges. It is a multiple of the bitmap's granularity, so that a
    /// write that makes a range dirty falls inside it.
    sample_bytes: u64,
    /// The offset and hash of each range.
    samples: Vec<(u64, Digest)>,
    /// For each dirty range, its distance from the previous one and its length, in units of
    /// `sample_bytes`. It is absent if there are too many, and before release 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dirty: Option<Vec<(u64, u64)>>,
}

impl State {
    /// Samples the dirty ranges evenly.
    pub fn sample(connection: &mut Connection, name: &str) -> io::Result<Self> {
        let image_bytes = connection.bytes;
        let (mut total, mut boundaries, mut was_dirty) = (0, SAMPLE_BYTES_MAX, false);
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for_each_status(connection, 0, image_bytes, |_, status| {
            if status.is_dirty && ranges.len() <= RANGES_MAX {
                let start = ranges.pop_if(|_| was_dirty).map_or(status.offset, |(start, _)| start);
                ranges.push((start, status.offset + status.bytes));
            }
            boundaries |= if status.is_dirty == was_dirty { 0 } else { status.offset };
            was_dirty = status.is_dirty;
            total += if status.is_dirty && !status.is_zero { status.bytes } else { 0 };
            Ok(())
        })?;
        let sample_bytes: u64 = 1 << boundaries.trailing_zeros();
        let step = total.div_ceil(SAMPLES_MAX).max(sample_bytes);
        let relative = ranges.iter().scan(0, |previous, (start, end)| {
            let gap = start - std::mem::replace(previous, *end);
            Some((gap / sample_bytes, (end - start).div_ceil(sample_bytes)))
        });
        let dirty = (ranges.len() <= RANGES_MAX).then(|| relative.collect());
        let mut state =
            Self { name: name.into(), image_bytes, sample_bytes, samples: Vec::new(), dirty };
        let mut skip = 0;
        for_each_status(connection, 0, image_bytes, |connection, status| {
            if status.is_dirty && !status.is_zero {
                while skip < status.bytes && (state.samples.len() as u64) < SAMPLES_MAX {
                    let offset = (status.offset + skip) / sample_bytes * sample_bytes;
                    let content = state.read(connection, offset)?;
                    if content.iter().any(|byte| *byte != 0) {
                        state.samples.push((offset, digest(&content)));
                    }
                    skip += step;
                }
                skip = skip.saturating_sub(status.bytes);
            }
            Ok(())
        })?;
        Ok(state)
    }

    /// The reason why the bitmap may lack writes that followed this state, if there is one.
    pub fn doubt(
        &self,
        connection: &mut Connection,
        name: &str,
    ) -> io::Result<Option<&'static str>> {
        if self.name != name {
            return Ok(Some("the previous backup used another bitmap"));
        }
        if self.image_bytes != connection.bytes {
            return Ok(Some("the size of the image has changed"));
        }
        if self.samples.is_empty() {
            return Ok(Some("it was empty at the previous backup, so a reset cannot be ruled out"));
        }
        let Some(dirty) = &self.dirty else {
            return Ok(Some(
                "the previous backup did not store its ranges; if that recurs, they are too many, so clear it",
            ));
        };
        let ranges = dirty.iter().scan(0, |end, (gap, length)| {
            let start = *end + gap * self.sample_bytes;
            *end = start + length * self.sample_bytes;
            Some(start..*end)
        });
        let (mut ranges, mut has_lost) = (ranges.peekable(), false);
        for_each_status(connection, 0, self.image_bytes, |_, status| {
            while ranges.next_if(|range| range.end <= status.offset).is_some() {}
            let was_dirty = ranges.peek().is_some_and(|r| r.start < status.offset + status.bytes);
            has_lost |= was_dirty && !status.is_dirty;
            Ok(())
        })?;
        if has_lost {
            return Ok(Some(
                "it was reset or recreated after the previous backup, or the image was rolled back",
            ));
        }
        for (offset, stored) in &self.samples {
            if digest(&self.read(connection, *offset)?) == *stored {
                return Ok(None);
            }
        }
        Ok(Some("all of its sampled ranges were rewritten, so a reset cannot be ruled out"))
    }

    fn length(&self, offset: u64) -> u64 {
        self.sample_bytes.min(SAMPLE_BYTES_MAX).min(self.image_bytes.saturating_sub(offset))
    }

    fn read(&self, connection: &mut Connection, offset: u64) -> io::Result<Vec<u8>> {
        let mut content = vec![0; self.length(offset) as usize];
        connection.read(offset, &mut content).map(|()| content)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn state_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::State>("f1aa77d5", "bitmap");
    }
}
