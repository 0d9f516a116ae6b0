//! Transactions that a standby received, and had not applied when it ended.
//!
//! It acknowledged them, so they count. MariaDB throws its relay logs away when GTID replication is
//! started again, and would ask the primary for them; which may be gone by then. So they are applied
//! from the files first.

use crate::{
    ADMIN, Error, Instance, Result, Session,
    access::session_settings,
    instance::{finish, succeeded},
    unapplied,
};
use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::task::spawn_blocking;

/// The client names the server's own errors like this, and those of the connection with a 2.
const REFUSED: &str = "ERROR 1";
/// About so many bytes are copied out of the relay logs at a time, as they take room on the disk twice.
const PIECE_BYTES: u64 = 1 << 30;
/// The longest statement that MariaDB ever takes, bytes. Here all rows that a statement changed stand in one.
const STATEMENT_MAX: u64 = 1 << 30;

impl Instance {
    /// Applies what is left in the relay logs. Replication must not run. Doing it again does nothing, nor does it on a standby
    /// that somebody wrote on: what was written there has taken the number of something received. That would be left out, and
    /// with the next transaction behind it nothing would tell any more that it is missing.
    pub(crate) async fn apply_relay_logs(
        &self,
        session: &mut Session,
        password: &str,
    ) -> Result<()> {
        if self.is_astray(session).await? {
            return Ok(());
        }
        let log = self.tmp_dir().join("unapplied");
        let applied = self.apply_unapplied(&log, session, password).await;
        // It is there only if there were relay logs.
        let _ = fs::remove_file(&log);
        applied
    }

    /// By way of a `log` that is made for it.
    async fn apply_unapplied(
        &self,
        log: &Path,
        session: &mut Session,
        password: &str,
    ) -> Result<()> {
        let mut logs = self.relay_logs()?;
        while !logs.is_empty() {
            let from = session.history().await?.last_numbers();
            let (relay_logs, applied, to) = (logs.clone(), from.clone(), log.to_owned());
            let copy = move || unapplied::copy(&relay_logs, applied, &to, PIECE_BYTES);
            let piece = spawn_blocking(copy).await.map_err(|e| Error::Unfit(e.to_string()))??;
            if piece.last != from {
                self.apply_log(log, session, password).await?;
                let to = session.history().await?.last_numbers();
                if to != piece.last {
                    return Err(Error::NotApplied(format!(
                        "with what it had received, it should have come to {:?} (by domain), and is at {to:?}",
                        piece.last
                    )));
                }
                tracing::info!(?from, ?to, "applied what was received before the server ended");
            }
            logs.drain(..piece.done);
        }
        Ok(())
    }

    async fn apply_log(&self, log: &Path, session: &mut Session, password: &str) -> Result<()> {
        let usual = session.query("SELECT @@global.max_allowed_packet").await?;
        let set = |bytes: &str| [format!("SET GLOBAL max_allowed_packet = {bytes}")];
        session.run(set(&STATEMENT_MAX.to_string())).await?;
        let applied = self.run_log(log, password).await;
        session.run(set(usual.value())).await?;
        applied
    }

    /// Runs all that is in a log.
    async fn run_log(&self, log: &Path, password: &str) -> Result<()> {
        let reader = "mariadb-binlog";
        let mut read = self.installation.command(reader)?;
        read.arg("--no-defaults").arg(log).kill_on_drop(true);
        read.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut read = read.spawn().map_err(Error::io("run", reader))?;
        let output = read.stdout.take().ok_or_else(|| Error::Connection("no output".into()))?;
        let output: Stdio = output.try_into().map_err(Error::io("run", reader))?;
        let mut apply = self.installation.command("mariadb")?;
        apply
            .args(["--no-defaults", "--batch", "--binary-mode"])
            .arg(format!("--max-allowed-packet={STATEMENT_MAX}"))
            .arg(format!("--socket={}", self.socket().display()))
            .arg(format!("--init-command={}", session_settings(self.flavour())))
            .arg(format!("--user={ADMIN}"))
            .env("MYSQL_PWD", password)
            .stdin(output);
        let (applied, read) = tokio::join!(finish("mariadb", apply), read.wait_with_output());
        applied.map_err(|error| match error {
            Error::Program { why, .. } if why.contains(REFUSED) => Error::NotApplied(why),
            other => other,
        })?;
        // All that is before its error was applied.
        succeeded(reader, read.map_err(Error::io("run", reader))?)
            .map_err(|error| Error::NotApplied(error.to_string()))
    }

    fn relay_logs(&self) -> Result<Vec<PathBuf>> {
        let dir = &self.layout.data_dir;
        let index = dir.join("relay.index");
        match fs::read_to_string(&index) {
            Ok(text) => {
                Ok(text.lines().map(|line| dir.join(line)).filter(|p| p.is_file()).collect())
            }
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(e) => Err(Error::io("read", &index)(e)),
        }
    }
}
