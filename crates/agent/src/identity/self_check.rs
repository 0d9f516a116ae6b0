//! Asks the other members whether this agent is the member: before it starts a database, and then
//! periodically. Members that cannot be reached delay only a move.

use super::{Admission, INQUIRE, RUN, Refusal};
use anyhow::Result;
use sempre_decide::identity::permits_needed;
use sempre_engine::peer_call::write;
use sempre_model::{
    ClusterState, Member, MemberId,
    claim::{Claim, Inquiry, Verdict},
    tie_breaker::Pairing,
};
use sempre_net::{Identity, Peers};
use std::{sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// The timeout of an inquiry, which includes a call back.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The interval between inquiries while the start waits.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The reasons of a wait are logged once in this many inquiries.
const LOG_EVERY: u64 = 20;
/// The interval between inquiries of a running agent.
const INTERVAL: Duration = Duration::from_secs(2);

/// Checks this agent's membership.
pub struct SelfCheck {
    configured: Member,
    admission: Arc<Admission>,
    peers: Arc<Peers>,
    /// Calls this member's old addresses, which `peers` skips.
    old_addresses: Arc<Peers>,
    runs_database: bool,
}

impl SelfCheck {
    pub fn new(
        configured: Member,
        admission: Arc<Admission>,
        (peers, identity): (Arc<Peers>, Arc<Identity>),
        runs_database: bool,
    ) -> Result<Self> {
        let old_addresses = Arc::new(Peers::including_self(configured.paths.clone(), identity)?);
        Ok(Self { configured, admission, peers, old_addresses, runs_database })
    }

    /// Returns when the agent may start.
    pub async fn before_start(&self) -> Result<(), Refusal> {
        // A running primary must renew its lease without delay.
        if self.runs_database && !self.moves(&self.record()) {
            return Ok(());
        }
        let record = self.record();
        let has_won = record.tie_breaker.pairing == Pairing::Won(self.configured.node);
        if (record.members.len() == 1 || has_won) && !record.history.is_empty() {
            self.admission.unknown.listen().await;
        }
        let mut round = 0_u64;
        while let Some(why) = self.inquire().await? {
            if round.is_multiple_of(LOG_EVERY) {
                tracing::warn!(why, "waiting for the other members to accept this machine");
            }
            round += 1;
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }

    /// Returns when the cluster refuses this machine.
    pub async fn until_refused(&self) -> Refusal {
        loop {
            sleep(INTERVAL).await;
            if let Err(refusal) = self.inquire().await {
                return refusal;
            }
        }
    }

    fn record(&self) -> Arc<ClusterState> {
        self.admission.consensus.record().borrow().clone()
    }

    fn moves(&self, record: &ClusterState) -> bool {
        let me = &self.configured;
        record.member(&me.name).is_some_and(|m| m.node == me.node && !m.shares_address_with(me))
    }

    /// Asks the members once. Returns why the agent must wait, if it must.
    async fn inquire(&self) -> Result<Option<String>, Refusal> {
        let (record, me) = (self.record(), &self.configured);
        if record.was_removed(&me.name, me.node) {
            return Err(Refusal::Removed);
        }
        if let Some(member) = self.admission.unknown.forgotten(&*self.admission.consensus).await {
            let is_known = record.member(&member).is_some();
            return Err(if is_known {
                Refusal::Superseded(member)
            } else {
                Refusal::WentBack(member)
            });
        }
        let moves = self.moves(&record);
        let inquiry = Inquiry {
            claim: Claim::new(&record, &me.name, me.node, *RUN),
            member: me.clone(),
            moves,
            runs_database: self.runs_database,
            leaves: false,
        };
        self.old_addresses.set_members(record.member(&me.name));
        let mut calls = JoinSet::new();
        for name in record.members.keys().filter(|name| moves || **name != me.name) {
            calls.spawn(self.ask(name.clone(), &inquiry));
        }
        let voters = self.voters(&record);
        let (mut accepted, mut reasons) = (0, Vec::new());
        while let Some(answer) = calls.join_next().await {
            let Ok((name, verdict)) = answer else { continue };
            match verdict {
                Verdict::Removed => return Err(Refusal::Removed),
                Verdict::Duplicate(at) => {
                    self.ask(name, &Inquiry { leaves: true, ..inquiry }).await;
                    return Err(Refusal::Duplicate(at));
                }
                Verdict::Current if name != me.name && voters.contains(&name) => accepted += 1,
                Verdict::Wait(why) => reasons.push(format!("{name}: {why}")),
                Verdict::Current | Verdict::Unknown => {}
            }
        }
        let needed = if moves { permits_needed(voters.len()) } else { reasons.len().min(1) };
        reasons.insert(0, format!("{accepted} of the {needed} required members accept it"));
        Ok((accepted < needed).then(|| reasons.join("; ")))
    }

    /// The voters. Until Raft has reported them, all members count.
    fn voters(&self, record: &ClusterState) -> Vec<MemberId> {
        let nodes = self.admission.consensus.standing().borrow().voters.clone();
        let voters =
            record.members.values().filter(|m| nodes.is_empty() || nodes.contains(&m.node));
        voters.map(|member| member.name.clone()).collect()
    }

    fn ask(
        &self,
        name: MemberId,
        inquiry: &Inquiry,
    ) -> impl Future<Output = (MemberId, Verdict)> + use<> {
        let peers = if name == self.configured.name { &self.old_addresses } else { &self.peers };
        let (peers, body) = (peers.clone(), write(inquiry).unwrap_or_default());
        async move {
            let verdict = match peers.call(&name, INQUIRE, body, ANSWER_WITHIN).await {
                Ok(body) => serde_json::from_slice(&body).unwrap_or(Verdict::Unknown),
                Err(_) => Verdict::Unknown,
            };
            (name, verdict)
        }
    }
}
