//! Runs servers and tools that must not outlive this process.

use nix::{
    sys::{prctl, signal::Signal},
    unistd::{getpid, getppid},
};
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::error_lines;
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{SyncSender, sync_channel},
    time::Duration,
};

/// The interval between checks for the exit.
const POLL: Duration = Duration::from_millis(10);
/// The length of the log's end that is searched for errors, and the number that is quoted.
const TAIL_BYTES: u64 = 64 << 10;
const LINES: usize = 3;

/// A child process. Dropping the value kills it and waits for its exit.
pub(crate) struct Process {
    name: &'static str,
    child: Child,
    log: PathBuf,
    /// Keeps the thread that spawned the child. The kernel kills the child when that thread ends.
    _parent: SyncSender<()>,
}

impl Process {
    /// Starts a command with this standard input and output. Its error output goes to `log`.
    pub fn spawn(
        name: &'static str,
        mut command: tokio::process::Command,
        (input, output): (Stdio, Stdio),
        log: &Path,
    ) -> Result<Self> {
        let file = File::create(log).map_err(Error::io("write", log))?;
        command.stdin(input).stdout(output).stderr(file);
        let parent = getpid();
        // SAFETY: between fork and exec only system calls are made, and nothing is allocated.
        unsafe {
            command.pre_exec(move || {
                prctl::set_pdeathsig(Signal::SIGKILL)?;
                if getppid() == parent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
            });
        }
        let ((spawned, child), (keeps, kept)) = (sync_channel(1), sync_channel(0));
        std::thread::spawn(move || {
            let child = Command::spawn(&mut command.into_std());
            let _ = spawned.send(child);
            let _ = kept.recv();
        });
        let child = child.recv().map_err(Error::engine)?.map_err(Error::io("run", name))?;
        Ok(Self { name, child, log: log.to_owned(), _parent: keeps })
    }

    /// Starts a command without input and output.
    pub fn quiet(name: &'static str, command: tokio::process::Command, log: &Path) -> Result<Self> {
        Self::spawn(name, command, (Stdio::null(), Stdio::null()), log)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether the process has exited. Fails if it has exited with an error.
    pub fn has_exited(&mut self) -> Result<bool> {
        match self.child.try_wait().map_err(Error::io("wait for", self.name))? {
            Some(status) if !status.success() => {
                let why = error_lines(&self.log_tail(), LINES).join(" / ");
                Err(Error::Refused(format!("`{}` failed ({status}): {why}", self.name)))
            }
            status => Ok(status.is_some()),
        }
    }

    /// Waits for a successful exit.
    pub async fn wait(&mut self) -> Result<()> {
        while !self.has_exited()? {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// The end of the error output.
    pub fn log_tail(&self) -> String {
        let tail = sempre_fs_util::log_tail(&self.log, TAIL_BYTES).unwrap_or_default();
        String::from_utf8_lossy(&tail).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
