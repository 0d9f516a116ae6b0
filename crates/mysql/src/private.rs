//! A temporary server without networking, which only the agent uses and stops afterwards.

use crate::{Error, Result, Session};
use sempre_fs_util::while_progressing;
use std::{fs::File, path::Path, process::Stdio, time::Duration};
use tokio::{
    process::{Child, Command},
    time::sleep,
};

/// The interval between connection attempts.
const POLL: Duration = Duration::from_millis(20);
/// A server that starts may make no progress for this long. Crash recovery can take any time.
const STALL_LIMIT: Duration = Duration::from_secs(600);

/// A running server, and the connection to it.
pub(crate) struct PrivateServer {
    server: Child,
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
        let output_text = File::create(log).map_err(Error::io("write", log))?;
        command
            .args(["--skip-networking", "--loose-mysqlx=OFF"])
            .arg(format!("--socket={}", socket.display()))
            .arg(format!("--pid-file={}", socket.with_extension("pid").display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(output_text)
            .kill_on_drop(true);
        let mut server = command.spawn().map_err(Error::io("run", "the server"))?;
        let (pid, mut refusal) = (server.id(), String::new());
        let log_in = async {
            loop {
                match Session::connect(socket, user, password).await {
                    Ok(session) => return Ok(session),
                    Err(error) => refusal = error.to_string(),
                }
                sleep(POLL).await;
                if let Ok(Some(status)) = server.try_wait() {
                    return Err(status.to_string());
                }
            }
        };
        let session = while_progressing(pid, STALL_LIMIT, log_in).await.unwrap_or(Err(refusal));
        let mut session = session.map_err(|why| Error::Program {
            program: "the server",
            why: format!("{why}; see {}", log.display()),
        })?;
        session.set_up().await?;
        Ok(Self { server, session })
    }

    /// Shuts the server down cleanly.
    pub async fn shut_down(mut self) -> Result<()> {
        self.session.run(["SHUTDOWN"]).await?;
        let status = self.server.wait().await.map_err(Error::io("wait for", "the server"))?;
        match status.success() {
            true => Ok(()),
            false => {
                let program = "the server";
                Err(Error::Program { program, why: format!("shutdown ended with {status}") })
            }
        }
    }

    /// Kills the server. Everything that matters is already on disk.
    pub async fn end(mut self) -> Result<()> {
        self.server.kill().await.map_err(Error::io("kill", "the server"))
    }
}
