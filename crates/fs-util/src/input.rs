//! Reads the small text files that users name: configuration, tokens, keys and certificates.
//!
//! The path may name a pipe, as in `--key-file <(...)`, so the limits apply to what is read and not
//! to the size that the file system reports.

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Mode, OFlags, open},
    io::Errno,
};
use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    os::unix::fs::{FileExt, FileTypeExt},
    path::Path,
    time::{Duration, Instant},
};

/// The largest input file. A bundle of all public certificate authorities takes a quarter of it.
pub const INPUT_MAX_BYTES: u64 = 1 << 20;
/// How long a FIFO may stay without a writer.
const WRITER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a pipe or a device may take to deliver its content. The writer may ask for a passphrase.
const INPUT_TIMEOUT: Duration = Duration::from_secs(300);

/// Reads a text file of at most [`INPUT_MAX_BYTES`], and removes its byte order mark.
pub fn read_input(path: &Path) -> io::Result<String> {
    decode(read_limited(path, OFlags::empty(), INPUT_TIMEOUT)?)
}

/// Like [`read_input`], but refuses a symbolic link.
pub fn read_input_no_follow(path: &Path) -> io::Result<String> {
    match read_limited(path, OFlags::NOFOLLOW, INPUT_TIMEOUT) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => {
            Err(io::Error::new(ErrorKind::InvalidInput, "the file is a symbolic link"))
        }
        bytes => decode(bytes?),
    }
}

/// Like [`read_input`], for standard input.
pub fn read_standard_input() -> io::Result<String> {
    let mut bytes = Vec::new();
    io::stdin().take(INPUT_MAX_BYTES + 1).read_to_end(&mut bytes)?;
    decode(within_limit(bytes)?)
}

fn read_limited(path: &Path, flags: OFlags, timeout: Duration) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + timeout;
    // Without NONBLOCK, opening a FIFO waits for a writer indefinitely.
    let flags = flags | OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(open(path, flags, Mode::empty())?);
    let mut limited = (&file).take(INPUT_MAX_BYTES + 1);
    let mut bytes = Vec::new();
    // A FIFO without a writer reads as empty, although the writer may be about to open it.
    let silent = file.metadata()?.file_type().is_fifo()
        && !becomes_readable(&file, deadline.min(Instant::now() + WRITER_TIMEOUT))?;
    let mut has_writer = !silent;
    while let Err(error) = limited.read_to_end(&mut bytes) {
        if error.kind() != ErrorKind::WouldBlock {
            return Err(error);
        }
        has_writer = true;
        if !becomes_readable(&file, deadline)? {
            return Err(timed_out("the pipe or device did not end", INPUT_TIMEOUT));
        }
    }
    if !has_writer && bytes.is_empty() {
        return Err(timed_out("no program opened the pipe for writing", WRITER_TIMEOUT));
    }
    within_limit(bytes)
}

fn within_limit(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    if bytes.len() as u64 > INPUT_MAX_BYTES {
        let why = format!("the file is larger than the limit of {} MiB", INPUT_MAX_BYTES >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

fn becomes_readable(file: &File, deadline: Instant) -> io::Result<bool> {
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&left)) {
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => return Ok(true),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

fn timed_out(what: &str, limit: Duration) -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("{what} within the limit of {} s", limit.as_secs()))
}

/// Windows programs write a byte order mark, and PowerShell's `>` writes UTF-16.
fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, ..] => String::from_utf16le(&bytes).ok(),
        [0xfe, 0xff, ..] => String::from_utf16be(&bytes).ok(),
        _ => String::from_utf8(bytes).ok(),
    };
    let text =
        text.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the file is not UTF-8 text"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Fills `buffer` from `offset` on, unless the file ends.
pub fn read_full(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, mkfifoat};
    use std::{fs, io::Write, thread};

    #[test]
    fn size_limit_is_exact() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let full = "x".repeat(INPUT_MAX_BYTES as usize);
        fs::write(&file, &full).unwrap();
        assert!(read_input(&file).unwrap() == full);
        fs::write(&file, full + "x").unwrap();
        assert_eq!(read_input(&file).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn pipe_is_read_to_its_end_and_refused_if_it_stays_open() {
        let directory = tempfile::tempdir().unwrap();
        let fifo = directory.path().join("fifo");
        mkfifoat(CWD, &fifo, Mode::RWXU).unwrap();
        let briefly = || read_limited(&fifo, OFlags::empty(), Duration::from_millis(50));
        assert_eq!(briefly().unwrap_err().kind(), ErrorKind::TimedOut, "no writer");

        // More than a pipe holds, so that the reader has to wait in between.
        let text = "key\n".repeat(100_000);
        thread::scope(|scope| {
            scope.spawn(|| fs::write(&fifo, &text).unwrap());
            assert!(read_input(&fifo).unwrap() == text);
        });

        let mut writer = File::options().read(true).write(true).open(&fifo).unwrap();
        writer.write_all(b"half a key").unwrap();
        assert_eq!(briefly().unwrap_err().kind(), ErrorKind::TimedOut, "the writer stays");
    }

    #[test]
    fn writer_may_take_longer_than_a_pipe_may_stay_without_one() {
        let (reader, mut writer) = io::pipe().unwrap();
        let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
        thread::scope(|scope| {
            scope.spawn(move || {
                thread::sleep(WRITER_TIMEOUT + Duration::from_millis(300));
                writer.write_all(b"key").unwrap();
            });
            assert_eq!(read_input(Path::new(&path)).unwrap(), "key");
        });
    }

    #[test]
    fn byte_order_marks_are_removed_and_utf16_is_decoded() {
        let marked = "\u{feff}kä\r\n";
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [marked.into(), little, big] {
            assert_eq!(decode(bytes).unwrap(), "kä\r\n");
        }
        assert_eq!(decode(b"k\xe4".into()).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
