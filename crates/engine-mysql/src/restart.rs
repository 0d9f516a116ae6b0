//! The requested restart. MySQL is shut down cleanly for it where that is safe and fast, or where
//! another release starts next (ADR 34).

use crate::MysqlJob;
use anyhow::Result;
use sempre_engine::Outcome;
use sempre_fs_util::while_progressing;
use sempre_guard::StopMode;
use sempre_mysql::{Flavour, Session};
use std::time::Duration;
use tokio::time::timeout;

/// The time for the last commits to end. The server is killed if they do not.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for read-only mode, which a running write delays. Clients are held meanwhile.
const READ_ONLY_TIMEOUT: Duration = Duration::from_secs(1);
/// A shutdown may make no progress for this long. MySQL sleeps for up to 15 s during it.
const STALL_LIMIT: Duration = Duration::from_secs(20);

impl MysqlJob {
    pub(crate) async fn restart_with_standbys(&mut self) -> Result<Outcome> {
        let session = self.save_buffer_pool().await;
        if !self.drain_for_restart().await {
            return Ok(self.postponed());
        }
        let is_primary = self.server.runs_primary();
        if is_primary && self.server.instance.flavour() == Flavour::Mariadb {
            // The shutdown ends one session after another. None may commit with the locks of another.
            self.update(|applied| applied.admitted = false)?;
            if !matches!(timeout(READ_ONLY_TIMEOUT, self.admit(false)).await, Ok(Ok(()))) {
                tracing::warn!("could not set read-only mode before the shutdown");
            }
        }
        if let Some(mut session) = session {
            // Clients wait for a primary, whose shutdown is slow while standbys are connected.
            let is_slow =
                is_primary && !session.connected_members().await.is_ok_and(|all| all.is_empty());
            if !is_slow || self.changes_release(&mut session).await {
                self.update(|applied| applied.admitted = false)?;
                let quiet =
                    timeout(QUIET_TIMEOUT, self.end_commits(&mut session, is_primary)).await;
                if matches!(quiet, Ok(Ok(true))) {
                    self.shut_down_cleanly().await?;
                }
            }
        }
        self.stop_for_restart().await
    }

    pub(crate) async fn restart_in_group(&mut self) -> Result<Outcome> {
        self.wait_for_expulsion().await;
        let session = self.save_buffer_pool().await;
        if !self.drain_for_restart().await {
            return Ok(self.postponed());
        }
        if let Some(mut session) = session
            && self.changes_release(&mut session).await
        {
            self.shut_down_cleanly().await?;
        }
        self.stop_in_group(false).await?;
        self.stop_for_restart().await
    }

    /// Makes a running MySQL server write the list of its cached pages, which its next start loads.
    async fn save_buffer_pool(&self) -> Option<Session> {
        if self.server.instance.flavour() != Flavour::Mysql {
            return None;
        }
        let mut session = self.server.session().await.ok()?;
        session.run(["SET GLOBAL innodb_buffer_pool_dump_now = ON"]).await.ok()?;
        Some(session)
    }

    /// Whether the installed programs are of another release than the running server.
    async fn changes_release(&self, session: &mut Session) -> bool {
        let running = session.query("SELECT @@version").await.unwrap_or_default();
        let running = sempre_mysql::version(running.value()).map(|n| (n / 10_000, n / 100 % 100));
        running != self.server.instance.installation.release_now().ok()
    }

    /// Returns whether no commit is left. A shutdown would report success for one that waits for a
    /// standby.
    async fn end_commits(&self, session: &mut Session, is_primary: bool) -> Result<bool> {
        match is_primary {
            true => self.admit(false).await?,
            false => session.stop_applying().await?,
        }
        Ok(session.query("SELECT @@global.gtid_owned").await?.value().is_empty())
    }

    async fn shut_down_cleanly(&self) -> Result<()> {
        let mut status = self.server.guard.status();
        let pid = self.server.server_pid();
        self.ask_to_stop(StopMode::Smart).await?;
        let exit = async { status.wait_for(|now| now.nothing_runs()).await.is_ok() };
        if while_progressing(pid, STALL_LIMIT, exit).await.is_none() {
            let text = "the shutdown made no progress and was forced; crash recovery follows";
            self.server.instance.shared.repairs.report(sempre_engine::FORCED_STOP, text.into());
        }
        Ok(())
    }
}
