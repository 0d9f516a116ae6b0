//! Sets, checks and removes the tie-breaker.

use super::Service;
use crate::tie_breaker::{
    claims::Claims,
    proof::{self, Race, Raced, TooSlow},
};
use anyhow::{Result, anyhow};
use sempre_api::{Action, ActionError, action::Done, codes, tie_breaker::TieBreakerRequest};
use sempre_decide::{
    LeaderView,
    tie_breaker::{Request, pairing},
};
use sempre_model::{
    MemberId, Phase,
    command::Change,
    tie_breaker::{Place, TieChange},
};
use std::time::Duration;

/// The peer call that runs a [`Race`], or without one tests the tie-breaker.
pub(super) const TEST_TIE_BREAKER: &str = "tie-breaker/test";
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `set` waits for the second voter, and for the pairing beyond one lease.
const PAIRING_TIMEOUT: Duration = Duration::from_secs(10);

impl Service {
    pub(super) async fn change_tie_breaker(
        &self,
        request: TieBreakerRequest,
    ) -> Result<Done, ActionError> {
        match (request, self.record().tie_breaker.repository()) {
            (TieBreakerRequest::Set { repository }, _) => self.set_tie_breaker(repository).await,
            (TieBreakerRequest::Remove {}, None) => {
                Ok(Done::said("the cluster has no tie-breaker"))
            }
            (TieBreakerRequest::Remove {}, Some(_)) => {
                let effect = if self.record().members.len() == 2 {
                    "; two voters tolerate no failure"
                } else {
                    ""
                };
                self.replace_place(None, format!("the tie-breaker was removed{effect}")).await
            }
            (TieBreakerRequest::Check {}, None) => Err(codes::REFUSED
                .error("nothing was tested", "the cluster has no tie-breaker")
                .next("Run `sempre tie-breaker set REPOSITORY`.")),
            (TieBreakerRequest::Check {}, Some(name)) => {
                let reachable: Vec<_> = self.snapshot.borrow().with_view(|view| {
                    view.record.members.keys().filter(|it| view.fresh(it)).cloned().collect()
                });
                let names = Vec::from_iter(reachable.iter().map(MemberId::as_str)).join(" and ");
                let tests: Vec<_> =
                    reachable.into_iter().map(|it| self.test_at(it, None)).collect();
                let failures: Vec<_> = futures_util::future::join_all(tests)
                    .await
                    .iter()
                    .filter_map(|it| Some(it.as_ref().err()?.to_string()))
                    .collect();
                match failures.is_empty() {
                    true => Ok(Done::said(format!("{names} can use the tie-breaker {name}"))),
                    false => Err(codes::REPOSITORY
                        .error(
                            format!("the test of the tie-breaker {name} failed"),
                            failures.join("\n"),
                        )
                        .next("`sempre status` shows the effect and the remedy.")),
                }
            }
        }
    }

    async fn set_tie_breaker(&self, repository: String) -> Result<Done, ActionError> {
        let (what, state) = ("the tie-breaker was not set", self.record());
        if let Some((why, next)) = state.tie_breaker_refusal(&repository) {
            return Err(codes::REFUSED.error(what, why).next(next));
        }
        let both_vote = self
            .wait_until(PAIRING_TIMEOUT, |view| view.voters.len() == 2 && view.hears_majority())
            .await;
        let Some(location) = self.repositories.location(&state, &repository).filter(|_| both_vote)
        else {
            return Err(codes::REFUSED
                .error(what, "the other member is unreachable, or does not vote yet")
                .next("Start both members, and try again."));
        };
        let mut message = format!(
            "repository {repository} is the tie-breaker: both members see it, and each race had one winner"
        );
        let place = Place { repository, directory: rand::random() };
        let ask = |member, race| async move {
            self.test_at(member, Some(race)).await?.ok_or_else(|| anyhow!("a member ran no race"))
        };
        let warning = proof::prove(&state, &place, location, ask).await.map_err(|why| {
            let next = match why.downcast_ref::<TooSlow>() {
                Some(TooSlow { lease_s, .. }) => format!("Use a nearer repository, or run `sempre config set lease_ttl_ms={lease_s}s` \
                     and try again. A longer lease delays a failover."),
                None => "Use one bucket with conditional writes, or a directory that both members mount from a third machine.".to_owned(),
            };
            codes::REFUSED.error(what, why.to_string()).next(next)
        })?;
        message.extend(warning.map(|text| format!("\nwarning: {text}")));
        let mut done = self.replace_place(Some(place), message).await?;
        let limit = PAIRING_TIMEOUT + Duration::from_millis(state.policy.lease_ttl_ms.min(30_000));
        if !self.wait_until(limit, |view: &LeaderView| pairing::is_ready(view)).await {
            done.message += "\nwarning: the members are not paired yet; see `sempre status`";
        }
        Ok(done)
    }

    async fn replace_place(
        &self,
        place: Option<Place>,
        message: String,
    ) -> Result<Done, ActionError> {
        let old = Claims::of(&self.record());
        let done = self.commit(Change::TieBreaker(TieChange::Set(place)), message).await?;
        if let Ok(old) = old
            && let Err(error) = old.close(self.host.node).await
        {
            tracing::warn!(%error, "could not close the former tie-breaker");
        }
        Ok(done)
    }

    async fn test_at(&self, member: MemberId, race: Option<Race>) -> Result<Option<Raced>> {
        let tested = async {
            if member == self.host.config.name {
                return anyhow::Ok(self.test_tie_breaker(race).await);
            }
            let call = self.host.peers.call(
                &member,
                TEST_TIE_BREAKER,
                serde_json::to_vec(&race)?.into(),
                CALL_TIMEOUT,
            );
            Ok(serde_json::from_slice(&call.await?)?)
        };
        tested
            .await
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(|why| anyhow!("{member}: {why}"))
    }

    pub(super) async fn test_tie_breaker(
        &self,
        race: Option<Race>,
    ) -> Result<Option<Raced>, String> {
        match race {
            Some(race) => race
                .run(&self.record(), self.host.node)
                .await
                .map(Some)
                .map_err(|error| error.to_string()),
            None => self.tie_breaker.test().await.map(|()| None),
        }
    }

    /// Claims the tie-breaker for a command that a standby without its primary could not commit.
    pub(super) async fn claim_for(&self, action: &Action) {
        let state = self.record();
        let request = match action {
            _ if state.tie_breaker.place.is_none() => return,
            Action::Maintenance { on: false, force: true } => Request::Continue,

            Action::Failover { to, .. } if *to != self.host.config.name => return,
            Action::Failover { allow_data_loss: true, .. } => Request::AcceptLoss,
            _ if state.promotion_barrier().is_some() => return,
            Action::Failover { .. } | Action::Resume => Request::Continue,
            _ => return,
        };
        if self.tie_breaker.claim_for(request).await && !state.paused && state.hold.is_none() {
            // An automatic failover begins now, and would make the command's generation stale.
            let limit = Duration::from_millis(state.policy.lease_ttl_ms);
            self.wait_until(limit, |view| {
                view.record.phase != Phase::Serving || view.record.primary.as_ref() == Some(view.me)
            })
            .await;
        }
    }
}
