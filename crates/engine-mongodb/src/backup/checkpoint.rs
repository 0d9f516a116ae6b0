//! Keeps one checkpoint of a running server intact, so that its files can be copied without a lock.
//!
//! WiredTiger never overwrites a block of its last checkpoint, and keeps the journal since that
//! checkpoint. Both are released only after the next checkpoint has replaced `WiredTiger.turtle`.
//! So if that file is the same before and after a copy, the copy has the whole checkpoint. With the
//! journal up to a record boundary, it is the state that a crash would have left.
//!
//! The periodic checkpoints are suspended meanwhile. A watchdog process resumes them as soon as the
//! worker ends in any way. If the watchdog is killed too, the agent's audit resumes them.

use super::MongoServer;
use crate::{
    Connection,
    client::{float, message},
    settings::Settings,
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use bson::{Document, Timestamp, doc};
use sempre_model::Lsn;
use std::{
    fs::{self, File, TryLockError},
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    os::{fd::OwnedFd, unix::fs::FileExt},
    path::Path,
    process::Stdio,
    time::Duration,
};
use tokio::{
    net::UnixStream,
    process::{Child, Command},
    time::{Instant, sleep},
};
use tokio_rustls::client::TlsStream;

/// The file that names the last checkpoint.
pub const TURTLE: &str = "WiredTiger.turtle";
/// The start of the path of a journal file. Its number follows.
const JOURNAL: &str = "journal/WiredTigerLog.";
/// The file that a backup locks. It holds the checkpoint interval to restore.
const LOCK_FILE: &str = "backup.lock";
/// MongoDB's default checkpoint interval, s.
const DEFAULT_INTERVAL: f64 = 60.0;
/// Waits for the end of its input, sends its argument to the server, and waits for the reply.
const WATCHDOG: &str = r#"trap '' HUP INT TERM; read _; printf "$0"; head -c 1 <&1 >/dev/null"#;
/// How long the server may stand still before it has reached the start of the archived oplog.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

fn set_interval(seconds: f64) -> Document {
    doc! { "setParameter": 1, "syncdelay": seconds }
}

/// The suspension of the periodic checkpoints. Dropping it resumes them.
pub struct Suspension {
    watchdog: Child,
}

impl Suspension {
    /// Waits for any other backup of this server, and suspends the checkpoints.
    pub async fn begin(server: &MongoServer, connection: &mut Connection) -> Result<Self> {
        let lock = loop {
            match try_lock(&server.own_dir)? {
                Some(lock) => break lock,
                None => sleep(POLL).await,
            }
        };
        let current = connection.admin(doc! { "getParameter": 1, "syncdelay": 1 }).await?;
        let current = float(&current, "syncdelay").filter(|seconds| *seconds > 0.0);
        let interval = current.or(recorded(&lock)?).unwrap_or(DEFAULT_INTERVAL);
        lock.set_len(0)?;
        lock.write_all_at(format!("{interval}\n").as_bytes(), 0)?;
        (&lock).seek(SeekFrom::End(0))?;
        let (socket, request) = detach(server.local().await?, set_interval(interval))?;
        let request: String = request.iter().map(|byte| format!("\\{byte:03o}")).collect();
        let mut command = Command::new("sh");
        command.args(["-c", WATCHDOG, &request]).process_group(0);
        // The watchdog holds the lock, so the next backup begins only after it has finished.
        let watchdog = command.stdin(Stdio::piped()).stdout(socket).stderr(lock).spawn();
        let watchdog = watchdog.context("cannot run sh")?;
        connection.admin(set_interval(0.0)).await?;
        Ok(Self { watchdog })
    }

    /// Resumes the checkpoints.
    pub async fn end(mut self) -> Result<()> {
        // This closes the watchdog's input.
        self.watchdog.wait().await?;
        Ok(())
    }
}

/// Resumes the checkpoints if a backup has left them suspended.
pub async fn resume_abandoned(own_dir: &Path, connection: &mut Connection) -> Result<()> {
    if fs::metadata(own_dir.join(LOCK_FILE)).is_ok_and(|file| file.len() > 0)
        && let Some(lock) = try_lock(own_dir)?
    {
        let current = connection.admin(doc! { "getParameter": 1, "syncdelay": 1 }).await?;
        if float(&current, "syncdelay") == Some(0.0) {
            connection.admin(set_interval(recorded(&lock)?.unwrap_or(DEFAULT_INTERVAL))).await?;
        }
        lock.set_len(0)?;
    }
    Ok(())
}

fn try_lock(own_dir: &Path) -> Result<Option<File>> {
    let path = own_dir.join(LOCK_FILE);
    let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

fn recorded(lock: &File) -> io::Result<Option<f64>> {
    Ok(io::read_to_string(lock)?.lines().next().and_then(|line| line.parse().ok()))
}

/// The socket of a local session, and the bytes that run a command on it.
fn detach(connection: Connection, mut command: Document) -> Result<(OwnedFd, Vec<u8>)> {
    command.insert("$db", "admin");
    let mut request = message(&command, 0)?;
    let socket = match connection.into_stream().downcast::<UnixStream>() {
        Ok(socket) => *socket,
        Err(other) => {
            let stream = other.downcast::<TlsStream<UnixStream>>();
            let (socket, mut tls) =
                stream.map_err(|_| anyhow!("not a local session"))?.into_inner();
            tls.writer().write_all(&std::mem::take(&mut request))?;
            while tls.wants_write() {
                tls.write_tls(&mut request)?;
            }
            socket
        }
    };
    let socket = socket.into_std()?;
    socket.set_nonblocking(false)?;
    Ok((socket.into(), request))
}

/// A checkpoint on disk.
pub struct Checkpoint {
    /// The timestamp of its data. A majority has all entries up to it.
    pub timestamp: Timestamp,
    turtle: String,
}

impl Checkpoint {
    /// Takes a checkpoint that has the oplog entry at `at_least`.
    pub async fn take(connection: &mut Connection, data: &Path, at_least: Lsn) -> Result<Self> {
        let (mut reached, mut advanced) = (None, Instant::now());
        loop {
            connection.admin(doc! { "fsync": 1 }).await?;
            let turtle = read_turtle(data)?;
            let status = connection.admin(doc! { "replSetGetStatus": 1 }).await?;
            let timestamp = status.get_timestamp("lastStableRecoveryTimestamp").ok();
            if std::mem::replace(&mut reached, timestamp) != timestamp {
                advanced = Instant::now();
            }
            match timestamp.filter(|stamp| super::entry::lsn(*stamp) >= at_least) {
                Some(timestamp) => return Ok(Self { timestamp, turtle }),
                None if advanced.elapsed() < CATCH_UP_TIMEOUT => sleep(POLL).await,
                None => bail!(
                    "the server's majority-committed data has not reached the start of the \
                     archived oplog, and does not advance. Check its lag with `sempre status`"
                ),
            }
        }
    }

    /// Fails if the server has taken another checkpoint.
    pub fn expect_intact(&self, data: &Path) -> Result<()> {
        ensure!(
            read_turtle(data)? == self.turtle,
            "the server took a checkpoint during the backup, so the copy is unusable. A restart, a \
             rollback, `fsync`, `compact` and a full `validate` cause one. Run the backup again"
        );
        Ok(())
    }

    /// The journal files that recovery needs, each with the length to copy. It blocks.
    pub fn journal(&self, data: &Path) -> Result<Vec<(String, u64)>> {
        let position = journal_position(&self.turtle);
        let (mut number, mut offset) =
            position.context("the checkpoint has no journal position")?;
        let name = |number: u32| format!("{JOURNAL}{number:010}");
        let mut files = Vec::new();
        while data.join(name(number + 1)).exists() {
            files.push((name(number), fs::metadata(data.join(name(number)))?.len()));
            (number, offset) = (number + 1, 0);
        }
        let path = data.join(name(number));
        let end = File::open(&path).and_then(|mut file| {
            check_journal_format(&mut file)?;
            end_of_records(file, offset)
        });
        files.push((name(number), end.with_context(|| format!("cannot read {}", path.display()))?));
        files.retain(|(_, bytes)| *bytes > 0);
        Ok(files)
    }
}

fn read_turtle(data: &Path) -> Result<String> {
    let path = data.join(TURTLE);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// The journal file and the offset at which recovery begins.
fn journal_position(turtle: &str) -> Option<(u32, u64)> {
    let (position, _) = turtle.split_once("checkpoint_lsn=(")?.1.split_once(')')?;
    let (number, offset) = position.split_once(',')?;
    Some((number.parse().ok()?, offset.parse().ok()?))
}

/// Refuses a journal file whose first record describes an unknown format. An unwritten file passes.
fn check_journal_format(file: impl Read) -> io::Result<()> {
    let mut head = Vec::new();
    file.take(22).read_to_end(&mut head)?;
    match head.get(16..) {
        // WiredTiger's magic number, and the versions up to 5.
        Some([0x64, 0x10, 0x10, 0, 1..=5, 0]) => Ok(()),
        _ if head.iter().all(|byte| *byte == 0) => Ok(()),
        _ => Err(io::Error::other(
            "the journal has an unknown format; install a release of sempre that supports this version of MongoDB",
        )),
    }
}

/// The end of the records that follow `offset` without a hole. A record begins with its length,
/// and the rest of the file is zero. A copy beyond that end could see a record without its start.
fn end_of_records(file: impl Read + Seek, mut offset: u64) -> io::Result<u64> {
    let (mut file, mut length) = (BufReader::new(file), [0; 4]);
    file.seek(SeekFrom::Start(offset))?;
    loop {
        match file.read_exact(&mut length).map(|()| u32::from_le_bytes(length)) {
            Ok(0) => return Ok(offset),
            Ok(length) => {
                offset += u64::from(length);
                file.seek_relative(i64::from(length) - 4)?;
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(offset),
            Err(error) => return Err(error),
        }
    }
}

/// The settings that a server needs to open the files, or that shape new files.
pub fn storage_settings(mut running: Settings) -> Settings {
    const KEPT: [&str; 5] = [
        "storage.directoryPerDB",
        "storage.wiredTiger.engineConfig.directoryForIndexes",
        "storage.wiredTiger.engineConfig.journalCompressor",
        "storage.wiredTiger.collectionConfig.blockCompressor",
        "storage.wiredTiger.indexConfig.prefixCompression",
    ];
    running.retain(|name, _| KEPT.contains(&name.as_str()));
    running
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_of_an_unknown_version_is_refused() {
        for (version, is_known) in [(5, true), (6, false)] {
            let mut file = [0_u8; 128];
            file[16..21].copy_from_slice(&[0x64, 0x10, 0x10, 0, version]);
            assert_eq!(check_journal_format(&file[..]).is_ok(), is_known);
        }
        check_journal_format(&[0_u8; 128][..]).unwrap();
    }

    #[test]
    fn journal_ends_at_the_first_hole() {
        assert_eq!(journal_position("a=(1),checkpoint_lsn=(7,128),b"), Some((7, 128)));
        let mut file = vec![0; 1024];
        for (offset, length) in [(128, 256u32), (384, 128), (640, 128)] {
            file[offset..offset + 4].copy_from_slice(&length.to_le_bytes());
        }
        assert_eq!(end_of_records(io::Cursor::new(&file), 128).unwrap(), 512);
        assert_eq!(end_of_records(io::Cursor::new(&file[..512]), 128).unwrap(), 512);
    }
}
