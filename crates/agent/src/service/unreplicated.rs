//! Lists the objects that a request would leave behind on the primary.

use super::Service;
use crate::peer::UNREPLICATED;
use bytes::Bytes;
use sempre_api::{ActionError, Done, codes};
use sempre_decide::{compare::switchover_objection, readiness, unreplicated};
use sempre_engine::peer_call::read;
use sempre_model::{
    cluster_state::Switchover,
    command::Change,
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
        found.unwrap_or_else(|| snapshot.with_view(unreplicated::of_primary))
    }

    pub(super) async fn own_unreplicated(&self) -> Option<Vec<Unreplicated>> {
        timeout(TIMEOUT, self.instance.as_ref()?.unreplicated()).await.ok()?.ok()?.map(sample)
    }

    /// Requests a switchover. The result names what the target lacks.
    pub(super) async fn commit_switchover(
        &self,
        request: Switchover,
        message: String,
        is_forced: bool,
    ) -> Result<Done, ActionError> {
        let objects = self.unreplicated().await;
        let snapshot = self.snapshot.borrow().clone();
        let objection =
            snapshot.with_view(|view| unreplicated::switchover_objection(view, &objects));
        let is_checked_later = request.at_unix_ms.is_some();
        if let Some(why) = objection.filter(|_| !is_forced && !is_checked_later) {
            let next =
                "Follow the advice of `sempre status`. To switch over anyway, add `--force`.";
            return Err(codes::REFUSED.error("no switchover was started", why).next(next));
        }
        let missing = missing_on("the new primary", &objects);
        let differs = request.to.as_ref().and_then(|to| switchover_objection(&self.record(), to));
        let unready = request
            .to
            .as_ref()
            .and_then(|to| snapshot.with_view(|view| readiness::switchover_objection(view, to)));
        let warnings = Vec::from_iter(missing.into_iter().chain(differs).chain(unready));
        let message = warnings.iter().fold(message, |text, it| format!("{text}\nwarning: {it}"));
        Ok(Done { warnings, ..self.commit(Change::RequestSwitchover(request), message).await? })
    }
}
