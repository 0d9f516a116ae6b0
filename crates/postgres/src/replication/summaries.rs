//! Reads WAL summaries (PostgreSQL 17 and later, `summarize_wal`). A summary lists the blocks that
//! a range of WAL modified, and the shortest length of each relation in that range.
//!
//! The files in `pg_wal/summaries` are read directly, because the SQL functions return one row per
//! block. The format is not a stable interface, so any deviation is an error, and the caller then
//! works without summaries.

use crate::{Error, Instance, Result, Session};
use sempre_fs_util::if_found;
use sempre_model::ids::{Lsn, Timeline};
use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

/// The magic number of a summary file.
const MAGIC: u32 = 0x652b_137b;
/// The number of blocks that one chunk covers.
const CHUNK_BLOCKS: u32 = 1 << 16;
/// A chunk with this many words is a bitmap; a smaller one is a list of block offsets.
const CHUNK_WORDS: usize = CHUNK_BLOCKS as usize / 16;
/// The maximum number of chunks per fork.
const CHUNKS_MAX: u32 = 1 << 16;
/// The limit block of a fork that was not truncated.
const NO_LIMIT: u32 = u32::MAX;
/// The most summaries that are listed. The server keeps one per checkpoint for ten days.
const FILES_MAX: usize = 1_000_000;

/// A summarized range of WAL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalSummary {
    /// Its timeline.
    pub timeline: Timeline,
    /// Its start.
    pub start: Lsn,
    /// Its end.
    pub end: Lsn,
    /// The file.
    pub path: PathBuf,
}

/// A fork of a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The tablespace's object ID.
    pub tablespace: u32,
    /// The database's object ID; 0 for shared relations.
    pub database: u32,
    /// The relation's file number; 0 for all relations of the database in this tablespace.
    pub relation: u32,
    /// The fork number; 0 is the main fork.
    pub fork: u32,
}

/// An entry of a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Summarized {
    /// The fork was created, dropped or truncated to this number of blocks.
    Limit(u32),
    /// A WAL record referenced this block.
    Block(u32),
}

/// The progress of the WAL summarizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SummarizerState {
    /// Summary files exist up to this position.
    pub summarized: Lsn,
    /// The summarizer has read up to this position.
    pub pending: Lsn,
    /// Whether the summarizer is running.
    pub running: bool,
}

impl Session {
    /// The progress of the WAL summarizer; `None` before version 17.
    pub async fn summarizer(&self) -> Result<Option<SummarizerState>> {
        const SINCE: u32 = 170_000;
        if self.version_num < SINCE {
            return Ok(None);
        }
        let sql = "SELECT summarized_lsn::text, pending_lsn::text, summarizer_pid IS NOT NULL \
             FROM pg_get_wal_summarizer_state()";
        let row = self.row("report the WAL summarizer state", sql, &[]).await?;
        Ok(Some(SummarizerState {
            summarized: row.lsn(0)?,
            pending: row.lsn(1)?,
            running: row.get(2)?,
        }))
    }
}

impl Instance {
    /// The existing summaries, in order.
    pub fn wal_summaries(&self) -> Result<Vec<WalSummary>> {
        let dir = self.wal_dir().join("summaries");
        let entries = if_found(fs::read_dir(&dir)).map_err(Error::io("list", &dir))?;
        let Some(entries) = entries else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for entry in entries.take(FILES_MAX) {
            let entry = entry.map_err(Error::io("list", &dir))?;
            let name = entry.file_name();
            if let Some((timeline, start, end)) = name.to_str().and_then(named) {
                found.push(WalSummary { timeline, start, end, path: entry.path() });
            }
        }
        found.sort();
        Ok(found)
    }
}

/// Parses a file name into timeline, start and end.
fn named(name: &str) -> Option<(Timeline, Lsn, Lsn)> {
    let digits = name.strip_suffix(".summary").filter(|digits| digits.len() == 40)?;
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let number = |from: usize, to: usize| u64::from_str_radix(&digits[from..to], 16).ok();
    let timeline = u32::try_from(number(0, 8)?).ok()?;
    Some((Timeline(timeline), Lsn(number(8, 24)?), Lsn(number(24, 40)?)))
}

/// Passes each entry of a summary to `take`. After an error, discard all entries.
pub fn read_wal_summary(path: &Path, take: impl FnMut(Fork, Summarized)) -> Result<()> {
    let file = File::open(path).map_err(Error::io("open", path))?;
    let read = read_from(BufReader::with_capacity(1 << 16, file), take);
    read.map_err(Error::io("read", path))
}

fn bad(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid WAL summary: {why}"))
}

fn read_from(reader: impl Read, mut take: impl FnMut(Fork, Summarized)) -> io::Result<()> {
    let mut words = Words { reader, crc: 0 };
    if words.number()? != MAGIC {
        return Err(bad("wrong magic number"));
    }
    let mut sizes = Vec::new();
    let mut part = vec![0; CHUNK_WORDS];
    loop {
        let mut entry = [0; 6];
        for number in &mut entry {
            *number = words.number()?;
        }
        let [tablespace, database, relation, fork, limit, chunks] = entry;
        if entry == [0; 6] {
            break;
        }
        if chunks > CHUNKS_MAX {
            return Err(bad("a relation is too large"));
        }
        let of = Fork { tablespace, database, relation, fork };
        if limit != NO_LIMIT {
            take(of, Summarized::Limit(limit));
        }
        sizes.resize(chunks as usize, 0);
        words.read(&mut sizes)?;
        for (chunk, size) in (0..).zip(&sizes) {
            let part =
                part.get_mut(..usize::from(*size)).ok_or_else(|| bad("a list is too long"))?;
            words.read(part)?;
            let first = chunk * CHUNK_BLOCKS;
            if part.len() == CHUNK_WORDS {
                for (word, base) in part.iter().zip((first..).step_by(16)) {
                    let set = (0..16).filter(|bit| word & (1 << bit) != 0);
                    set.for_each(|bit| take(of, Summarized::Block(base + bit)));
                }
            } else {
                let blocks = part.iter().map(|offset| first + u32::from(*offset));
                blocks.for_each(|block| take(of, Summarized::Block(block)));
            }
        }
    }
    let is = words.crc;
    if words.number()? != is {
        return Err(bad("its checksum is wrong"));
    }
    match words.reader.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(bad("trailing data")),
    }
}

/// Reads the numbers of a file and computes their checksum.
struct Words<R> {
    reader: R,
    crc: u32,
}

impl<R: Read> Words<R> {
    fn number(&mut self) -> io::Result<u32> {
        let mut bytes = [0; 4];
        self.fill(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn read(&mut self, into: &mut [u16]) -> io::Result<()> {
        let mut bytes = [0; 4096];
        for part in into.chunks_mut(bytes.len() / 2) {
            let bytes = &mut bytes[..part.len() * 2];
            self.fill(bytes)?;
            for (word, pair) in part.iter_mut().zip(bytes.as_chunks().0) {
                *word = u16::from_le_bytes(*pair);
            }
        }
        Ok(())
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.reader.read_exact(bytes)?;
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn read(bytes: &[u8]) -> io::Result<Vec<(Fork, Summarized)>> {
        let mut found = Vec::new();
        read_from(bytes, |fork, data| found.push((fork, data))).map(|()| found)
    }

    fn entry(numbers: [u32; 6], sizes: &[u16], words: &[u16]) -> Vec<u8> {
        let numbers = numbers.iter().flat_map(|n| n.to_le_bytes());
        let words = sizes.iter().chain(words).flat_map(|n| n.to_le_bytes());
        numbers.chain(words).collect()
    }

    fn file(entries: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = MAGIC.to_le_bytes().to_vec();
        entries.iter().for_each(|entry| bytes.extend(entry));
        bytes.extend([0; 24]);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    #[test]
    fn a_file_of_the_server_is_read() {
        // PostgreSQL 17's summary of `CREATE DATABASE ... STRATEGY file_copy`.
        let mut bytes = MAGIC.to_le_bytes().to_vec();
        for number in [1663, 16390, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0] {
            bytes.extend(u32::to_le_bytes(number));
        }
        bytes.extend([0xb0, 0x4a, 0x51, 0x42]);
        let all = Fork { tablespace: 1663, database: 16390, relation: 0, fork: 0 };
        assert_eq!(read(&bytes).unwrap(), [(all, Summarized::Limit(0))]);
    }

    #[test]
    fn lists_and_bits_are_read() {
        let mut bits = vec![0; CHUNK_WORDS];
        (bits[0], bits[CHUNK_WORDS - 1]) = (0b101, 1 << 15);
        let first = entry([1663, 5, 7, 0, 99, 3], &[2, 0, 1], &[3, 65_535, 8]);
        let second = entry([1664, 0, 8, 2, NO_LIMIT, 2], &[0, 4096], &bits);
        let found = read(&file(&[first, second])).unwrap();
        let of = |n: usize| found.iter().map(|(fork, _)| *fork).nth(n).unwrap();
        assert_eq!(of(0), Fork { tablespace: 1663, database: 5, relation: 7, fork: 0 });
        assert_eq!(of(4), Fork { tablespace: 1664, database: 0, relation: 8, fork: 2 });
        let data: Vec<Summarized> = found.iter().map(|(_, data)| *data).collect();
        let blocks = [3, 65_535, 2 * 65_536 + 8, 65_536, 65_538, 131_071].map(Summarized::Block);
        assert_eq!(data, [vec![Summarized::Limit(99)], blocks.to_vec()].concat());
        assert_eq!(read(&file(&[])).unwrap(), []);
    }

    #[test]
    fn corrupt_truncated_or_extended_summary_is_refused() {
        let whole = file(&[entry([1663, 5, 7, 0, 99, 2], &[2, 1], &[3, 4, 5])]);
        for length in 0..whole.len() {
            assert!(read(&whole[..length]).is_err(), "{length}");
        }
        for index in 0..whole.len() {
            for bit in 0..8 {
                let mut flipped = whole.clone();
                flipped[index] ^= 1 << bit;
                assert!(read(&flipped).is_err(), "{index}");
            }
        }
        assert!(read(&[whole, vec![0]].concat()).is_err());
        let long = entry([1, 1, 1, 0, 1, 1], &[4097], &[0; 4097]);
        assert!(read(&file(&[long])).is_err());
        assert!(read(&file(&[entry([1, 1, 1, 0, 1, CHUNKS_MAX + 1], &[], &[])])).is_err());
    }

    #[test]
    fn names_are_read() {
        let name = "0000000200000000020DCEB80000000002DE0440.summary";
        assert_eq!(named(name), Some((Timeline(2), Lsn(0x20D_CEB8), Lsn(0x2DE_0440))));
        for other in ["temp.summary", "0000000200000000020DCEB80000000002DE0440", "x"] {
            assert_eq!(named(other), None);
        }
        assert_eq!(named(&name.replace('D', "+")), None);
    }

    proptest! {
        /// Random bytes do not have a valid checksum.
        #[test]
        fn any_bytes_are_refused(
            bytes in vec(prop_oneof![3 => Just(0_u8), 1 => any::<u8>()], 0..200)
        ) {
            let bytes = [&MAGIC.to_le_bytes()[..], &bytes].concat();
            prop_assert!(read(&bytes).is_err());
        }
    }
}
