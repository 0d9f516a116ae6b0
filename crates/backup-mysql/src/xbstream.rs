//! Copies a MariaDB server with `mariadb-backup`, and stores its stream without a staging copy.
//!
//! The tool writes InnoDB's files once and in order, so they go straight into the repository. It may
//! rewrite or rename the other files, which are small, and it copies them while it holds a lock.
//! `mbstream` therefore unpacks those into the staging directory, and they are stored afterwards.

use crate::{
    base::{Files, Source},
    private::process_error,
    server::query,
    state::State,
};
use nix::fcntl::{FcntlArg, fcntl};
use sempre_backup::{FileSink, SourceContent, Writing};
use sempre_backup_jobs::{Error, Result};
use sempre_backup_log::list_files;
use sempre_mysql::{ADMIN, Process, quoted};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::sync::oneshot;

const TOOL: &str = "mariadb-backup";
const MAGIC: &[u8] = b"XBSTCK01";
/// The types of chunks.
const PAYLOAD: u8 = b'P';
const END: u8 = b'E';
const REMOVE: u8 = b'D';
const RENAME: u8 = b'R';
const SEEK: u8 = b'S';
/// The longest path in a chunk.
const PATH_MAX: u64 = 512;
/// The capacity of the pipe. The default costs a context switch for each 64 KiB.
const PIPE_BYTES: i32 = 1 << 20;
/// The highest `max_allowed_packet`.
const PACKET_MAX: &str = "1073741824";
/// The file that has the position in the binary log: since MariaDB 11.1, and before.
const POSITIONS: [&str; 2] = ["mariadb_backup_binlog_info", "xtrabackup_binlog_info"];

/// Stores the files of the running server.
pub(crate) async fn copy(source: &mut Source<'_>, writing: &mut Writing) -> Result<Files> {
    let (server, staging) = (source.server, &source.staging.path);
    source.staging.clear()?;
    source.progress.expect(sempre_mysql::data_bytes(&server.layout.data_dir));
    let unpacked = staging.join("files");
    fs::create_dir(&unpacked).map_err(Error::io("create", &unpacked))?;
    let pipe = || io::pipe().map_err(Error::io("create", "a pipe"));
    let ((mut stream, output), (input, mut others)) = (pipe()?, pipe()?);
    // The default capacity works too.
    let _ = fcntl(&stream, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
    let mut command = source.installation.command("mbstream").map_err(Error::engine)?;
    command.arg("-x").arg("-C").arg(&unpacked);
    let log = staging.join("mbstream.log");
    let mut unpack = Process::spawn("mbstream", command, (input.into(), Stdio::null()), &log)
        .map_err(process_error)?;
    let mut command = source.installation.command(TOOL).map_err(Error::engine)?;
    command
        .arg(format!("--defaults-file={}", server.option_file().display()))
        .args(["--backup", "--stream=mbstream", &format!("--user={ADMIN}")])
        .args(sempre_mysql::backup_options())
        .env("MYSQL_PWD", &server.admin_password)
        .arg(format!("--socket={}", server.socket().display()))
        .arg(format!("--target-dir={}", staging.display()))
        .arg(format!("--tmpdir={}", staging.display()));
    let log = server.layout.log_file.with_file_name("base-backup.log");
    let mut tool = Process::spawn(TOOL, command, (Stdio::null(), output.into()), &log)
        .map_err(process_error)?;

    let ((ended, has_ended), (staged, is_staged)) = (oneshot::channel(), oneshot::channel());
    let store = writing.copy_stream(move |files| {
        let is_complete = split(&mut stream, files, &mut others)?;
        drop((stream, others));
        let _ = ended.send(());
        let staged = is_staged.blocking_recv().ok().filter(|_| is_complete);
        let incomplete = || refused(format!("the output of `{TOOL}` is incomplete"));
        add_staged(files, staged.ok_or_else(incomplete)?)
    });
    let wait = async {
        // If the repository has failed, its error is the cause.
        if has_ended.await.is_ok() {
            // The failure of either tool can be the cause of the other's.
            match (tool.wait().await, unpack.wait().await) {
                (Err(one), Err(other)) => return Err(Error::Refused(format!("{one}; {other}"))),
                (one, other) => one.and(other).map_err(process_error)?,
            }
            let listed = list_files(&unpacked, &|path| path.ends_with(".isl"))?;
            let _ = staged.send(listed);
        }
        Ok::<_, Error>(())
    };
    let (stored, waited) = tokio::join!(store, wait);
    waited?;
    let late_segments = stored?;
    let state = position(source, &unpacked).await?;
    Ok(Files { state, sorted_segments: 0, late_segments, alarms: Vec::new() })
}

/// The transactions of the backup. The GTID that the tool records is a standby's `gtid_slave_pos`,
/// which can be behind its commits, so the offset in the binary log is used instead.
async fn position(source: &mut Source<'_>, dir: &Path) -> Result<State> {
    let path = POSITIONS.iter().map(|name| dir.join(name)).find(|path| path.exists());
    let path = path.unwrap_or_else(|| dir.join(POSITIONS[0]));
    let text = fs::read_to_string(&path).map_err(Error::io("read", &path))?;
    let mut words = text.split_whitespace();
    let (log, offset) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let statement = format!("SELECT BINLOG_GTID_POS({}, {})", quoted(log), quoted(offset));
    let mut found = query(&mut source.session, &statement).await?;
    if found.value().is_empty() {
        // The function fails at an event that is longer than the session's packet limit. A session
        // takes that limit from the global one when it begins.
        let usual = query(&mut source.session, "SELECT @@global.max_allowed_packet").await?;
        let set = |bytes: &str| format!("SET GLOBAL max_allowed_packet = {bytes}");
        query(&mut source.session, &set(PACKET_MAX)).await?;
        let session = source.server.connect_local().await;
        query(&mut source.session, &set(usual.value())).await?;
        found = query(&mut session?, &statement).await?;
    }
    let Some(last) = found.rows.first().and_then(|row| row.first()?.as_deref()) else {
        return Err(Error::Refused(format!(
            "the binary log {log} was purged or reset during the backup. Run the backup again"
        )));
    };
    let last = State::parse(last)?;
    match source.server.is_galera() {
        true => Ok(last.split().0),
        false => Ok(source.committed().await?.until(&last)),
    }
}

fn refused(why: String) -> sempre_backup::Error {
    sempre_backup::Error::Refused(why)
}

/// The start of a chunk.
struct Chunk {
    /// All its bytes before the payload.
    head: Vec<u8>,
    is_rewritten: bool,
    kind: u8,
    path: String,
    offset: u64,
    /// The length of the payload.
    bytes: u64,
}

impl Chunk {
    /// Returns `None` at the end of the stream.
    fn read(stream: &mut dyn Read) -> io::Result<Option<Self>> {
        let mut head = Vec::new();
        if stream.take(1).read_to_end(&mut head)? == 0 {
            return Ok(None);
        }
        let mut field = |bytes: u64| {
            let mut field = vec![0; bytes.min(PATH_MAX) as usize];
            stream.read_exact(&mut field)?;
            head.extend(&field);
            io::Result::Ok(field)
        };
        let number = |field: Vec<u8>| field.iter().rfold(0, |n, byte| n << 8 | u64::from(*byte));
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        if field(7)? != MAGIC[1..] {
            return Err(invalid("a chunk has no magic number"));
        }
        let (flags, kind, length) = (field(1)?[0], field(1)?[0], number(field(4)?));
        let path = String::from_utf8(field(length)?).map_err(|_| invalid("a path is not UTF-8"))?;
        let (bytes, offset) = match kind {
            PAYLOAD => (number(field(8)?), number(field(12)?[..8].to_vec())),
            RENAME => (number(field(4)?), 0),
            SEEK => (0, number(field(8)?)),
            END | REMOVE => (0, 0),
            _ => return Err(invalid("a chunk has an unknown type")),
        };
        let path = path.trim_start_matches("./").to_owned();
        Ok(Some(Self { head, is_rewritten: flags & 2 != 0, kind, path, offset, bytes }))
    }

    /// Whether it belongs to a tablespace that is copied while no lock is held.
    fn is_tablespace(&self) -> bool {
        let is_shared = ["ibdata", "undo"].iter().any(|name| self.path.starts_with(name));
        self.path.ends_with(".ibd") || is_shared && !self.path.contains('/')
    }

    fn is_innodb(&self) -> bool {
        self.is_tablespace() || self.path.ends_with(".new") || self.path == "ib_logfile0"
    }
}

/// Stores InnoDB's files, and passes all other chunks on. Returns false if the stream ends inside a
/// chunk or `others` is closed, which means that a tool has failed.
fn split(
    stream: &mut dyn Read,
    files: &mut FileSink,
    others: &mut dyn Write,
) -> sempre_backup::Result<bool> {
    loop {
        let chunk = match Chunk::read(stream) {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return Ok(true),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
            Err(error) => {
                return Err(refused(format!("`{TOOL}` wrote an invalid stream: {error}")));
            }
        };
        let Chunk { path, offset, bytes, .. } = &chunk;
        match chunk.kind {
            _ if !chunk.is_innodb() => {
                let mut whole = chunk.head.as_slice().chain(stream.take(*bytes));
                if io::copy(&mut whole, others).ok() != Some(chunk.head.len() as u64 + bytes) {
                    return Ok(false);
                }
            }
            PAYLOAD if !chunk.is_rewritten => {
                match files.append(path, *offset, stream, *bytes) {
                    Err(_) if stream.read(&mut [0]).is_ok_and(|read| read == 0) => {
                        return Ok(false);
                    }
                    appended => appended?,
                }
                if chunk.is_tablespace() {
                    files.throttle(*bytes);
                }
            }
            END => files.close(path)?,
            _ => return Err(refused(format!("`{TOOL}` changed {path} after it had copied it"))),
        }
    }
}

/// Stores the unpacked files. They lack the links to tablespaces outside the data directory, so a
/// restore finds those tablespaces inside its target.
fn add_staged(
    files: &mut FileSink,
    listed: Vec<sempre_backup::Source>,
) -> sempre_backup::Result<()> {
    let unread = |path: &PathBuf, e| refused(format!("could not read {}: {e}", path.display()));
    for staged in listed {
        let SourceContent::File(bytes, _) = staged.what else {
            files.directory(&staged.path)?;
            continue;
        };
        let mut file = File::open(&staged.from).map_err(|e| unread(&staged.from, e))?;
        files.append(&staged.path, 0, &mut file, bytes)?;
        files.close(&staged.path)?;
        files.throttle(bytes);
    }
    Ok(())
}
