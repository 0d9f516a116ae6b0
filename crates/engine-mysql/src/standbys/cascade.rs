//! Cascading replication (`replicate_from`), where the upstream is another standby.

use crate::MysqlJob;
use anyhow::{Context, Result, ensure};
use sempre_decide::sync::enforced;
use sempre_model::{ClusterState, MemberId};
use sempre_mysql::Session;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// After this wait for the upstream, the rules choose the upstream again and the step is repeated.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which the upstream's position is polled.
const RETRY_INTERVAL: Duration = Duration::from_millis(40);

/// Whether the upstream is a standby.
fn is_standby(record: &ClusterState, upstream: &MemberId) -> bool {
    record.followed_primary().is_some_and(|primary| primary != upstream)
}

/// Whether commits wait for the acknowledgements of `me` to `upstream`. A member acknowledges
/// nothing to another standby, even while it is still in the sync set.
pub(crate) fn counts_at(record: &ClusterState, me: &MemberId, upstream: &MemberId) -> bool {
    !is_standby(record, upstream) && enforced(record).members.contains(me)
}

impl MysqlJob {
    /// Waits until an upstream standby has applied all that this member has. The missing
    /// transactions would otherwise count as errant, and this member would be cloned again.
    pub(crate) async fn wait_for_upstream(
        &self,
        session: &mut Session,
        upstream: &MemberId,
    ) -> Result<()> {
        let instance = &self.server.instance;
        // No other standby ever receives errant transactions.
        if !is_standby(&self.record, upstream) || instance.has_errant_transactions(session).await? {
            return Ok(());
        }
        session.stop_receiving().await?;
        self.apply_relay_log(session).await?;
        let end = session.history().await?.end();
        let caught_up = async {
            // An upstream on a newer timeline has passed this position, or never will.
            while self.history_of(upstream).await?.end() < end {
                let is_current = self.server.record().generation == self.record.generation;
                ensure!(is_current, "the primary changed while {upstream} was catching up");
                sleep(RETRY_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        let within = UPSTREAM_TIMEOUT.as_secs();
        timeout(UPSTREAM_TIMEOUT, caught_up).await.with_context(|| {
            format!("{upstream} did not apply all of this member's transactions within {within} s")
        })?
    }
}
