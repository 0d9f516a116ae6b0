//! Clones another member.

use super::PostgresJob;
use anyhow::Result;
use sempre_engine::Outcome;
use sempre_guard::StopMode;
use sempre_model::{MemberId, command::Change};
use sempre_postgres::{CloneOptions, Progress, Session};
use std::{collections::BTreeSet, convert::Infallible, time::Duration};

/// The interval at which this member's slots follow the WAL that the clone has received.
const SLOT_INTERVAL: Duration = Duration::from_secs(5);

/// Ends the clones of this server before it shuts down.
pub(super) async fn disconnect_clones(session: &Session) {
    if let Err(error) = session.terminate_clones().await {
        tracing::warn!(%error, "could not disconnect the clones of this server");
    }
}

impl PostgresJob {
    pub(crate) async fn clone_data(&mut self, source: &MemberId, discard: bool) -> Result<Outcome> {
        self.refuse_foreign().await?;
        self.stop(StopMode::Fast).await?;
        let (upstream, options) = (self.upstream(source)?, CloneOptions::default());
        let report = |progress: Progress| {
            let (done, total) =
                (progress.done_bytes >> 20, progress.total_bytes.unwrap_or(0) >> 20);
            (self.progress)(format!("cloning from {source}: {done} of {total} MB"));
        };
        tokio::select! {
            cloned = self.instance().clone_from(&upstream, &options, report) => cloned?,
            never = self.advance_own_slots(source) => match never {},
        }
        self.instance().prepare_role(true)?;
        self.applied.by_hand = false;
        self.applied.checked_for = self.record.generation;
        self.applied.resting = false;
        self.server.dir.set_applied(&self.applied)?;
        let data = self.server.inspect_data().await;
        let me = self.instance().me.clone();
        let mut propose = if discard { vec![Change::ReinitDone(me)] } else { Vec::new() };
        propose.extend(self.certificate_change().await);
        Ok(Outcome { data: Some(data), checked: true, propose, ..self.done() })
    }

    /// A clone streams its WAL through a temporary slot. This member's own slot would retain the
    /// same WAL, and could pass its limit just before the new standby needs it.
    async fn advance_own_slots(&self, source: &MemberId) -> Infallible {
        let servers: BTreeSet<_> =
            self.record.followed_primary().into_iter().chain([source]).collect();
        loop {
            tokio::time::sleep(SLOT_INTERVAL).await;
            let Some(received) = self.instance().cloned_wal() else { continue };
            for server in &servers {
                let advanced = async {
                    let session = self.remote(server).await?;
                    self.server.advance_own_slot(&session, server, received).await
                };
                if let Err(error) = advanced.await {
                    tracing::debug!(%server, %error, "could not advance this member's slot");
                }
            }
        }
    }
}
