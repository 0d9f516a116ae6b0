//! Stops the database, and escalates if a clean shutdown does not finish.

use crate::{GUARD_TIMEOUT, JobContext};
use anyhow::{Result, bail};
use sempre_fs_util::while_progressing;
use sempre_guard::StopMode;
use sempre_model::Phase;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A clean shutdown may make no progress for this long. An immediate shutdown follows.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// The time that a stalled server gets to exit after an immediate stop.
const STALLED_EXIT_TIMEOUT: Duration = Duration::from_millis(250);
/// How soon the drain before a restart notices a change of primary.
const DRAIN_POLL: Duration = Duration::from_millis(10);

impl JobContext {
    /// Gives routed sessions `drain_timeout_ms` to leave a server that is about to be restarted. A
    /// change of primary ends the wait, because it may need this member. The clients of a replica
    /// set retry on their own. Returns false if the restart is postponed.
    pub async fn drain_for_restart(&self) -> bool {
        let began = Instant::now();
        let limit = Duration::from_millis(self.record.policy.drain_timeout_ms);
        let may_wait = || {
            !self.record.topology().clients_find_primary()
                && self.host.record().is_settled()
                && !self.host.guard.status().borrow().nothing_runs()
        };
        while began.elapsed() < limit && may_wait() {
            sleep(DRAIN_POLL).await;
        }
        self.finish_rolling_drain(may_wait).await
    }

    /// Stops the database, and waits until all its processes have exited. A clean shutdown that is
    /// cut short becomes an event.
    pub async fn stop(&self, mode: StopMode) -> Result<()> {
        // Clients are held during a switchover, and its target needs no shutdown checkpoint. A major
        // upgrade converts this server's own files.
        let is_switchover = matches!(self.record.phase, Phase::HandingOver { .. })
            && self.record.upgrades.running().is_none();
        self.shut_down(mode, is_switchover.then_some("held up a switchover")).await
    }

    /// Like [`Self::stop`], for a server that has failed or that others wait for. Its I/O does not
    /// extend the wait, because a server that is stuck may still be busy.
    pub async fn stop_promptly(&self) -> Result<()> {
        self.shut_down(StopMode::Fast, Some("took too long")).await
    }

    /// `hurry` is the reason for the event if the shutdown has a fixed limit.
    async fn shut_down(&self, mode: StopMode, hurry: Option<&'static str>) -> Result<()> {
        if self.host.guard.status().borrow().nothing_runs() {
            return Ok(());
        }
        let server = self.host.server_pid().filter(|_| mode == StopMode::Fast && hurry.is_none());
        self.ask_to_stop(mode).await?;
        let stops = while_progressing(server, SHUTDOWN_TIMEOUT, self.stops_within(Duration::MAX));
        let (limit, is_forced) = tokio::select! {
            stopped = stops => match stopped {
                Some(true) => return Ok(()),
                _ => (SHUTDOWN_TIMEOUT, mode == StopMode::Fast),
            },
            () = self.instance.shutdown_stalls() => (STALLED_EXIT_TIMEOUT, false),
        };
        if is_forced {
            self.host.note_forced_stop(hurry.unwrap_or("made no progress"));
        }
        for (harder, limit) in [(StopMode::Immediate, limit), (StopMode::Kill, SHUTDOWN_TIMEOUT)] {
            tracing::warn!(?harder, "the database did not stop in time; escalating");
            let asked = self.ask_to_stop(harder).await;
            // The guard refuses the request if the database has exited just now.
            if self.stops_within(limit).await {
                return Ok(());
            }
            asked?;
        }
        bail!("the database did not exit after SIGKILL; check whether its disk is stalled")
    }

    async fn stops_within(&self, limit: Duration) -> bool {
        let mut status = self.host.guard.status();
        let stopped = timeout(limit, status.wait_for(|s| s.nothing_runs())).await;
        stopped.is_ok_and(|stopped| stopped.is_ok())
    }

    /// Asks the guard to stop the server, unless it is already exiting. The guard would refuse
    /// that.
    pub async fn ask_to_stop(&self, mode: StopMode) -> Result<()> {
        let guard = &self.host.guard;
        let is_exiting = guard.status().borrow().postmaster.as_ref().is_some_and(|p| p.dying);
        if !is_exiting {
            guard.stop(mode, GUARD_TIMEOUT).await?;
        }
        Ok(())
    }
}
