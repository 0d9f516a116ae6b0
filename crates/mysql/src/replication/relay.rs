//! Applies the transactions that a MariaDB standby had received but not applied when it stopped.
//!
//! The standby has acknowledged them, so they must not be lost. MariaDB discards its relay logs
//! when GTID replication restarts, and would request the transactions from a primary that may be
//! gone. They are therefore applied from the files first.

use crate::{
    ADMIN, Error, Instance, Result, Session,
    replication::unapplied,
    server::{
        access::session_settings,
        disk::read_or_empty,
        instance::{finish, succeeded},
    },
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::task::spawn_blocking;

/// The client's prefix for server errors. Connection errors start with 2.
const REFUSED: &str = "ERROR 1";
/// The approximate amount copied from the relay logs at a time, because the copy takes additional
/// disk space.
const CHUNK_BYTES: u64 = 1 << 30;
/// MariaDB's maximum statement size in bytes. All rows that a statement changed are replayed in one
/// statement.
const STATEMENT_MAX: u64 = 1 << 30;

impl Instance {
    /// Applies the rest of the relay logs. Replication must be stopped. The call is idempotent.
    ///
    /// Does nothing on a standby with errant transactions. These have taken the sequence numbers of
    /// received transactions, which would be skipped, and the next transaction would hide the gap.
    pub(crate) async fn apply_relay_logs(
        &self,
        session: &mut Session,
        password: &str,
    ) -> Result<()> {
        if self.has_errant_transactions(session).await? {
            return Ok(());
        }
        let log = self.tmp_dir().join("unapplied");
        let applied = self.apply_unapplied(&log, session, password).await;
        // The file exists only if there were relay logs.
        let _ = fs::remove_file(&log);
        applied
    }

    /// Uses `log` as a temporary file.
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
            let copy = move || unapplied::copy(&relay_logs, applied, &to, CHUNK_BYTES);
            let chunk =
                spawn_blocking(copy).await.map_err(|e| Error::InvalidState(e.to_string()))??;
            if chunk.last != from {
                self.apply_log(log, session, password).await?;
                let to = session.history().await?.last_numbers();
                if to != chunk.last {
                    return Err(Error::NotApplied(format!(
                        "after applying the relay logs, the sequence numbers by domain are {to:?} instead of {:?}",
                        chunk.last
                    )));
                }
                tracing::info!(?from, ?to, "applied the remaining relay logs");
            }
            logs.drain(..chunk.done);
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

    /// Replays a whole log.
    async fn run_log(&self, log: &Path, password: &str) -> Result<()> {
        let reader = "mariadb-binlog";
        let mut read = self.installation.command(reader)?;
        read.arg("--no-defaults").arg(log).kill_on_drop(true);
        read.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut read = read.spawn().map_err(Error::io("run", reader))?;
        let output =
            read.stdout.take().ok_or_else(|| Error::Connection("no output pipe".into()))?;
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
        // Everything before the reader's error was applied.
        succeeded(reader, read.map_err(Error::io("run", reader))?)
            .map_err(|error| Error::NotApplied(error.to_string()))
    }

    pub(crate) fn relay_logs(&self) -> Result<Vec<PathBuf>> {
        let dir = &self.layout.data_dir;
        let index = read_or_empty(&dir.join("relay.index"))?;
        Ok(index.lines().map(|line| dir.join(line)).filter(|p| p.is_file()).collect())
    }
}
