//! Removes what keeps a standby from applying its relay log: locks of clients and a replication delay.

use crate::{ADMIN, Flavour, Result, Session};

/// The states of a thread that waits for a metadata, table, backup or global read lock.
const WAITS: &str = "STATE LIKE 'Waiting%lock' OR STATE = 'Waiting for table flush'";
/// A wait for a row lock does not show in the state.
const WAITS_FOR_ROW: &str = "ID IN (SELECT trx_mysql_thread_id FROM information_schema.INNODB_TRX \
    WHERE trx_state = 'LOCK WAIT')";

impl Session {
    /// Ends a copy by `mariadb-backup` whose lock makes a statement wait. The server does not show who
    /// holds that lock. The tool uses the agent's account, and is idle while it copies files, so the
    /// agent's own idle connections end too.
    pub async fn end_blocking_backups(&mut self) {
        if self.flavour == Flavour::Mariadb {
            let backups = format!(
                "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{ADMIN}' AND COMMAND = 'Sleep' AND TIME >= 1 \
                 AND EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE STATE = 'Waiting for backup lock')"
            );
            let _ = self.kill_selected(&backups).await;
        }
    }

    /// Whether a replication thread or a session of the agent waits for a lock. With `rows`, row
    /// locks count too; InnoDB refreshes that list only if it was not read for 100 ms.
    pub async fn is_blocked(&mut self, rows: bool) -> Result<bool> {
        let waits = if rows { format!("{WAITS} OR {WAITS_FOR_ROW}") } else { WAITS.to_owned() };
        let blocked = format!(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE USER IN ('system user', '{ADMIN}') AND ({waits})"
        );
        Ok(!self.query(&blocked).await?.rows.is_empty())
    }

    /// Makes [`Instance::settle`](crate::Instance::settle) apply the relay log without its delay. The
    /// receiver must be stopped.
    pub(crate) async fn remove_delay(&mut self) -> Result<()> {
        if self.flavour == Flavour::Mariadb {
            // The relay log of a stopped applier is applied from the files.
            return self.run(["STOP SLAVE SQL_THREAD"]).await;
        }
        self.run(["START REPLICA IO_THREAD"]).await?;
        let resumed = self.resume_applier().await;
        self.stop_receiving().await?;
        resumed
    }

    /// Removes a replication delay and restarts an applier that an operator stopped. Does nothing
    /// unless the receiver runs: both servers discard the relay log if both threads are stopped.
    pub async fn resume_applier(&mut self) -> Result<()> {
        let Some(status) = self.status().await?.filter(|status| status.is_receiver_running())
        else {
            return Ok(());
        };
        if status.delay_s > 0 {
            if self.flavour == Flavour::Mariadb {
                // MariaDB changes the delay only with both threads stopped.
                return Ok(());
            }
            self.run(["STOP REPLICA SQL_THREAD", "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 0"])
                .await?;
        } else if !status.is_paused() {
            return Ok(());
        }
        self.run([self.translate("START SLAVE SQL_THREAD")]).await
    }
}
