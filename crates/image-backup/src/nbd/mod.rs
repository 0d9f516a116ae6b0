//! Reads an NBD export.
//!
//! The protocol cannot tell whether an export changes: even a read-only export can show the disk of
//! a running guest. Every answer of the server is therefore logged, and asked for again after the
//! last read. If both passes agree, the backup equals the image at the time between them.

mod bitmap;
mod connection;
mod handshake;
mod url;

pub(crate) use url::Url;

use crate::{Error, Extent, ExtentState, ImageSource, OpenSource, Result, SourceSettings};
use connection::{Connection, Status, explain, number};
use sempre_fs_util::locked;
use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Seek, Write},
    sync::Mutex,
};

/// The most that the second pass reads at once to check for zeros.
const ZEROS_BYTES_MAX: u64 = 4 << 20;

/// The first half of a BLAKE3 hash.
type Digest = [u64; 2];

fn digest(content: &[u8]) -> Digest {
    let hash = blake3::hash(content);
    let words = hash.as_bytes().as_chunks().0;
    [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
}

/// An open export.
pub(crate) struct Export {
    url: String,
    bytes: u64,
    connection: Mutex<Connection>,
    is_bitmap_trusted: bool,
    /// A temporary file with five numbers for each range: state, offset, length and digest.
    log: Mutex<BufWriter<File>>,
}

fn failed(url: &str) -> impl Fn(io::Error) -> Error {
    move |error| Error::Refused(format!("could not read {url}: {}", explain(error)))
}

fn log_failed(error: io::Error) -> Error {
    Error::io("use a temporary file in", std::env::temp_dir())(error)
}

/// Visits the status of a whole range in order.
fn for_each_status(
    connection: &mut Connection,
    mut offset: u64,
    bytes: u64,
    mut visit: impl FnMut(&mut Connection, Status) -> io::Result<()>,
) -> io::Result<()> {
    let end = offset + bytes;
    while offset < end {
        for status in connection.status(offset, end - offset)? {
            offset += status.bytes;
            visit(connection, status)?;
        }
    }
    Ok(())
}

impl Export {
    pub(crate) fn open(url: &Url, settings: &SourceSettings) -> Result<OpenSource> {
        let failed = failed(&settings.path);
        let mut connection =
            handshake::connect(url, settings.bitmap.as_deref()).map_err(&failed)?;
        let (mut is_bitmap_trusted, mut bitmap_state, mut notes) = (false, None, Vec::new());
        if let Some(name) = &settings.bitmap {
            let mut doubt = Some("the server does not export it (see `qemu-nbd --bitmap`)");
            if connection.has_bitmap() {
                let parent = settings.parent_state.as_deref().map(serde_json::from_str);
                let parent: Option<bitmap::State> = parent.and_then(serde_json::Result::ok);
                let checked = parent.map(|parent| parent.doubt(&mut connection, name));
                let checked = checked.transpose().map_err(&failed)?;
                (is_bitmap_trusted, doubt) = (checked == Some(None), checked.flatten());
                let state = bitmap::State::sample(&mut connection, name).map_err(&failed)?;
                bitmap_state = serde_json::to_string(&state).ok();
            }
            notes.extend(doubt.map(|why| {
                format!(
                    "the whole image was read, and the dirty bitmap `{name}` was not used: {why}"
                )
            }));
        }
        let source = Box::new(Self {
            url: settings.path.clone(),
            bytes: connection.bytes,
            connection: Mutex::new(connection),
            is_bitmap_trusted,
            log: Mutex::new(BufWriter::new(tempfile::tempfile().map_err(log_failed)?)),
        });
        Ok(OpenSource { source, bitmap_state, notes })
    }

    fn record(&self, state: ExtentState, offset: u64, bytes: u64, digest: Digest) -> Result<()> {
        let entry = [state as u64, offset, bytes, digest[0], digest[1]].map(u64::to_le_bytes);
        locked(&self.log).write_all(entry.as_flattened()).map_err(log_failed)
    }

    /// Whether the server still gives the answer of a log entry.
    fn is_repeated(&self, entry: [u64; 5], buffer: &mut Vec<u8>) -> io::Result<bool> {
        let [state, offset, bytes, stored @ ..] = entry;
        let connection = &mut *locked(&self.connection);
        if state == ExtentState::Data as u64 {
            buffer.resize(bytes as usize, 0);
            return connection.read(offset, buffer).map(|()| digest(buffer) == stored);
        }
        let mut is_same = true;
        for_each_status(connection, offset, bytes, |connection, status| {
            if state == ExtentState::Clean as u64 {
                is_same &= !status.is_dirty;
            } else if !status.is_zero {
                // A snapshot can allocate a range without changing it.
                let end = status.offset + status.bytes;
                for at in (status.offset..end).step_by(ZEROS_BYTES_MAX as usize) {
                    buffer.resize(ZEROS_BYTES_MAX.min(end - at) as usize, 0);
                    connection.read(at, buffer)?;
                    is_same &= buffer.iter().all(|byte| *byte == 0);
                }
            }
            Ok(())
        })?;
        Ok(is_same)
    }
}

impl ImageSource for Export {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        locked(&self.connection).read(offset, buffer).map_err(failed(&self.url))?;
        self.record(ExtentState::Data, offset, buffer.len() as u64, digest(buffer))
    }

    fn extents(&self, offset: u64, bytes: u64) -> Result<Vec<Extent>> {
        let found = locked(&self.connection).status(offset, bytes).map_err(failed(&self.url))?;
        let describe = |Status { offset, bytes, is_zero, is_dirty }| {
            let state = match (is_zero, self.is_bitmap_trusted && !is_dirty) {
                (true, _) => ExtentState::Zero,
                (false, true) => ExtentState::Clean,
                (false, false) => return Ok(Extent { bytes, state: ExtentState::Data }),
            };
            self.record(state, offset, bytes, [0; 2]).map(|()| Extent { bytes, state })
        };
        found.into_iter().map(describe).collect()
    }

    fn expect_unchanged(&self) -> Result<()> {
        let mut log = locked(&self.log);
        log.rewind().map_err(log_failed)?;
        let (mut entries, mut buffer) = (BufReader::new(log.get_ref()), Vec::new());
        while !entries.fill_buf().map_err(log_failed)?.is_empty() {
            let entry: [u8; 40] = number(&mut entries).map_err(log_failed)?;
            let entry = std::array::from_fn(|i| u64::from_le_bytes(entry.as_chunks().0[i]));
            if !self.is_repeated(entry, &mut buffer).map_err(failed(&self.url))? {
                return Err(Error::Refused(format!(
                    "{} changed while it was read; stop the program that writes to it, or export a snapshot",
                    self.url
                )));
            }
        }
        Ok(())
    }
}
