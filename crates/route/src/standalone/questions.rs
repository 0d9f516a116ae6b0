//! The verifier of a standalone router, which asks the members' REST endpoints.

use super::ClusterWatcher;
use crate::{
    ACCESS_PATH, AccessAnswer, AccessError, AccessReport, COMMITTED_PATH, COMMITTED_TIMEOUT,
    CommittedAnswer, Login, LostCommit, VERIFY_PATH, VERIFY_TIMEOUT, Verifier, VerifyAnswer,
    WAITING_PATH, WAITING_TIMEOUT, WaitingAnswer,
    http::Pool,
    probe::Endpoint,
    rest_api::{CONFIRMED_PATH, ConfirmedAnswer, DECLARE_PATH, RESERVED_PATH, ReservedAnswer},
};
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use hyper::StatusCode;
use sempre_model::{
    Generation, MemberId,
    replay::{Claim, Declaration, SequenceValue},
};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::sync::watch;

/// The longest wait for a member's access rules.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(2);

impl ClusterWatcher {
    async fn verify_for(&self, is_replay: bool, member: &MemberId, generation: Generation) -> bool {
        let endpoints = self.endpoints.borrow().get(member).cloned().unwrap_or_default();
        // Query all addresses concurrently, so that one failed network does not delay the result.
        let mut answers: FuturesUnordered<_> = endpoints
            .iter()
            .map(|endpoint| ask(endpoint, &self.pool, member, generation, is_replay))
            .collect();
        let mut refused = false;
        while let Some(holds) = answers.next().await {
            match holds {
                Some(true) => return true,
                Some(false) => refused = true,
                // Do not wait for the other addresses, which may be on a failed network.
                None if !refused && *self.held.borrow() == Some((member.clone(), generation)) => {
                    return true;
                }
                None => {}
            }
        }
        false
    }

    /// Queries a member on all its addresses concurrently, because one may be on a failed network.
    fn ask_all(
        &self,
        member: &MemberId,
        path: &str,
        within: Duration,
    ) -> FuturesUnordered<impl Future<Output = Option<(StatusCode, Bytes)>>> {
        let endpoints = self.endpoints.borrow().get(member).cloned().unwrap_or_default();
        let ask =
            |endpoint: Endpoint| async move { self.pool.get(&endpoint, path, within).await.ok() };
        endpoints.into_iter().map(ask).collect()
    }

    /// The first response that comes from this member. An address may now belong to another member.
    async fn first_answer<A: DeserializeOwned>(
        &self,
        member: &MemberId,
        path: &str,
        within: Duration,
        is_from_member: impl Fn(&A) -> bool,
    ) -> Option<A> {
        let mut answers = self.ask_all(member, path, within);
        while let Some(answer) = answers.next().await {
            let answer = answer.and_then(|(_, body)| serde_json::from_slice(&body).ok());
            if let Some(answer) = answer.filter(&is_from_member) {
                return Some(answer);
            }
        }
        None
    }
}

#[async_trait::async_trait]
impl Verifier for ClusterWatcher {
    async fn verify(&self, member: &MemberId, generation: Generation) -> bool {
        self.verify_for(false, member, generation).await
    }

    async fn verify_replay(&self, member: &MemberId, generation: Generation) -> bool {
        self.verify_for(true, member, generation).await
    }

    async fn declare(&self, declaration: &Declaration) {
        let Declaration { router, serial, lost } = *declaration;
        let lost = lost.map(|generation| format!("&lost={generation}")).unwrap_or_default();
        let path = format!("{DECLARE_PATH}?router={router}&serial={serial}{lost}");
        let endpoints: Vec<_> = self.endpoints.borrow().values().flatten().cloned().collect();
        join_all(endpoints.iter().map(|endpoint| self.pool.get(endpoint, &path, VERIFY_TIMEOUT)))
            .await;
    }

    async fn confirm(&self, member: &MemberId, claim: &Claim) -> bool {
        let Claim { lost, transaction } = *claim;
        let transaction = transaction.map(|id| format!("&transaction={id}")).unwrap_or_default();
        let path = format!("{CONFIRMED_PATH}?lost={lost}{transaction}");
        let is_from_member = |answer: &ConfirmedAnswer| answer.member == *member;
        let answer = self.first_answer(member, &path, COMMITTED_TIMEOUT, is_from_member).await;
        answer.is_some_and(|answer| answer.confirmed)
    }

    async fn has_committed(&self, member: &MemberId, lost: &LostCommit) -> Option<bool> {
        let LostCommit { trace, generation, age_ms } = lost;
        let path =
            format!("{COMMITTED_PATH}?trace={trace:x}&generation={generation}&age_ms={age_ms}");
        let is_from_member = |answer: &CommittedAnswer| answer.member == *member;
        self.first_answer(member, &path, COMMITTED_TIMEOUT, is_from_member).await?.committed
    }

    async fn waits_for_standbys(&self, member: &MemberId, process: u32) -> Option<bool> {
        let path = format!("{WAITING_PATH}?process={process}");
        let is_from_member = |answer: &WaitingAnswer| answer.member == *member;
        self.first_answer(member, &path, WAITING_TIMEOUT, is_from_member).await?.waiting
    }

    async fn is_reserved(&self, member: &MemberId, value: &SequenceValue) -> bool {
        let SequenceValue { generation, database, sequence, value } = value;
        let path = format!(
            "{RESERVED_PATH}?generation={generation}&database={database}&sequence={sequence}&value={value}"
        );
        let is_from_member = |answer: &ReservedAnswer| answer.member == *member;
        let answer = self.first_answer(member, &path, WAITING_TIMEOUT, is_from_member).await;
        answer.is_some_and(|answer| answer.reserved)
    }

    async fn access(&self, member: &MemberId, login: Option<&Login>) -> AccessReport {
        let path = login.map_or(ACCESS_PATH.to_owned(), |Login { user, database, replication }| {
            let query = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("user", user), ("database", database)])
                .finish();
            format!("{ACCESS_PATH}?{query}&replication={replication}")
        });
        let mut answers = self.ask_all(member, &path, ACCESS_TIMEOUT);
        while let Some(answer) = answers.next().await {
            match answer.map(|(status, body)| (status, serde_json::from_slice(&body))) {
                Some((StatusCode::NOT_FOUND, _)) => return Ok(None),
                Some((StatusCode::UNAUTHORIZED, _)) => return Err(AccessError::TokenRefused),
                Some((_, Ok(AccessAnswer { member: from, access: access @ Some(_) })))
                    if from == *member =>
                {
                    return Ok(access);
                }
                _ => {}
            }
        }
        Err(AccessError::Unanswered("its agent or database did not respond".into()))
    }

    fn warmed(&self, warmed: watch::Receiver<Option<MemberId>>) {
        // A standalone process has only one read-write router.
        let _ = self.warmed.set(warmed);
    }
}

/// Whether the member holds the lease. None: its agent did not answer.
async fn ask(
    endpoint @ (host, port): &Endpoint,
    pool: &Pool,
    member: &MemberId,
    generation: Generation,
    is_replay: bool,
) -> Option<bool> {
    let replay = if is_replay { "&replay=true" } else { "" };
    let path = format!("{VERIFY_PATH}?generation={generation}{replay}");
    match pool.get(endpoint, &path, VERIFY_TIMEOUT).await {
        Ok((StatusCode::OK, body)) => {
            // The whole answer is compared: another member may have taken over the address.
            let want = VerifyAnswer { member: member.clone(), generation, holds: true };
            Some(serde_json::from_slice::<VerifyAnswer>(&body).is_ok_and(|answer| answer == want))
        }
        Ok(_) => Some(false),
        Err(error) => {
            tracing::debug!(host, port, %error, "could not verify the lease");
            None
        }
    }
}
