//! Rotation and tail of a database server's log file.
//!
//! A server opens its log only at startup and appends to it, so the file is copied and then
//! truncated. Lines logged in the few microseconds between the two steps are lost.

use super::{create_private, free_bytes, if_found};
use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

/// The copy is synced in chunks of this size, which bounds the delay for the database's own syncs.
const CHUNK_BYTES: u64 = 4 << 20;

/// Rotates a log that is longer than `limit` bytes. Returns the path of the copy, `NAME.1`, which
/// replaces the previous one. If the disk is nearly full, or the log is more than twice the limit,
/// only its tail is kept.
///
/// # Errors
///
/// Fails if the log cannot be truncated or copied. After a failed copy it is still truncated,
/// because a full disk is worse than a lost log.
pub fn rotate_log(log: &Path, limit: u64) -> io::Result<Option<PathBuf>> {
    // It is missing until a server is started.
    let Some(file) = if_found(File::options().read(true).write(true).open(log))? else {
        return Ok(None);
    };
    if file.metadata()?.len() <= limit {
        return Ok(None);
    }
    let older = log.with_added_extension("1");
    let copied = copy_end(&file, &older, 2 * limit);
    file.set_len(0)?;
    match copied {
        Ok(()) => Ok(Some(older)),
        Err(e) => Err(io::Error::new(e.kind(), format!("truncated without a complete copy: {e}"))),
    }
}

fn copy_end(mut log: &File, older: &Path, most: u64) -> io::Result<()> {
    // Remove the old copy first, to free space.
    if_found(fs::remove_file(older))?;
    let mut copy = create_private(older)?;
    // The copy may grow to twice this size. Half of the free space is left to the database.
    let most = most.min(free_bytes(older)? / 4);
    let length = log.metadata()?.len();
    log.seek(SeekFrom::Start(length.saturating_sub(most)))?;
    let mut end = log.take(2 * most);
    loop {
        match io::copy(&mut end.by_ref().take(CHUNK_BYTES), &mut copy)? {
            0 => return Ok(()),
            CHUNK_BYTES => copy.sync_data()?,
            _ => {}
        }
    }
}

/// The last `most` bytes that were logged, including those in the rotated file.
pub fn log_tail(log: &Path, most: u64) -> io::Result<Vec<u8>> {
    let newest = end(log, most)?;
    let before =
        end(&log.with_added_extension("1"), most - newest.len() as u64).unwrap_or_default();
    Ok([before, newest].concat())
}

fn end(file: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(file)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(most)))?;
    let mut end = Vec::new();
    file.take(most).read_to_end(&mut end)?;
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{io::Write, os::unix::fs::MetadataExt};

    #[test]
    fn long_log_is_rotated_while_server_appends() {
        let root = tempfile::tempdir().unwrap();
        let log = root.path().join("server.log");
        assert_eq!(rotate_log(&log, 7).unwrap(), None, "there is none yet");
        let mut server = File::options().create(true).append(true).open(&log).unwrap();
        let mut says = |text: &str| server.write_all(text.as_bytes()).unwrap();

        says("one\ntwo\n");
        assert_eq!(rotate_log(&log, 8).unwrap(), None, "it is not too long");
        let older = rotate_log(&log, 7).unwrap().unwrap();
        assert_eq!(older, root.path().join("server.log.1"));
        assert_eq!(fs::read_to_string(&older).unwrap(), "one\ntwo\n");
        assert_eq!(fs::metadata(&older).unwrap().mode() & 0o777, 0o600);

        says("three\n");
        assert_eq!(fs::read_to_string(&log).unwrap(), "three\n");
        assert_eq!(log_tail(&log, 10).unwrap(), b"two\nthree\n");
        assert_eq!(log_tail(&log, 4).unwrap(), b"ree\n");

        rotate_log(&log, 2).unwrap().unwrap();
        assert_eq!(fs::read_to_string(&older).unwrap(), "ree\n", "the end of what is far too long");
        assert_eq!(log_tail(&log, 10).unwrap(), b"ree\n", "the tail includes the rotated file");
    }

    /// A full disk has the same effect.
    #[test]
    fn log_is_truncated_even_if_copy_fails() {
        let root = tempfile::tempdir().unwrap();
        let log = root.path().join("server.log");
        fs::write(&log, "one\n").unwrap();
        fs::create_dir(root.path().join("server.log.1")).unwrap();
        let error = rotate_log(&log, 1).unwrap_err().to_string();
        assert!(error.contains("without a complete copy"), "{error}");
        assert_eq!(fs::read(&log).unwrap(), b"");
    }
}
