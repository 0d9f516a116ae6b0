//! Stops the database, by harder means if a clean shutdown does not end.

use crate::executor::{GUARD_WITHIN, JobContext};
use anyhow::{Result, bail};
use sempre_guard::StopMode;
use sempre_postgres::ArchiveBacklog;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A clean shutdown ends within this time, or the database is ended at once.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(8);
/// A shutdown does not wait for an archiver that is further behind than this.
const ARCHIVE_LAG_LIMIT: Duration = Duration::from_secs(3);
const ARCHIVER_POLL: Duration = Duration::from_millis(100);
/// The time that an archive command gets to exit on SIGQUIT.
const ARCHIVER_QUITS_WITHIN: Duration = Duration::from_millis(250);

impl JobContext {
    /// Stops the database, and waits until nothing of it is left.
    pub(crate) async fn stop(&self, mode: StopMode) -> Result<()> {
        if self.executor.guard.status().borrow().nothing_runs() {
            return Ok(());
        }
        self.ask_to_stop(mode).await?;
        let mut limit = SHUTDOWN_WITHIN;
        tokio::select! {
            stopped = self.stops_within(limit) => if stopped { return Ok(()) },
            ArchiveBacklog { first, files, .. } = self.archiver_holds_up_shutdown() => {
                let text = format!(
                    "stopped without waiting for the archiver; {files} WAL file(s) from {first} on were not archived. If your own archive lacks them, take a new base backup for it"
                );
                self.executor.report_repair("archiver", &text);
                limit = ARCHIVER_QUITS_WITHIN;
            }
        }
        for (harder, limit) in [(StopMode::Immediate, limit), (StopMode::Kill, SHUTDOWN_WITHIN)] {
            tracing::warn!(?harder, "the database does not stop");
            let asked = self.ask_to_stop(harder).await;
            // The guard refuses the request if the database has exited just now.
            if self.stops_within(limit).await {
                return Ok(());
            }
            asked?;
        }
        bail!("the database does not stop, not even when killed; is its disk stuck?")
    }

    async fn stops_within(&self, limit: Duration) -> bool {
        let mut status = self.executor.guard.status();
        let stopped = timeout(limit, status.wait_for(|s| s.nothing_runs())).await;
        stopped.is_ok_and(|stopped| stopped.is_ok())
    }

    /// Returns when the data are shut down cleanly, and only a lagging archiver keeps the server up.
    async fn archiver_holds_up_shutdown(&self) -> ArchiveBacklog {
        if self.executor.mariadb.is_some() {
            return std::future::pending().await;
        }
        loop {
            sleep(ARCHIVER_POLL).await;
            if let Some(backlog) = self.instance().archive_backlog()
                && backlog.age >= ARCHIVE_LAG_LIMIT
                && self.instance().shutdown_waits_for_archiver()
            {
                return backlog;
            }
        }
    }

    /// One that is ending already is not asked, which the guard would refuse.
    pub(in crate::executor) async fn ask_to_stop(&self, mode: StopMode) -> Result<()> {
        let guard = &self.executor.guard;
        let ends = guard.status().borrow().postmaster.as_ref().is_some_and(|p| p.dying);
        if !ends {
            guard.stop(mode, GUARD_WITHIN).await?;
        }
        Ok(())
    }
}
