//! Cuts a file into chunks at positions that its content defines, so that moved data are found.

use super::sink::{Pending, Queue};
use crate::Result;
use fastcdc::v2020::{FastCDC, Normalization};
use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};
use sempre_backup::{Progress, Throttle};
use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
};

const CHUNK_MIN: usize = 512 << 10;
const CHUNK_AVERAGE: usize = 1 << 20;
pub(crate) const CHUNK_MAX: usize = 4 << 20;
/// The size of one read.
const READ_BYTES: usize = 1 << 20;

/// The content of a file.
#[derive(Default)]
pub(super) struct Content {
    pub(super) chunks: Vec<Pending>,
    pub(super) bytes: u64,
}

/// Reads one file after the other.
pub(super) struct Reader<'a> {
    queue: Queue,
    seed: u64,
    buffer: Vec<u8>,
    /// The largest chunk of zeros, which stands for the holes that are not read.
    zeros: Option<Pending>,
    throttle: Throttle,
    progress: &'a Progress,
}

impl<'a> Reader<'a> {
    pub(super) fn new(queue: Queue, seed: u64, rate: Option<u64>, progress: &'a Progress) -> Self {
        let (buffer, throttle) = (vec![0; 2 * CHUNK_MAX], Throttle::new(rate.filter(|it| *it > 0)));
        Self { queue, seed, buffer, zeros: None, throttle, progress }
    }

    /// Reads up to `length` bytes. The inner error is the file's, and the outer one the backup's.
    pub(super) fn read(&mut self, file: &File, mut length: u64) -> Result<io::Result<Content>> {
        // `buffer[start..end]` has the bytes that follow `content`.
        let (mut content, mut start, mut end) = (Content::default(), 0, 0);
        while content.bytes < length {
            self.progress.check()?;
            if length - content.bytes >= CHUNK_MAX as u64 && is_hole(file, content.bytes) {
                let zeros = match self.zeros.take() {
                    Some(zeros) => zeros,
                    None => self.queue.push(vec![0; CHUNK_MAX])?,
                };
                content.chunks.push(self.zeros.insert(zeros).clone());
                content.bytes += CHUNK_MAX as u64;
                self.progress.advance(CHUNK_MAX as u64);
                (start, end) = (0, 0);
                continue;
            }
            if start > CHUNK_MAX {
                self.buffer.copy_within(start..end, 0);
                (start, end) = (0, end - start);
            }
            let wanted = start + (length - content.bytes).min(CHUNK_MAX as u64) as usize;
            while end < wanted {
                let offset = content.bytes + (end - start) as u64;
                match file.read_at(&mut self.buffer[end..wanted.min(end + READ_BYTES)], offset) {
                    Ok(0) => {
                        length = offset;
                        break;
                    }
                    Ok(count) => {
                        end += count;
                        self.throttle.wait(count as u64, || false);
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Ok(Err(error)),
                }
            }
            let chunk = first_chunk(&self.buffer[start..end], self.seed);
            if !chunk.is_empty() {
                content.chunks.push(self.queue.push(chunk.to_vec())?);
            }
            content.bytes += chunk.len() as u64;
            self.progress.advance(chunk.len() as u64);
            start += chunk.len();
        }
        Ok(Ok(content))
    }
}

fn first_chunk(bytes: &[u8], seed: u64) -> &[u8] {
    if bytes.len() <= CHUNK_MIN {
        return bytes;
    }
    let level = Normalization::Level1;
    let mut chunks =
        FastCDC::with_level_and_seed(bytes, CHUNK_MIN, CHUNK_AVERAGE, CHUNK_MAX, level, seed);
    chunks.next().map_or(bytes, |chunk| &bytes[..chunk.length])
}

/// Whether the largest chunk at `offset` lies in a hole.
fn is_hole(file: &File, offset: u64) -> bool {
    let end = offset + CHUNK_MAX as u64;
    match seek(file, SeekFrom::Data(offset)) {
        Ok(data) => data >= end,
        // The file ends with this hole, or it was truncated.
        Err(Errno::NXIO) => file.metadata().is_ok_and(|now| now.len() >= end),
        Err(_) => false,
    }
}
