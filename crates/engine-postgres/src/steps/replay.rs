//! Keeps replay going on a standby that a failover needs.

use crate::PostgresServer;
use anyhow::Result;
use sempre_engine::GUARD_TIMEOUT;
use sempre_fs_util::locked;
use sempre_guard::StopMode;
use sempre_model::{Lsn, Member};
use sempre_postgres::{ReplayState, ReplayWait, Session};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(25);
/// Sessions that still hold up replay after this time are terminated. A cancel can be caught, and
/// the server takes up to a second to notice that a conflict has ended.
const TERMINATE_AFTER: Duration = Duration::from_millis(1500);
/// The time for which a fenced standby's replay is watched. The audit takes over afterwards.
const FENCED_REPLAY_LIMIT: Duration = Duration::from_secs(60);
/// A `restore_command` hangs if replay has waited for it at one position for this long.
const RESTORE_LIMIT: Duration = Duration::from_secs(15);
/// After a longer interval between two checks, replay may be waiting for another run of it.
const RESTORE_GAP: Duration = Duration::from_secs(4);

impl PostgresServer {
    /// Removes what replay has been waiting for since `since`.
    pub(crate) async fn unblock_replay(
        &self,
        session: &Session,
        state: ReplayState,
        since: Instant,
    ) -> Result<()> {
        let Some(wait) = state.wait else { return Ok(()) };
        let done = match wait {
            ReplayWait::Pause => {
                session.resume_replay().await?;
                "resumed paused replay"
            }
            ReplayWait::Conflict => {
                let terminate = since.elapsed() >= TERMINATE_AFTER;
                if session.abort_long_transactions(terminate).await? == 0 {
                    return Ok(());
                }
                "cancelled the queries that held up replay"
            }
            ReplayWait::Delay if self.instance.suspend_apply_delay(true)? => {
                "suspended recovery_min_apply_delay until it streams again"
            }
            // The server cannot continue after the command is killed. The agent starts it again.
            ReplayWait::RestoreCommand
                if self.restore_hangs(state.replayed)
                    && !self.record().paused
                    && self.instance.suspend_restore_command(true)? =>
            {
                self.guard.stop(StopMode::Immediate, GUARD_TIMEOUT).await?;
                "restore_command hangs; restarted the server without it until it streams again"
            }
            ReplayWait::Delay | ReplayWait::RestoreCommand => return Ok(()),
        };
        self.report_repair("unblock-replay", &format!("{done}, so that writes can continue"));
        Ok(())
    }

    /// Notes that replay waits for `restore_command` at `position`, and returns whether it hangs.
    fn restore_hangs(&self, position: Lsn) -> bool {
        let now = std::time::Instant::now();
        let mut seen = locked(&self.between_jobs.restoring);
        let same = seen.filter(|(at, _, last)| *at == position && now - *last < RESTORE_GAP);
        let first = same.map_or(now, |(_, first, _)| first);
        *seen = Some((position, first, now));
        now - first >= RESTORE_LIMIT
    }

    /// Has a fenced standby replay its WAL up to `end` while the next primary is being chosen. It
    /// needs that both to be promoted and to follow.
    pub(crate) async fn replay_to(self: Arc<Self>, end: Lsn) {
        let record = self.record();
        let is_candidate = record.member(&self.instance.me).is_some_and(Member::can_lead);
        let replay = async {
            let session = self.session().await?;
            let since = Instant::now();
            while let Some(state) = session.replay_state().await?.filter(|state| state.lags(end)) {
                match state.wait {
                    // A pause or a delay may be the purpose of a standby.
                    Some(ReplayWait::Delay) => break,
                    Some(ReplayWait::Pause) if !is_candidate => break,
                    _ => self.unblock_replay(&session, state, since).await?,
                }
                sleep(POLL).await;
            }
            anyhow::Ok(())
        };
        if let Ok(Err(error)) = timeout(FENCED_REPLAY_LIMIT, replay).await {
            tracing::debug!(error = format!("{error:#}"), "could not watch replay");
        }
    }

    /// Promotes, and removes what holds up replay meanwhile. The server itself ends a pause and an
    /// apply delay when it is promoted.
    pub(crate) async fn promote_unblocked(&self, session: &Session) -> Result<()> {
        tokio::select! {
            promoted = session.promote() => Ok(promoted?),
            never = self.keep_replaying(session) => match never {},
        }
    }

    async fn keep_replaying(&self, session: &Session) -> Infallible {
        let since = Instant::now();
        loop {
            sleep(POLL).await;
            // The query fails if recovery ends while it runs.
            if let Ok(Some(state)) = session.replay_state().await
                && let Some(ReplayWait::Conflict | ReplayWait::RestoreCommand) = state.wait
                && let Err(error) = self.unblock_replay(session, state, since).await
            {
                tracing::warn!(error = format!("{error:#}"), "could not unblock replay");
            }
        }
    }
}
