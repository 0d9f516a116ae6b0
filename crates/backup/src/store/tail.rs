//! An append-only file with durable appends.
//!
//! The file is preallocated with zeros. A write into allocated space needs no update of the file's
//! length and extents, so it is synced faster. Readers therefore find zeros after the end, and only
//! the appended content shows where that is.

use std::{fs::File, io, os::unix::fs::FileExt};

/// The size of each preallocation.
const AHEAD_BYTES: usize = 1 << 20;

/// The file and its logical end. Nothing may be appended after an error.
#[derive(Debug)]
pub(crate) struct Tail {
    file: File,
    /// The bytes appended so far.
    bytes: u64,
    /// The file's length.
    allocated: u64,
}

impl Tail {
    /// Wraps a new file that is open for writing.
    pub(crate) fn of(file: File) -> Self {
        Self { file, bytes: 0, allocated: 0 }
    }

    /// Bytes appended so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// How much the file grows when `bytes` are appended. `ahead` enables preallocation.
    pub(crate) fn grows_by(&self, bytes: usize, ahead: bool) -> u64 {
        let end = self.bytes + bytes as u64;
        // Large appends are rare, and no single commit waits for them.
        let more = if ahead && bytes < AHEAD_BYTES { AHEAD_BYTES } else { 0 };
        if end <= self.allocated { 0 } else { end + more as u64 - self.allocated }
    }

    /// Appends durably.
    pub(crate) fn append(&mut self, bytes: &[u8], ahead: bool) -> io::Result<()> {
        let end = self.bytes + bytes.len() as u64;
        let allocated = self.allocated + self.grows_by(bytes.len(), ahead);
        if allocated > end.max(self.allocated) {
            let from = end.max(self.allocated);
            let zeros = vec![0; usize::try_from(allocated - from).map_err(io::Error::other)?];
            // If the zeros do not fit on the disk, the data still may.
            if self.file.write_all_at(&zeros, from).is_ok() {
                self.allocated = allocated;
            }
        }
        self.file.write_all_at(bytes, self.bytes)?;
        self.file.sync_data()?;
        if std::os::unix::fs::MetadataExt::nlink(&self.file.metadata()?) == 0 {
            return Err(io::Error::other("the file was deleted"));
        }
        self.bytes = end;
        self.allocated = self.allocated.max(end);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn appended_bytes_are_followed_by_preallocated_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tail");
        let mut tail = Tail::of(File::create_new(&path).unwrap());
        let mut want: Vec<u8> = Vec::new();
        let sizes = [10, AHEAD_BYTES - 5, 300, AHEAD_BYTES + 7, 1, 2 * AHEAD_BYTES];
        for (at, (size, ahead)) in
            sizes.into_iter().zip([true, true, true, true, false, true]).enumerate()
        {
            let bytes = vec![at as u8 + 1; size];
            let before = fs::metadata(&path).unwrap().len();
            let grows = tail.grows_by(size, ahead);
            tail.append(&bytes, ahead).unwrap();
            want.extend(&bytes);
            let found = fs::read(&path).unwrap();
            assert_eq!(found.len() as u64, before + grows, "{size}");
            assert!(found.starts_with(&want) && found[want.len()..].iter().all(|b| *b == 0));
            assert_eq!(tail.bytes(), want.len() as u64);
        }
        assert_eq!(fs::read(&path).unwrap(), want, "what is large has nothing behind it");
    }
}
