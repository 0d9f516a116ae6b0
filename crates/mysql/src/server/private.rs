//! A temporary server without networking, which only the agent uses and stops afterwards.

use crate::{Error, Process, Result, Session};
use std::path::Path;
use tokio::process::Command;

/// A running server, and the connection to it.
pub(crate) struct PrivateServer {
    process: Process,
    pub session: Session,
}

impl PrivateServer {
    /// Starts a server and waits until it accepts a login on `socket`. Its output goes to `log`.
    pub async fn start(
        mut command: Command,
        socket: &Path,
        log: &Path,
        (user, password): (&str, &str),
    ) -> Result<Self> {
        command
            .args(["--skip-networking", "--loose-mysqlx=OFF"])
            .arg(format!("--socket={}", socket.display()))
            .arg(format!("--pid-file={}", socket.with_extension("pid").display()));
        let mut process = Process::quiet("the server", command, log)?;
        let session = process.log_in(socket, user, password).await;
        Ok(Self {
            session: session
                .map_err(|why| Error::InvalidState(format!("{why}; see {}", log.display())))?,
            process,
        })
    }

    /// Shuts the server down cleanly.
    pub async fn shut_down(mut self) -> Result<()> {
        self.session.run(["SHUTDOWN"]).await?;
        self.process.wait().await
    }

    /// Kills the server. Everything that matters is already on disk.
    pub async fn end(self) -> Result<()> {
        self.process.kill().await
    }
}
