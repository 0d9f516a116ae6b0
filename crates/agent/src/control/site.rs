//! Sends this site's report to the members of the other site, and stores their description.

use super::ControlLoop;
use crate::state::site::SITE_REPORT;
use bytes::Bytes;
use sempre_decide::Millis;
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// The timeout of one report.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most reports in flight per member. A site switchover sends several within one round trip.
const IN_FLIGHT_MAX: usize = 16;
/// The rule name of the proposal that stores the other site's description.
const DESCRIBE: &str = "describe-site";

impl ControlLoop {
    /// Sends a report if one is due, or if the site's state has changed.
    pub(super) fn report_to_other_site(&mut self, now: Millis) {
        let Some(message) = self.state.next_site_message(now) else { return };
        let (record, in_flight) = (&self.state.record, &mut self.work.site_reports);
        let Ok(body) = serde_json::to_vec(&message).map(Bytes::from) else { return };
        in_flight.retain(|name, _| record.is_remote(name));
        for member in record.remote_members().filter(|_| record.unmanaged_source().is_none()) {
            let limit = in_flight.entry(member.name.clone());
            let limit = limit.or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX)));
            let Ok(permit) = limit.clone().try_acquire_owned() else { continue };
            let (peers, to, body) = (self.host.peers.clone(), member.name.clone(), body.clone());
            tokio::spawn(async move {
                if let Err(error) = peers.call(&to, SITE_REPORT, body, TIMEOUT).await {
                    tracing::debug!(%error, "could not report to the other site");
                }
                drop(permit);
            });
        }
    }

    /// Proposes the other site's members and settings if they have changed. Any member does, because
    /// the Raft leader may not reach the other site.
    pub(super) fn describe_other_site(&mut self, now: Millis) {
        if !self.work.proposing
            && self.state.rejected.allows(DESCRIBE, now)
            && let Some(change) = self.state.other_site_change(now)
        {
            self.propose(DESCRIBE, change);
        }
    }
}
