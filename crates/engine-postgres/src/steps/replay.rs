//! Keeps replay going on a standby that a failover needs.

use crate::PostgresServer;
use anyhow::Result;
use sempre_model::{Lsn, Member};
use sempre_postgres::{ReplayWait, Session};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(25);
/// Sessions that still hold up replay after this time are terminated. A cancel can be caught, and
/// the server takes up to a second to notice that a conflict has ended.
const TERMINATE_AFTER: Duration = Duration::from_millis(1500);
/// The time for which a fenced standby's replay is watched. The audit takes over afterwards.
const FENCED_REPLAY_LIMIT: Duration = Duration::from_secs(60);

impl PostgresServer {
    /// Removes what replay has been waiting for since `since`.
    pub(crate) async fn unblock_replay(
        &self,
        session: &Session,
        wait: ReplayWait,
        since: Instant,
    ) -> Result<()> {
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
            // The server shuts down if a `restore_command` is killed.
            ReplayWait::Delay | ReplayWait::RestoreCommand => return Ok(()),
        };
        self.report_repair("unblock-replay", &format!("{done}, so that writes can continue"));
        Ok(())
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
                    Some(wait) => self.unblock_replay(&session, wait, since).await?,
                    None => {}
                }
                sleep(POLL).await;
            }
            anyhow::Ok(())
        };
        if let Ok(Err(error)) = timeout(FENCED_REPLAY_LIMIT, replay).await {
            tracing::debug!(error = format!("{error:#}"), "could not watch replay");
        }
    }

    /// Promotes, and cancels conflicting queries meanwhile. The server itself ends a pause and an
    /// apply delay when it is promoted.
    pub(crate) async fn promote_unblocked(&self, session: &Session) -> Result<()> {
        tokio::select! {
            promoted = session.promote() => Ok(promoted?),
            never = self.cancel_conflicts(session) => match never {},
        }
    }

    async fn cancel_conflicts(&self, session: &Session) -> Infallible {
        let since = Instant::now();
        loop {
            sleep(POLL).await;
            // The query fails if recovery ends while it runs.
            if let Ok(Some(state)) = session.replay_state().await
                && let Some(wait @ ReplayWait::Conflict) = state.wait
                && let Err(error) = self.unblock_replay(session, wait, since).await
            {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "could not cancel conflicting queries"
                );
            }
        }
    }
}
