//! The launcher of private servers and of tools, which must not outlive this process.

use crate::{Error, Result, Session, error_lines};
use nix::{
    sys::{
        prctl,
        signal::{Signal, kill},
    },
    unistd::{Pid, getpid, getppid},
};
use sempre_fs_util::{run_blocking, while_progressing};
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{SyncSender, sync_channel},
    time::Duration,
};

/// The interval between connection attempts, and between checks for the exit.
const POLL: Duration = Duration::from_millis(10);
/// A server that starts may make no progress for this long. Crash recovery can take any time.
const STALL_LIMIT: Duration = Duration::from_secs(600);
/// The length of the log's end that is searched for errors, and the number that is quoted.
const TAIL_BYTES: u64 = 64 << 10;
const LINES: usize = 3;

/// A child process. Dropping the value kills it and waits for its exit.
pub struct Process {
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
        let child = child.recv().map_err(io::Error::other).and_then(|spawned| spawned);
        let child = child.map_err(Error::io("run", name))?;
        Ok(Self { name, child, log: log.to_owned(), _parent: keeps })
    }

    /// Starts a command without input and output.
    pub fn quiet(name: &'static str, command: tokio::process::Command, log: &Path) -> Result<Self> {
        Self::spawn(name, command, (Stdio::null(), Stdio::null()), log)
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until a starting server accepts a login on `socket`. Fails if the server refuses the
    /// login, exits or stalls.
    pub async fn log_in(&mut self, socket: &Path, user: &str, password: &str) -> Result<Session> {
        let (name, pid, mut last_error) = (self.name, self.id(), String::new());
        let attempts = async {
            loop {
                match Session::open(socket, user, password).await {
                    Ok(session) => return Ok(session),
                    Err(refusal @ Error::Server { .. }) => return Err(refusal),
                    Err(error) => last_error = error.to_string(),
                }
                tokio::time::sleep(POLL).await;
                if self.has_exited()? {
                    return Err(Error::InvalidState(format!("`{name}` exited at its start")));
                }
            }
        };
        let session = while_progressing(Some(pid), STALL_LIMIT, attempts).await;
        session.unwrap_or_else(|| {
            Err(Error::InvalidState(format!(
                "`{name}` made no progress at its start: {last_error}"
            )))
        })
    }

    /// Shuts a server down cleanly.
    pub async fn terminate(&mut self) -> Result<()> {
        // The ID of a process that has been waited for may belong to another one.
        if !self.has_exited()? {
            let sent = kill(Pid::from_raw(self.id() as i32), Signal::SIGTERM);
            sent.map_err(io::Error::from).map_err(Error::io("stop", self.name))?;
        }
        self.wait().await
    }

    /// Kills the process and waits for its exit.
    pub async fn kill(mut self) -> Result<()> {
        self.child.kill().map_err(Error::io("kill", self.name))?;
        while self.child.try_wait().map_err(Error::io("wait for", self.name))?.is_none() {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Whether the process has exited. Fails if it has exited with an error.
    pub fn has_exited(&mut self) -> Result<bool> {
        match self.child.try_wait().map_err(Error::io("wait for", self.name))? {
            Some(status) if !status.success() => {
                let why = error_lines(&self.log_tail(), LINES).join(" / ");
                Err(Error::InvalidState(format!("`{}` failed ({status}): {why}", self.name)))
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
        if !matches!(self.child.try_wait(), Ok(Some(_))) {
            // The process may have exited since.
            let _ = self.child.kill();
            let _ = run_blocking(|| self.child.wait());
        }
    }
}
