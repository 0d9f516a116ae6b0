//! Lists the objects that a request would leave behind on the primary.

use super::Service;
use crate::peer::UNREPLICATED;
use bytes::Bytes;
use sempre_decide::compare::switchover_objection;
use sempre_engine::peer_call::read;
use sempre_model::{
    MemberId,
    unreplicated::{Unreplicated, missing_on, sample},
};
use std::time::Duration;
use tokio::time::timeout;

/// How long a request waits for a new search.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// The objects whose contents only the primary has now, or else had at its last heartbeat.
    pub(super) async fn unreplicated(&self) -> Vec<Unreplicated> {
        let snapshot = self.snapshot.borrow().clone();
        let found = match &snapshot.record.primary {
            Some(_) if snapshot.is_primary() => self.own_unreplicated().await,
            Some(primary) => {
                let answer =
                    self.host.peers.call(primary, UNREPLICATED, Bytes::new(), TIMEOUT).await;
                answer.ok().and_then(|answer| read(&answer).unwrap_or(None))
            }
            None => None,
        };
        found.unwrap_or_else(|| snapshot.with_view(sempre_decide::unreplicated::of_primary))
    }

    pub(super) async fn own_unreplicated(&self) -> Option<Vec<Unreplicated>> {
        timeout(TIMEOUT, self.instance.unreplicated()).await.ok()?.ok()?.map(sample)
    }

    /// Adds what the target lacks to the message of a requested switchover, as further lines.
    pub(super) async fn with_unreplicated(&self, message: String, to: Option<&MemberId>) -> String {
        let missing = missing_on("the new primary", &self.unreplicated().await);
        let differs = to.and_then(|to| switchover_objection(&self.record(), to));
        missing.into_iter().chain(differs).fold(message, |text, w| format!("{text}\nwarning: {w}"))
    }
}
