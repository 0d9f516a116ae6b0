//! Checks that a dirty bitmap reaches back to the parent backup.
//!
//! NBD gives a bitmap no identity and no age. sempre never clears a bitmap, so its dirty ranges
//! only grow. Each backup stores a sample of them, with hashes of their contents. The next backup
//! trusts the bitmap if all of those ranges are still dirty and one of them has the same content,
//! other than zeros. After a reset, that holds only if the guest has rewritten the whole sample, and
//! one range with identical data.

use super::{Digest, connection::Connection, digest, for_each_status};
use serde::{Deserialize, Serialize};
use std::io;

/// The number of ranges in a sample.
const SAMPLES_MAX: u64 = 32;
/// The greatest length of a sampled range.
const SAMPLE_BYTES_MAX: u64 = 1 << 20;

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
}

impl State {
    /// Samples the dirty ranges evenly.
    pub fn sample(connection: &mut Connection, name: &str) -> io::Result<Self> {
        let image_bytes = connection.bytes;
        let (mut total, mut boundaries, mut was_dirty) = (0, SAMPLE_BYTES_MAX, false);
        for_each_status(connection, 0, image_bytes, |_, status| {
            boundaries |= if status.is_dirty == was_dirty { 0 } else { status.offset };
            was_dirty = status.is_dirty;
            total += if status.is_dirty && !status.is_zero { status.bytes } else { 0 };
            Ok(())
        })?;
        let sample_bytes = 1 << boundaries.trailing_zeros();
        let step = total.div_ceil(SAMPLES_MAX).max(sample_bytes);
        let mut state = Self { name: name.into(), image_bytes, sample_bytes, samples: Vec::new() };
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
        let mut is_reset = false;
        for (offset, _) in &self.samples {
            for_each_status(connection, *offset, self.length(*offset), |_, status| {
                is_reset |= !status.is_dirty;
                Ok(())
            })?;
        }
        if is_reset {
            return Ok(Some("it was reset or recreated after the previous backup"));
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
    fn state_of_release_0_2_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::State>("f1aa77d5", "bitmap");
    }
}
