//! A copy-on-write overlay: writes go to a temporary sparse file, and never to the backup.

use crate::{Error, Result};
use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{PoisonError, RwLock},
};

/// The unit of copying. It is the block size of backups, so a copy fetches one block.
const CHUNK_BYTES: u64 = 64 << 10;
/// The number of locks. Chunks that share a lock are 4 MiB apart.
const STRIPES: u64 = 64;

/// Fills a buffer from an offset of the backup.
pub(super) type Base = Box<dyn Fn(u64, &mut [u8]) -> Result<()> + Send + Sync>;

pub(super) struct Overlay {
    pub bytes: u64,
    base: Base,
    /// It has no name, so it disappears with the process.
    file: File,
    dir: PathBuf,
    /// One bit for each chunk, set if the file has the chunk: 2 MiB per TiB.
    stripes: Vec<RwLock<Vec<u64>>>,
}

/// The stripe, the word and the mask of a chunk's bit.
fn bit(offset: u64) -> (usize, usize, u64) {
    let (index, stripe) = (offset / CHUNK_BYTES / STRIPES, offset / CHUNK_BYTES % STRIPES);
    (stripe as usize, (index / 64) as usize, 1 << (index % 64))
}

/// Splits a range at the boundaries of chunks, into offsets and ranges of its buffer.
fn parts(offset: u64, bytes: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (start, at) = (done, offset + done as u64);
        done = bytes.min(done + (CHUNK_BYTES - at % CHUNK_BYTES) as usize);
        (start < done).then_some((at, start..done))
    })
}

impl Overlay {
    /// Creates an empty overlay in `dir`.
    pub fn new(base: Base, bytes: u64, dir: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(dir).map_err(Error::io("create the overlay in", dir))?;
        let stripes = (0..STRIPES).map(|_| RwLock::new(vec![0; bit(bytes).1 + 1])).collect();
        Ok(Self { bytes, base, file, dir: dir.to_owned(), stripes })
    }

    /// Reads a range inside the image.
    pub fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        for (at, range) in parts(offset, buffer.len()) {
            let (stripe, word, mask) = bit(at);
            let bits = self.stripes[stripe].read().unwrap_or_else(PoisonError::into_inner);
            if bits[word] & mask == 0 {
                (self.base)(at, &mut buffer[range])?;
            } else {
                let read = self.file.read_exact_at(&mut buffer[range], at);
                read.map_err(Error::io("read the overlay in", &self.dir))?;
            }
        }
        Ok(())
    }

    /// Writes a range inside the image.
    pub fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        for (at, range) in parts(offset, data.len()) {
            let (stripe, word, mask) = bit(at);
            let mut bits = self.stripes[stripe].write().unwrap_or_else(PoisonError::into_inner);
            let start = at - at % CHUNK_BYTES;
            let length = CHUNK_BYTES.min(self.bytes - start) as usize;
            let written = if bits[word] & mask != 0 || range.len() == length {
                self.file.write_all_at(&data[range], at)
            } else {
                let mut chunk = vec![0; length];
                (self.base)(start, &mut chunk)?;
                chunk[(at - start) as usize..][..range.len()].copy_from_slice(&data[range]);
                self.file.write_all_at(&chunk, start)
            };
            written.map_err(Error::io("write the overlay in", &self.dir))?;
            bits[word] |= mask;
        }
        Ok(())
    }

    /// The size of the chunks that have been written.
    pub fn written_bytes(&self) -> u64 {
        let count = |stripe: &RwLock<Vec<u64>>| -> u64 {
            let bits = stripe.read().unwrap_or_else(PoisonError::into_inner);
            bits.iter().map(|word| u64::from(word.count_ones())).sum()
        };
        self.bytes.min(self.stripes.iter().map(count).sum::<u64>() * CHUNK_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    #[test]
    fn random_writes_read_back_over_the_base() {
        let bytes = (STRIPES + 3) * CHUNK_BYTES + 777;
        let mut expected: Vec<u8> = (0..bytes).map(|offset| (offset % 251) as u8).collect();
        let content = expected.clone();
        let base: Base = Box::new(move |offset, buffer| {
            buffer.copy_from_slice(&content[offset as usize..][..buffer.len()]);
            Ok(())
        });
        let overlay = Overlay::new(base, bytes, &std::env::temp_dir()).unwrap();
        let mut random = StdRng::seed_from_u64(1);
        for value in 0..40 {
            let offset = if value == 0 { bytes - 5 } else { random.random_range(0..bytes) };
            let length = random.random_range(1..3 * CHUNK_BYTES).min(bytes - offset) as usize;
            overlay.write(offset, &vec![value; length]).unwrap();
            expected[offset as usize..][..length].fill(value);
        }
        let mut found = vec![0; expected.len() - 1];
        overlay.read(1, &mut found).unwrap();
        assert!(found == expected[1..]);
    }

    #[test]
    fn damaged_chunk_fails_until_it_is_overwritten_completely() {
        let base: Base = Box::new(|_, _| Err(Error::Refused("damaged".into())));
        let overlay = Overlay::new(base, 2 * CHUNK_BYTES, &std::env::temp_dir()).unwrap();
        assert!(overlay.write(1, &[7]).is_err() && overlay.read(1, &mut [0]).is_err());
        overlay.write(0, &vec![7; CHUNK_BYTES as usize]).unwrap();
        let mut found = [0];
        overlay.read(1, &mut found).unwrap();
        assert_eq!((found, overlay.written_bytes()), ([7], CHUNK_BYTES));
    }
}
