//! `sempre remove`.
//!
//! Raft needs both of two voters to drop one, and a removed member stops. So one of two voters gives
//! up its vote first. If the removal then fails, it becomes a voter again.

use super::{Service, checks::known};
use crate::event::Event;
use bytes::Bytes;
use sempre_api::{ActionError, action::Done, codes};
use sempre_consensus::RaftStatus;
use sempre_decide::{
    agent::RETIREMENT_MS,
    group,
    last_copy::{self, Removal, Verdict},
};
use sempre_engine::{request_scrub, scrub::Start};
use sempre_member::clock;
use sempre_model::{MemberId, NodeId, Phase, Topology, command::Change};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The peer call that tells a member to leave the Raft leadership to the caller.
pub const RETIRE: &str = "removal/retire";
/// The wait for a scrub of the remaining copy. The client's timeout must not pass meanwhile, so the
/// command waits for a longer scrub by itself.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(10);
const SCRUB_POLL: Duration = Duration::from_millis(50);
const LAST_COPY: &str = "Repeat the command when the scrub or the repair has ended, or use --force. A removal leaves \
     the member's files in place, but the cluster can no longer repair a page from them.";
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for the change of the voters. The rest of the retirement is left for the removal.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(RETIREMENT_MS / 2);
const KEEP_ONE: &str = "Join another member or a witness first. To keep a single member, stop the other one and then \
     the primary, and run `sempre recover` on the primary.";
const AGAIN: &str = "Read `sempre status`, and repeat the command.";

/// The reason and the remedy.
type Refusal = (String, &'static str);

impl Service {
    pub(super) async fn remove(&self, name: MemberId, force: bool) -> Result<Done, ActionError> {
        let what = format!("{name} was not removed");
        let snapshot = self.snapshot.borrow().clone();
        let node = known(&snapshot.record, &name, &what)?.node;
        // A forced removal fences and replaces the primary as after a failure: its lease is not
        // renewed.
        if snapshot.record.primary.as_ref() == Some(&name) && !force {
            let why = format!("{name} is the primary");
            return Err(codes::IS_PRIMARY.error(what, why));
        }
        let left: Vec<_> = snapshot.record.members.keys().filter(|m| **m != name).collect();
        let limit = snapshot.record.policy.detect_ms;
        let alive = left
            .iter()
            .filter(|m| snapshot.heard.get(**m).is_some_and(|h| clock::now_ms() - h.at < limit))
            .count();
        if !force && alive < left.len() / 2 + 1 {
            let why = format!("only {alive} of the {} remaining members are reachable", left.len());
            return Err(codes::BREAKS_MAJORITY.error(what, why));
        }
        if !force && !snapshot.with_view(|view| group::keeps_majority_without(view, &name)) {
            let why = "the remaining databases that are ready would be no majority of the group";
            return Err(codes::BREAKS_MAJORITY.error(what, why.to_owned()).next(AGAIN));
        }
        if !force {
            let kept = self.keep_last_copy(&name).await;
            kept.map_err(|why| {
                let why = format!("it may have the last intact copy of the data: {why}");
                codes::REFUSED.error(what.clone(), why).next(LAST_COPY)
            })?;
            let kept = self.keep_majority(&name, node).await;
            kept.map_err(|(why, next)| codes::BREAKS_MAJORITY.error(what, why).next(next))?;
        }
        let change = Change::RemoveMember { name: name.clone(), force };
        let effects = sempre_decide::removal::effects(&snapshot.record, &name).into_iter();
        let message =
            effects.fold(format!("{name} removed"), |all, one| all + "\nwarning: " + &one);
        self.commit(change, message).await
    }

    /// Makes sure that a remaining member is intact.
    async fn keep_last_copy(&self, name: &MemberId) -> Result<(), String> {
        let snapshot = || self.snapshot.borrow().clone();
        let other = match snapshot().with_view(|view| last_copy::removal(view, name)) {
            Removal::Safe => return Ok(()),
            Removal::LastCopy(why) => return Err(why),
            Removal::NeedsScrub(other) => other,
        };
        // A running scrub suffices. A request would wait for it, and then for another one.
        let running = snapshot()
            .with_view(|view| last_copy::report(view, &other)?.integrity.as_ref()?.running);
        let requested = match running {
            Some(running) => Ok(running.run),
            None if other == self.host.config.name => {
                let started = self.scrubs.start(Start { is_unthrottled: true });
                started.map(|it| it.run).map_err(Into::into)
            }
            None => request_scrub(&self.host, &other, true).await,
        };
        let run = requested.map_err(|error| format!("{other} began no scrub: {error:#}"))?;
        let deadline = Instant::now() + SCRUB_TIMEOUT;
        loop {
            let verdict = snapshot().with_view(|view| last_copy::verdict(view, &other, run));
            match verdict {
                Verdict::Intact => return Ok(()),
                Verdict::Damaged(why) | Verdict::Failed(why) => return Err(why),
                Verdict::Pending(why) if Instant::now() >= deadline => {
                    return Err(format!("still {why}"));
                }
                Verdict::Pending(_) => sleep(SCRUB_POLL).await,
            }
        }
    }

    /// Makes sure that the remaining members are a majority of the voters. A member that was removed
    /// just before is still a voter, until the Raft leader has dropped it.
    async fn keep_majority(&self, name: &MemberId, node: NodeId) -> Result<(), Refusal> {
        let state = self.consensus.record().borrow().clone();
        let is_member = |voter: &NodeId| state.member_of_node(*voter).is_some();
        let has_majority = |it: &RaftStatus| {
            let staying = it.voters.iter().filter(|voter| **voter != node && is_member(voter));
            !it.changing && 2 * staying.count() > it.voters.len()
        };
        let is_pair = |it: &RaftStatus| {
            !it.changing && it.voters.len() == 2 && it.voters.iter().all(is_member)
        };
        let mut status = self.consensus.standing();
        let settled =
            timeout(CHANGE_TIMEOUT, status.wait_for(|it| has_majority(it) || is_pair(it)));
        let needs_vote = settled.await.ok().and_then(Result::ok).map(|it| !has_majority(&it));
        match needs_vote {
            Some(false) => Ok(()),
            Some(true) => self
                .take_vote(name, node)
                .await
                .map_err(|(why, next)| (format!("the cluster has two voters, and {why}"), next)),
            None => Err(("the remaining members would be no majority of the voters".into(), AGAIN)),
        }
    }

    /// Makes this member the only voter.
    async fn take_vote(&self, name: &MemberId, node: NodeId) -> Result<(), Refusal> {
        let state = self.record();
        let no_majority = |next| Err(("the remaining one would have no majority".into(), next));
        if state.tie_breaker.is_active() {
            return no_majority(
                "Run `sempre tie-breaker remove` first. Or stop that member: the other then becomes the only voter, and can remove it.",
            );
        }
        match state.topology() {
            // A group stops counting a database that shuts down.
            Topology::Standbys | Topology::Group if state.members.len() == 2 => {}
            // These servers have a majority of their own.
            Topology::ReplicaSet | Topology::Ndb => return no_majority(KEEP_ONE),
            Topology::Standbys | Topology::Group => {
                return no_majority("Repeat the command when all members vote.");
            }
        }
        // The member may be the next primary, and would not receive the entry that says so.
        if state.phase != Phase::Serving && !state.is_standby_site() {
            return Err(("no primary serves".into(), AGAIN));
        }
        if node == self.host.node {
            let why = "only the one that remains can remove the other".into();
            return Err((why, "Run the command on the other member."));
        }
        if let Err(error) = self.host.peers.call(name, RETIRE, Bytes::new(), CALL_TIMEOUT).await {
            return Err((format!("{name} did not give up its vote: {error}"), KEEP_ONE));
        }
        let _ = self.events.send(Event::Retire(node)).await;
        let (me, mut status) = (self.host.node, self.consensus.standing());
        let is_alone = status
            .wait_for(|it| it.leader == Some(me) && !it.changing && it.voters.iter().eq([&me]));
        match timeout(CHANGE_TIMEOUT, is_alone).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err((format!("{name} has not given up its vote in time"), AGAIN)),
        }
    }

    /// Lets the other voter become the Raft leader, because a leader never drops itself.
    pub(super) fn resign(&self) {
        let consensus = self.consensus.clone();
        tokio::spawn(async move { consensus.resign(CHANGE_TIMEOUT).await });
    }
}
