//! A queue of bytes in a file without a name, which no crash can leave behind.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

/// The part of a stream that was read before its recipient asked for it.
#[derive(Debug)]
pub(crate) struct Spool {
    file: File,
    read: u64,
    written: u64,
}

impl Spool {
    pub(crate) fn create(dir: &Path) -> io::Result<Self> {
        let path = dir.join("clone-spool");
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        fs::remove_file(&path)?;
        Ok(Self { file, read: 0, written: 0 })
    }

    /// The size of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.written
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.read == self.written
    }

    /// Appends bytes. After an error, the queue is unchanged.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Takes at most `limit` bytes from the front.
    pub(crate) fn pop(&mut self, limit: usize) -> io::Result<Vec<u8>> {
        let mut bytes =
            vec![0; usize::try_from(self.written - self.read).map_or(limit, |all| all.min(limit))];
        self.file.read_exact_at(&mut bytes, self.read)?;
        self.read += bytes.len() as u64;
        Ok(bytes)
    }
}
