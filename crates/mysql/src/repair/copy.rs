//! Clones a MariaDB server with `mariadb-backup`. The tool reads the files of the running server on
//! the source host. Its stream is sent in chunks to the target, which unpacks and prepares it.

use crate::{
    ADMIN, Error, History, Instance, Result,
    repair::clone::FETCHER,
    replication::spool::Spool,
    server::instance::{finish, make_dir},
};
use sempre_fs_util::{beside, free_bytes, has_space_for_copy, is_vacant, run_blocking};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{Child, ChildStdin, ChildStdout},
};

/// The size of a chunk.
const CHUNK_BYTES: usize = 4 << 20;
/// The least space that reading ahead leaves free.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// The name of a clone's staging directory.
pub(crate) const COPY: &str = "copy";
/// The file that records the last transaction of a backup: since MariaDB 11.1, and before.
const POSITIONS: [&str; 2] = ["mariadb_backup_binlog_info", "xtrabackup_binlog_info"];

/// The sending side of a clone.
#[derive(Debug)]
pub struct Source {
    child: Child,
    output: ChildStdout,
    /// The part of the next chunk that a cancelled request has read.
    chunk: Vec<u8>,
    /// The chunks before that one which were read ahead, and the directory of their file.
    spool: Option<Spool>,
    spool_dir: PathBuf,
    /// The tool's log, which is quoted on failure.
    log: PathBuf,
}

impl Instance {
    /// Starts to stream a backup of the running server.
    pub fn begin_reading(&self, password: &str) -> Result<Source> {
        let log = self.layout.log_file.with_file_name("mariadb-backup.log");
        let file = fs::File::create(&log).map_err(Error::io("write", &log))?;
        let mut child = self
            .installation
            .command("mariadb-backup")?
            .arg(format!("--defaults-file={}", self.config_file().display()))
            .args(["--backup", "--stream=mbstream", &format!("--user={ADMIN}")])
            .args(crate::backup_options())
            .env("MYSQL_PWD", password)
            .arg(format!("--socket={}", self.socket().display()))
            .arg(format!("--target-dir={}", self.layout.run_dir.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(file)
            .kill_on_drop(true)
            .spawn()
            .map_err(Error::io("run", "mariadb-backup"))?;
        let output =
            child.stdout.take().ok_or_else(|| Error::Connection("no output pipe".into()))?;
        Ok(Source { child, output, chunk: Vec::new(), spool: None, spool_dir: self.tmp_dir(), log })
    }

    /// Starts to unpack a backup into a staging directory. The old data is removed first if there
    /// is no space for both.
    pub fn begin_writing(&self) -> Result<Target> {
        self.remove_staging()?;
        self.free_space_for_clone()?;
        let copy = self.staging(COPY)?;
        let dir = &copy.layout.data_dir;
        make_dir(dir)?;
        let mut child = self
            .installation
            .command("mbstream")?
            .arg("-x")
            .arg("-C")
            .arg(dir)
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(Error::io("run", "mbstream"))?;
        let input = child.stdin.take().ok_or_else(|| Error::Connection("no input pipe".into()))?;
        Ok(Target { copy, data_dir: self.layout.data_dir.clone(), child, input })
    }

    /// This instance with a staging directory as its data directory. The staging directory is next
    /// to the real one, or inside it if that cannot be renamed.
    pub(crate) fn staging(&self, name: &str) -> Result<Self> {
        let around = beside(&self.layout.data_dir, name);
        make_dir(&around)?;
        let mut staging = self.clone();
        // One level deeper, because MySQL finds no files in a data directory whose name starts with
        // a dot.
        staging.layout.data_dir = around.join("data");
        Ok(staging)
    }

    /// Removes the staging directories of interrupted clones and restores.
    pub fn remove_staging(&self) -> Result<()> {
        for name in [COPY, FETCHER] {
            remove(&beside(&self.layout.data_dir, name))?;
        }
        Ok(())
    }

    /// Removes the data if there is no space for a clone of about the same size. Also completes an
    /// interrupted removal, whose remains could leave no space for any clone.
    pub(crate) fn free_space_for_clone(&self) -> Result<()> {
        let dir = &self.layout.data_dir;
        let goes = is_vacant(dir).and_then(|vacant| Ok(vacant || !has_space_for_copy(dir)?));
        match goes.map_err(Error::io("inspect", dir))? {
            true => remove(dir),
            false => Ok(()),
        }
    }

    /// Writes the marker file of this clone and moves the clone to `data_dir`.
    pub(crate) fn install_clone(&self, data_dir: &Path, system_identifier: u64) -> Result<()> {
        self.mark(system_identifier, false)?;
        self.move_to(data_dir)
    }

    /// Syncs this data directory to disk, then replaces `data_dir` with it.
    pub(crate) fn move_to(&self, data_dir: &Path) -> Result<()> {
        sync_all_below(&self.layout.data_dir)?;
        sempre_fs_util::replace(data_dir, &self.layout.data_dir)
            .map_err(Error::io("replace", data_dir))
    }
}

/// Removes a directory and its contents.
pub(crate) fn remove(dir: &Path) -> Result<()> {
    sempre_fs_util::remove(dir).map_err(Error::io("remove", dir))
}

/// Syncs the whole file system, which covers files that other processes wrote.
fn sync_all_below(dir: &Path) -> Result<()> {
    sempre_fs_util::sync_file_system(dir).map_err(Error::io("sync", dir))
}

impl Source {
    /// Completes the next chunk, unless the stream ends before.
    async fn fill(&mut self) -> Result<()> {
        let missing = CHUNK_BYTES - self.chunk.len();
        self.chunk.reserve(missing);
        let mut limited = (&mut self.output).take(missing as u64);
        let failed = || Error::io("read from", "mariadb-backup");
        while limited.read_buf(&mut self.chunk).await.map_err(failed())? > 0 {}
        Ok(())
    }

    /// Moves the next chunk to a temporary file, so that `mariadb-backup` need not wait for the
    /// recipient. Returns false at the end of the stream. The file takes at most half of the free
    /// space. An error or a cancellation loses nothing.
    pub async fn read_ahead(&mut self) -> Result<bool> {
        self.fill().await?;
        if self.chunk.is_empty() {
            return Ok(false);
        }
        let stored = run_blocking(|| {
            let spool = match &mut self.spool {
                Some(spool) => spool,
                none => none.insert(Spool::create(&self.spool_dir)?),
            };
            if free_bytes(&self.spool_dir)? < spool.bytes().max(FREE_BYTES_MIN) {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            spool.push(&self.chunk)
        });
        stored.map_err(Error::io("buffer a clone in", &self.spool_dir))?;
        self.chunk.clear();
        Ok(true)
    }

    /// The next chunk. An empty chunk means that the backup is complete.
    pub async fn next(&mut self) -> Result<Vec<u8>> {
        self.spool.take_if(|spool| spool.is_empty());
        if let Some(spool) = &mut self.spool {
            let chunk = run_blocking(|| spool.pop(CHUNK_BYTES));
            return chunk.map_err(Error::io("read a clone from", &self.spool_dir));
        }
        self.fill().await?;
        let chunk = std::mem::take(&mut self.chunk);
        if chunk.is_empty() {
            let status = self.child.wait().await.map_err(Error::io("run", "mariadb-backup"))?;
            if !status.success() {
                let text = fs::read_to_string(&self.log).unwrap_or_default();
                let why = text.lines().rev().find(|line| !line.is_empty()).unwrap_or_default();
                return Err(Error::Program {
                    program: "mariadb-backup",
                    why: format!("{status}: {why} (see {})", self.log.display()),
                });
            }
        }
        Ok(chunk)
    }
}

/// The receiving side of a clone.
#[derive(Debug)]
pub struct Target {
    copy: Instance,
    data_dir: PathBuf,
    child: Child,
    input: ChildStdin,
}

impl Target {
    /// Writes a chunk.
    pub async fn take(&mut self, chunk: &[u8]) -> Result<()> {
        self.input.write_all(chunk).await.map_err(Error::io("write to", "mbstream"))
    }

    /// Prepares the backup and replaces the data directory with it. `history` is the source's
    /// history at any time after the backup started.
    pub async fn complete(self, history: &History, system_identifier: u64) -> Result<()> {
        self.prepare().await?.install(history, system_identifier)
    }

    /// Makes the unpacked backup consistent.
    pub async fn prepare(self) -> Result<PreparedCopy> {
        let Self { copy, data_dir, mut child, input } = self;
        drop(input);
        let status = child.wait().await.map_err(Error::io("run", "mbstream"))?;
        if !status.success() {
            return Err(Error::Program { program: "mbstream", why: status.to_string() });
        }
        let dir = &copy.layout.data_dir;
        let mut prepare = copy.installation.command("mariadb-backup")?;
        // The file has the source's page size.
        prepare.arg(format!("--defaults-file={}", dir.join("backup-my.cnf").display()));
        prepare.arg("--prepare").args(crate::prepare_options(dir)).stdin(Stdio::null());
        prepare.arg(copy.tmp_dir_option());
        prepare.arg(format!("--target-dir={}", dir.display()));
        finish("mariadb-backup", prepare).await?;
        let position = POSITIONS.iter().map(|name| dir.join(name)).find(|path| path.exists());
        let path = position.unwrap_or_else(|| dir.join(POSITIONS[0]));
        let text = fs::read_to_string(&path).map_err(Error::io("read", &path))?;
        // File, offset, GTID.
        let mut words = text.split_whitespace();
        let mut next = || words.next().unwrap_or_default();
        let coordinates = (next().to_owned(), next().parse().unwrap_or_default());
        Ok(PreparedCopy { coordinates, last: next().parse()?, copy, data_dir })
    }
}

/// A consistent backup in a staging directory.
#[derive(Debug)]
pub struct PreparedCopy {
    pub(crate) copy: Instance,
    data_dir: PathBuf,
    /// The source's binary log file and offset at the end of the backup.
    pub(crate) coordinates: (String, u64),
    /// The last transaction of the backup.
    pub(crate) last: History,
}

impl PreparedCopy {
    /// See [`Target::complete`].
    pub fn install(self, history: &History, system_identifier: u64) -> Result<()> {
        let Self { copy, data_dir, last, .. } = self;
        // mariadb-backup records `gtid_current_pos`. After a reset of the binary log, that is the
        // position at which the source stopped being a standby, and replication from there skips rows.
        let surplus = last.beyond(history);
        if !surplus.is_empty() {
            return Err(Error::InvalidState(format!(
                "the clone has the position {surplus}, which is not in the binary log of its source ({history})"
            )));
        }
        copy.set_history(&history.until(&last))?;
        copy.install_clone(&data_dir, system_identifier)
    }
}
