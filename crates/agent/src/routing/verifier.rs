//! Answers the questions of this member's routers: who holds the lease, and the outcome of a
//! commit.

use super::{commit_status::CommitStatus, replay_gate::ReplayGate};
use crate::peer::{COMMITTED, CONFIRM, DECLARE, RESERVED, VERIFY, VERIFY_REPLAY, WAITING};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use sempre_engine::{AgentSnapshot, Instance};
use sempre_model::{
    Generation, MemberId,
    replay::{Claim, Declaration, SequenceValue},
};
use sempre_net::Peers;
use sempre_route::{
    AccessError, AccessReport, COMMITTED_TIMEOUT, Login, LostCommit, Verifier, WAITING_TIMEOUT,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The timeout of a lease verification at a peer.
const VERIFY_WITHIN: Duration = Duration::from_millis(800);

/// Answers from the local snapshot, or calls the member concerned.
pub struct PeerVerifier {
    pub peers: Arc<Peers>,
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    /// The agent's runtime. A peer connection runs on the runtime that opened it, and also carries
    /// heartbeats.
    pub agent: tokio::runtime::Handle,
    /// Lookups on this member's database.
    pub commits: CommitStatus,
    pub gate: ReplayGate,
    pub instance: Arc<dyn Instance>,
}

impl PeerVerifier {
    /// Calls another member.
    async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        member: &MemberId,
        method: &'static str,
        question: &Q,
        within: Duration,
    ) -> Option<A> {
        let body = Bytes::from(serde_json::to_vec(question).ok()?);
        let (peers, member) = (self.peers.clone(), member.clone());
        let asked =
            self.agent.spawn(async move { peers.call(&member, method, body, within).await.ok() });
        serde_json::from_slice(&asked.await.ok()??).ok()
    }
}

#[async_trait]
impl Verifier for PeerVerifier {
    async fn verify(&self, member: &MemberId, generation: Generation) -> bool {
        let snapshot = self.snapshot.borrow().clone();
        if *member == snapshot.me {
            return self.gate.admits(generation).await;
        }
        let answer = self.ask(member, VERIFY, &generation, VERIFY_WITHIN).await;
        // The agent may be in a planned stop. No other member can be the primary then.
        answer.unwrap_or_else(|| {
            let snapshot = self.snapshot.borrow();
            let record = &snapshot.record;
            record.generation == generation && record.promotion_barrier().is_some()
                || snapshot.sees_elected(member, generation)
        })
    }

    async fn verify_replay(&self, member: &MemberId, generation: Generation) -> bool {
        if *member == self.snapshot.borrow().me {
            return self.gate.serves(generation);
        }
        match self.ask(member, VERIFY_REPLAY, &generation, VERIFY_WITHIN).await {
            Some(serves) => serves,
            // The session needs its server even if that cannot confirm a replay.
            None => self.verify(member, generation).await,
        }
    }

    async fn declare(&self, declaration: &Declaration) {
        self.gate.declare(*declaration);
        let snapshot = self.snapshot.borrow().clone();
        let others = snapshot.record.data_members().filter(|member| member.name != snapshot.me);
        let calls: Vec<_> = others
            .map(|member| self.ask::<_, ()>(&member.name, DECLARE, declaration, VERIFY_WITHIN))
            .collect();
        join_all(calls).await;
    }

    async fn confirm(&self, member: &MemberId, claim: &Claim) -> bool {
        if *member != self.snapshot.borrow().me {
            return self.ask(member, CONFIRM, claim, COMMITTED_TIMEOUT).await.unwrap_or(false);
        }
        let (gate, claim) = (self.gate.clone(), *claim);
        self.agent.spawn(async move { gate.confirms(&claim).await }).await.unwrap_or(false)
    }

    async fn access(&self, member: &MemberId, login: Option<&Login>) -> AccessReport {
        let access = self.instance.access(member, login).await;
        access.map(Some).map_err(|error| AccessError::Unanswered(format!("{error:#}")))
    }

    async fn has_committed(&self, member: &MemberId, lost: &LostCommit) -> Option<bool> {
        if *member != self.snapshot.borrow().me {
            return self.ask(member, COMMITTED, lost, COMMITTED_TIMEOUT).await?;
        }
        let (commits, lost) = (self.commits.clone(), *lost);
        self.agent.spawn(async move { commits.has_committed(&lost).await }).await.ok()?
    }

    async fn is_reserved(&self, member: &MemberId, value: &SequenceValue) -> bool {
        if *member != self.snapshot.borrow().me {
            return self.ask(member, RESERVED, value, WAITING_TIMEOUT).await.unwrap_or(false);
        }
        self.commits.is_reserved(value)
    }

    async fn waits_for_standbys(&self, member: &MemberId, process: u32) -> Option<bool> {
        if *member != self.snapshot.borrow().me {
            return self.ask(member, WAITING, &process, WAITING_TIMEOUT).await?;
        }
        let commits = self.commits.clone();
        self.agent.spawn(async move { commits.waits_for_standbys(process).await }).await.ok()?
    }
}
