//! Block bitmap: one bit per block says whether it is in the local file. The bitmap is kept in
//! memory (1 MiB per TiB) and on disk.
//!
//! A bit may be set on disk only when its block is durable. To save bits, take a snapshot of them,
//! sync the file that they describe, then save the snapshot.

use super::files::{FileRecord, WORD_BLOCKS};
use crate::{Error, Result};
use sempre_fs_util::locked;
use std::{
    fs::File,
    io::{self, Read},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

/// The bits of all files.
#[derive(Debug)]
pub(crate) struct Bitmap {
    words: Vec<AtomicU64>,
    /// A copy of the bitmap on disk. The lock also serializes writes.
    saved: Mutex<Vec<u64>>,
    file: File,
    path: PathBuf,
}

/// A copy of the bits of one file.
pub(crate) struct Snapshot {
    first: usize,
    words: Vec<u64>,
}

fn span(record: &FileRecord) -> Range<usize> {
    let first = usize::try_from(record.first_word).expect("it was allocated");
    first..first + usize::try_from(record.words()).expect("it was allocated")
}

impl Bitmap {
    pub(crate) fn create(path: &Path, words: u64) -> Result<Self> {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(true).open(path);
        let file = file.map_err(Error::io("create", path))?;
        file.set_len(words * 8).and_then(|()| file.sync_all()).map_err(Error::io("write", path))?;
        Self::of(file, path, words)
    }

    pub(crate) fn open(path: &Path, words: u64) -> Result<Self> {
        let file = File::options().read(true).write(true).open(path);
        Self::of(file.map_err(Error::io("open", path))?, path, words)
    }

    fn of(mut file: File, path: &Path, words: u64) -> Result<Self> {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(Error::io("read", path))?;
        if bytes.len() as u64 != words * 8 {
            let why = format!("it has {} bytes, not {}", bytes.len(), words * 8);
            return Err(Error::Damaged { path: path.to_owned(), why });
        }
        let saved: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let words = saved.iter().map(|word| AtomicU64::new(*word)).collect();
        Ok(Self { words, saved: Mutex::new(saved), file, path: path.to_owned() })
    }

    fn location(&self, record: &FileRecord, block: u32) -> (&AtomicU64, u64) {
        assert!(block < record.blocks, "block {block} of {}", record.blocks);
        let word = span(record).start + (block / WORD_BLOCKS) as usize;
        (&self.words[word], 1 << (block % WORD_BLOCKS))
    }

    /// Whether this block is local.
    pub(crate) fn is_local(&self, record: &FileRecord, block: u32) -> bool {
        let (word, bit) = self.location(record, block);
        word.load(Ordering::Acquire) & bit != 0
    }

    /// Marks this block as local.
    pub(crate) fn set_local(&self, record: &FileRecord, block: u32) {
        let (word, bit) = self.location(record, block);
        word.fetch_or(bit, Ordering::AcqRel);
    }

    /// The number of blocks of the file that are not local.
    pub(crate) fn missing(&self, record: &FileRecord) -> u32 {
        let words = self.words[span(record)].iter();
        let local: u32 = words.map(|word| word.load(Ordering::Acquire).count_ones()).sum();
        record.blocks - local
    }

    /// Copies the file's current bits.
    pub(crate) fn snapshot(&self, record: &FileRecord) -> Snapshot {
        let span = span(record);
        let words = self.words[span.clone()].iter().map(|word| word.load(Ordering::Acquire));
        Snapshot { first: span.start, words: words.collect() }
    }

    /// Durably merges the snapshots into the bitmap on disk. The blocks that they describe must
    /// already be durable.
    pub(crate) fn save(&self, snapshots: &[Snapshot]) -> Result<()> {
        let mut saved = locked(&self.saved);
        let written = self.write(&mut saved, snapshots);
        written.map_err(Error::io("write", &self.path))
    }

    fn write(&self, saved: &mut [u64], snapshots: &[Snapshot]) -> io::Result<()> {
        let mut merged = Vec::new();
        for Snapshot { first, words } in snapshots {
            let there = &saved[*first..first + words.len()];
            let both: Vec<u64> = there.iter().zip(words).map(|(a, b)| a | b).collect();
            if both != there {
                let bytes: Vec<u8> = both.iter().flat_map(|word| word.to_le_bytes()).collect();
                self.file.write_all_at(&bytes, *first as u64 * 8)?;
                merged.push((*first, both));
            }
        }
        if merged.is_empty() {
            return Ok(());
        }
        self.file.sync_data()?;
        // Update the copy only after the sync, because the next caller relies on it.
        for (first, both) in merged {
            saved[first..first + both.len()].copy_from_slice(&both);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_bits_persist_and_older_snapshot_clears_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("local");
        let record =
            FileRecord { segment: 0, entry: 0, location: 0, blocks: 70, first_word: 1, bytes: 0 };
        let bits = Bitmap::create(&path, 3).unwrap();
        bits.set_local(&record, 0);
        let older = bits.snapshot(&record);
        bits.set_local(&record, 69);
        bits.save(&[bits.snapshot(&record)]).unwrap();
        bits.save(&[older]).unwrap();
        bits.set_local(&record, 5);
        assert_eq!(bits.missing(&record), 67);
        let again = Bitmap::open(&path, 3).unwrap();
        let local: Vec<_> = (0..70).filter(|block| again.is_local(&record, *block)).collect();
        assert_eq!(local, [0, 69], "5 was not saved");
        assert!(Bitmap::open(&path, 4).is_err());
    }
}
