//! A server that runs for a moment, and for its agent alone: nobody else can connect, and it is killed once it has
//! done its work.

use crate::{Error, Result, Session};
use std::{fs::File, path::Path, process::Stdio, time::Duration};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};

/// Between two looks at whether it answers.
const POLL: Duration = Duration::from_millis(20);

/// A running server, and the connection to it.
pub(crate) struct Private {
    server: Child,
    pub session: Session,
}

impl Private {
    /// Runs a server and waits until it answers by `socket`. What it says goes to `log`.
    pub async fn start(
        mut command: Command,
        socket: &Path,
        log: &Path,
        (user, password): (&str, &str),
        within: Duration,
    ) -> Result<Self> {
        let said = File::create(log).map_err(Error::io("write", log))?;
        command
            .args(["--skip-networking", "--loose-mysqlx=OFF"])
            .arg(format!("--socket={}", socket.display()))
            .arg(format!("--pid-file={}", socket.with_extension("pid").display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(said)
            .kill_on_drop(true);
        let mut server = command.spawn().map_err(Error::io("run", "mysqld"))?;
        let ends = Instant::now() + within;
        loop {
            match Session::connect(socket, user, password).await {
                Ok(mut session) => {
                    session.set_up().await?;
                    return Ok(Self { server, session });
                }
                Err(error) if Instant::now() >= ends => return Err(error),
                Err(_) => sleep(POLL).await,
            }
            if let Ok(Some(status)) = server.try_wait() {
                let why = format!("{status}; {} says why", log.display());
                return Err(Error::Program { program: "mysqld", why });
            }
        }
    }

    /// Ends it cleanly.
    pub async fn shut_down(mut self) -> Result<()> {
        self.session.run(["SHUTDOWN"]).await?;
        let status = self.server.wait().await.map_err(Error::io("end", "the server"))?;
        match status.success() {
            true => Ok(()),
            false => {
                let program = "the server";
                Err(Error::Program { program, why: format!("it ended badly: {status}") })
            }
        }
    }

    /// What counts is on the disk.
    pub async fn end(mut self) -> Result<()> {
        self.server.kill().await.map_err(Error::io("end", "mysqld"))
    }
}
