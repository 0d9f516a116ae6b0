//! Waits for the clients of a primary before its demotion. A group's primary does the same.

use crate::{MysqlJob, job::POLL};
use anyhow::Result;
use sempre_engine::{DRAIN_QUIET_FOR, DRAIN_USUAL_ACK_TIME, Drained};
use sempre_mysql::{Busy, Session};
use std::time::Duration;
use tokio::time::{Instant, sleep};

impl MysqlJob {
    /// Waits until no transaction runs, at most for the pause from when the demotion `began`.
    /// Returns false if the switchover was postponed.
    pub(crate) async fn wait_until_idle(
        &self,
        session: &mut Session,
        began: Instant,
    ) -> Result<bool> {
        let limit = Duration::from_millis(self.record.pause_ms());
        let ran_events = match self.stop_scheduler(session).await {
            Ok(ran_events) => ran_events,
            Err(error) => return self.postpone_or_fail(error).await,
        };
        let mut outcome = Ok(());
        let drain = async {
            // Routers keep sending statements until they learn of the demotion. A forced one waits
            // only for the usual time.
            let mostly = DRAIN_USUAL_ACK_TIME - DRAIN_QUIET_FOR + self.distant_ack_time();
            let ack_limit =
                if self.record.postponable.is_some() { limit } else { mostly.min(limit) };
            while began.elapsed() < ack_limit && !self.routers_acknowledged() {
                sleep(POLL / 5).await;
            }
            let quiet_for = self.quiet_time(began.elapsed());
            let (mut quiet, mut busy) = (Instant::now(), Busy::default());
            while began.elapsed() < limit {
                // The answer may be late, so it proves nothing about the time of its arrival.
                let was_quiet = quiet.elapsed() >= quiet_for;
                match busy.look(session).await {
                    Ok(true) => quiet = Instant::now(),
                    Ok(false) if was_quiet => return Drained::Finished { interrupted: 0 },
                    Ok(false) => {}
                    // MySQL cannot list its sessions while a statement's text does not fit `utf8mb3`.
                    Err(_) if self.record.postponable.is_some() => quiet = Instant::now(),
                    Err(error) => {
                        outcome = Err(error);
                        break;
                    }
                }
                sleep((POLL / 2).min(quiet_for.saturating_sub(quiet.elapsed()))).await;
            }
            Drained::Unfinished { long: busy.long_statements() }
        };
        if !self.pause().supervise(drain).await {
            if ran_events {
                self.server.scheduler.resume();
            }
            return Ok(false);
        }
        outcome?;
        Ok(true)
    }

    /// Ends a drain that could not begin. Returns false if the switchover was postponed.
    pub(super) async fn postpone_or_fail(&self, error: anyhow::Error) -> Result<bool> {
        if self.pause().continues_undrained().await { Err(error) } else { Ok(false) }
    }
}
