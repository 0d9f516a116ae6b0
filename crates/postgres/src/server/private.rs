//! The launcher of private servers, which a restore or an upgrade runs without the guard.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::File,
    io,
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

/// The interval between checks for the exit.
const POLL: Duration = Duration::from_millis(10);
/// The time limit of an immediate shutdown. The server itself kills its children after 5 s.
const QUIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A running server. Dropping the value ends the server and waits for its exit.
#[derive(Debug)]
pub struct PrivateServer(Child);

impl PrivateServer {
    /// Starts a server, whose messages go to `log`.
    pub fn spawn(mut command: Command, log: File) -> io::Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().map(Self)
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// The exit status, if the server has exited.
    pub fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }

    /// Waits until the server exits.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            match self.exit_status()? {
                Some(status) => return Ok(status),
                None => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// Shuts the server down cleanly. The exit status shows whether it has failed before.
    pub async fn stop(&mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::SIGINT);
        self.wait().await
    }

    fn is_running(&mut self) -> bool {
        matches!(self.exit_status(), Ok(None))
    }

    fn signal(&mut self, signal: Signal) {
        // The ID of a process that has been waited for may belong to another one.
        if self.is_running()
            && let Ok(pid) = i32::try_from(self.id())
        {
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }
}

impl Drop for PrivateServer {
    fn drop(&mut self) {
        if !self.is_running() {
            return;
        }
        // SIGQUIT lets the server end its children and release its shared memory.
        self.signal(Signal::SIGQUIT);
        sempre_fs_util::run_blocking(|| {
            let began = Instant::now();
            while self.is_running() && began.elapsed() < QUIT_TIMEOUT {
                std::thread::sleep(POLL);
            }
            self.signal(Signal::SIGKILL);
            let _ = self.0.wait();
        });
    }
}
