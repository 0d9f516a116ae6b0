//! Checks that a calling agent is the current incarnation of its member.
//!
//! The first call of each agent process causes one call back. Later calls cost a lookup.

use super::{IDENTIFY, RUN, forgotten::UnknownCallers};
use crate::{
    peer::{
        ANNOUNCE, RAFT, REENTER,
        level::{self, LevelCheck},
    },
    state::heartbeat::HEARTBEAT,
};
use bytes::Bytes;
use sempre_consensus::Consensus;
use sempre_decide::{Millis, identity};
use sempre_engine::AgentSnapshot;
use sempre_fs_util::locked;
use sempre_member::clock;
use sempre_model::{
    ClusterState, Condition, Member, MemberId, Warning,
    claim::{Claim, Inquiry, Verdict},
};
use sempre_net::{Peers, RpcError};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The timeout of a call back.
const CALL_BACK_WITHIN: Duration = Duration::from_millis(1_500);
/// How long the permit for a move shuts out every other machine, ms. The moving agent renews it.
const PERMIT_MS: u64 = 15_000;

/// The agent that is accepted for a member.
#[derive(Clone)]
struct Accepted {
    run: u64,
    /// The member's addresses in the cluster state. The entry ends when they change.
    addresses: String,
    /// Set if the agent is elsewhere, and may only record its move.
    permit_until: Option<Millis>,
}

/// The agents that this member accepts.
pub struct Admission {
    me: MemberId,
    peers: Arc<Peers>,
    pub(super) levels: Arc<LevelCheck>,
    pub(super) consensus: Arc<dyn Consensus>,
    pub unknown: UnknownCallers,
    accepted: Mutex<BTreeMap<MemberId, Accepted>>,
    /// The refusals that are not reported yet.
    refused: Mutex<BTreeMap<MemberId, Warning>>,
}

impl Admission {
    pub fn new(
        me: MemberId,
        peers: Arc<Peers>,
        levels: Arc<LevelCheck>,
        consensus: Arc<dyn Consensus>,
    ) -> Self {
        Self {
            me,
            peers,
            levels,
            consensus,
            unknown: UnknownCallers::default(),
            accepted: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// Refuses a call that does not come from the member's current incarnation.
    pub async fn admit(
        &self,
        name: &MemberId,
        claim: Option<Claim>,
        method: &str,
    ) -> Result<(), RpcError> {
        let record = self.record();
        let records_move = method.starts_with(RAFT) || method == ANNOUNCE;
        let is_agent = records_move || [HEARTBEAT, REENTER].contains(&method);
        let Some(claim) = claim else {
            // Backup workers send no claim. Nor do the agents of 0.1.0 and 0.2.0.
            return if is_agent { Err(level::refusal(name)) } else { Ok(()) };
        };
        self.check_only_voter(&record, name, &claim, method)?;
        let verdict = match self.settled(&record, name, &claim) {
            Ok(verdict) => verdict,
            Err(known) => match self.accepted(known) {
                Some(Accepted { run, permit_until: Some(_), .. }) => {
                    if run == claim.run && records_move { Verdict::Current } else { moving(name) }
                }
                _ => {
                    let verdict = self.verify(&record, known, &claim).await;
                    if verdict == Verdict::Current
                        && (method.starts_with(RAFT) || method == HEARTBEAT)
                    {
                        self.levels.check(name, CALL_BACK_WITHIN).await?;
                    }
                    verdict
                }
            },
        };
        match verdict {
            Verdict::Current => Ok(()),
            // An agent without a cluster state has not opened its peer port.
            Verdict::Wait(_) if method == REENTER => Ok(()),
            Verdict::Wait(why) => Err(RpcError::Busy(why)),
            Verdict::Duplicate(at) => {
                Err(RpcError::Refused(format!("{name} already runs at {at}")))
            }
            Verdict::Removed | Verdict::Unknown => {
                Err(RpcError::Refused(format!("this machine is no longer the member {name}")))
            }
        }
    }

    /// Notices that another member has continued the cluster although this one is the only voter.
    fn check_only_voter(
        &self,
        state: &ClusterState,
        name: &MemberId,
        claim: &Claim,
        method: &str,
    ) -> Result<(), RpcError> {
        let (own, node) = (state.tie_breaker.number, self.consensus.node());
        let is_rival = own > 0
            && (claim.pairing > own || claim.pairing == own && claim.is_only_voter)
            && state.member(name).is_some_and(|it| it.node <= claim.node && it.node != node)
            && self.consensus.standing().borrow().voters.iter().eq([&node]);
        if !is_rival {
            return Ok(());
        }
        // If a faulty store has let both win, the member that joined later stops.
        self.unknown.note_pairing(
            name,
            claim.pairing + u64::from(claim.pairing == own && claim.node < node),
        );
        // The caller would replace entries that this member has committed alone.
        match method.starts_with(RAFT) {
            true => {
                Err(RpcError::Busy(format!("{} is the only voter of another history", self.me)))
            }
            false => Ok(()),
        }
    }

    /// Tells an agent whether it is the member. There is no `snapshot` while this agent starts.
    pub async fn answer(
        &self,
        inquiry: &Inquiry,
        from: IpAddr,
        snapshot: impl Fn() -> Option<Arc<AgentSnapshot>>,
    ) -> Verdict {
        let (record, name) = (self.record(), &inquiry.member.name);
        if identity::joined_later(&record, name, inquiry.claim.node) {
            self.unknown.note_later(name, inquiry.claim.node);
        }
        let verdict = match self.settled(&record, name, &inquiry.claim) {
            Ok(verdict) => verdict,
            Err(known) if identity::is_left_behind(&record, inquiry) => {
                Verdict::Duplicate(known.peer_addresses())
            }
            Err(known) => match (self.verify(&record, known, &inquiry.claim).await, snapshot()) {
                (Verdict::Wait(_), Some(snapshot)) if inquiry.moves => {
                    self.permit_move(&snapshot, known, inquiry)
                }
                (verdict, _) => verdict,
            },
        };
        if let (Verdict::Duplicate(at), true) = (&verdict, inquiry.leaves) {
            let warning = Condition::DuplicateMember.of(name).warning(
                format!("a second machine, at {from}, started as {name} and was refused"),
                format!("it has a copy of the member directory, and {name} is the machine at {at}"),
                "disable sempre on the copy, or empty its directories and join it under another name",
            );
            locked(&self.refused).insert(name.clone(), warning);
        }
        verdict
    }

    /// The refusals since the last call.
    pub(super) fn take_refusals(&self) -> Vec<Warning> {
        std::mem::take(&mut *locked(&self.refused)).into_values().collect()
    }

    fn record(&self) -> Arc<ClusterState> {
        self.consensus.record().borrow().clone()
    }

    /// The verdict of the cluster state, or else the member to call back.
    fn settled<'a>(
        &self,
        record: &'a ClusterState,
        name: &MemberId,
        claim: &Claim,
    ) -> Result<Verdict, &'a Member> {
        match identity::by_state(record, name, claim) {
            Some(verdict) => Ok(verdict),
            None => record.member_of_any_site(name).map_or(Ok(Verdict::Unknown), Err),
        }
    }

    fn accepted(&self, known: &Member) -> Option<Accepted> {
        locked(&self.accepted).get(&known.name).filter(|entry| entry.applies_to(known)).cloned()
    }

    /// Accepts `run`, unless another agent has the permit for a move.
    fn accept(&self, known: &Member, run: u64, permit_until: Option<Millis>) -> Verdict {
        let mut accepted = locked(&self.accepted);
        let other = accepted.get(&known.name).filter(|e| e.applies_to(known) && e.run != run);
        if other.is_some_and(|other| other.permit_until.is_some()) {
            return moving(&known.name);
        }
        let entry = Accepted { run, addresses: known.peer_addresses(), permit_until };
        accepted.insert(known.name.clone(), entry);
        Verdict::Current
    }

    async fn verify(&self, record: &ClusterState, known: &Member, claim: &Claim) -> Verdict {
        if self.accepted(known).is_some_and(|e| e.run == claim.run && e.permit_until.is_none()) {
            return Verdict::Current;
        }
        match identity::by_answer(known, claim, self.call_back(&known.name).await) {
            Verdict::Current => self.accept(known, claim.run, None),
            // The other site decides on the moves of its members, and reports them in such calls.
            Verdict::Wait(_) if record.is_remote(&known.name) => {
                self.accept(known, claim.run, None)
            }
            verdict => verdict,
        }
    }

    /// The run ID of the agent at the member's addresses.
    async fn call_back(&self, name: &MemberId) -> Option<u64> {
        if *name == self.me {
            return Some(*RUN);
        }
        // The control loop does the same, but it may not run yet.
        self.peers.set_members(self.consensus.record().borrow().members_of_all_sites());
        serde_json::from_slice(
            &self.peers.call(name, IDENTIFY, Bytes::new(), CALL_BACK_WITHIN).await.ok()?,
        )
        .ok()
    }

    fn permit_move(&self, snapshot: &AgentSnapshot, known: &Member, inquiry: &Inquiry) -> Verdict {
        let run = inquiry.claim.run;
        // After the first permit, the database that the others see may be the moved one.
        let is_renewal = self.accepted(known).is_some_and(|entry| entry.run == run);
        match snapshot.with_view(|view| identity::obstacle_to_move(view, known, inquiry)) {
            Some(why) if !is_renewal => Verdict::Wait(why),
            _ => self.accept(known, run, Some(clock::now_ms() + PERMIT_MS)),
        }
    }
}

impl Accepted {
    fn applies_to(&self, known: &Member) -> bool {
        self.addresses == known.peer_addresses()
            && self.permit_until.is_none_or(|until| clock::now_ms() < until)
    }
}

fn moving(name: &MemberId) -> Verdict {
    Verdict::Wait(format!("{name} is moving to another address"))
}
