//! The preferred place of the primary, and the state of its automatic return there (ADR 80).
//!
//! A failback is an ordinary switchover request. The cluster state withdraws it as soon as one of
//! its conditions no longer holds, so it never outlasts a pause or waits behind another operation.

use crate::{ClusterState, MemberId, Phase, Rejected, cluster_state::Switchover, refusal::stale};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The wait doubles at most this often, so that a repaired member is not avoided permanently.
const DOUBLINGS_MAX: u32 = 6;
/// Earlier failbacks are forgotten this long after the doubled wait has passed, ms.
const FORGET_AFTER_MS: u64 = 3_600_000;

/// The state of the automatic failback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failback {
    /// The members that are preferred to the primary and could take over, each with the time since
    /// which it could, Unix ms.
    pub healthy_since_unix_ms: BTreeMap<MemberId, u64>,
    /// The pending switchover request is a failback.
    pub requested: bool,
    /// The number of recent failbacks, whether they succeeded or not.
    pub attempts: u32,
    /// The time of the last one, Unix ms.
    pub attempted_unix_ms: u64,
}

/// A change of the failback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailbackChange {
    /// Replaces the list of healthy preferred members.
    Observe {
        /// The version of the cluster state whose members were checked.
        expect_version: u64,
        /// See [`Failback::healthy_since_unix_ms`].
        healthy_since_unix_ms: BTreeMap<MemberId, u64>,
    },
    /// Requests the switchover.
    Begin {
        /// The version of the cluster state whose members were checked.
        expect_version: u64,
        /// The target.
        to: MemberId,
    },
}

/// How well a member suits the policy as the primary. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Preference {
    /// It is the `preferred_member`.
    Member,
    /// It is in the `preferred_zone`.
    Zone,
    /// It is neither.
    Other,
}

impl ClusterState {
    /// The zone of a member, if it has one.
    pub fn zone(&self, member: &MemberId) -> Option<&str> {
        self.member(member)?.zone.as_deref()
    }

    /// Whether both members have a zone, and the zones differ.
    pub fn in_different_zones(&self, one: &MemberId, other: &MemberId) -> bool {
        self.zone(one).zip(self.zone(other)).is_some_and(|(one, other)| one != other)
    }

    /// How well `member` suits the policy as the primary.
    pub fn preference(&self, member: &MemberId) -> Preference {
        let zone = self.zone(member).filter(|zone| !zone.is_empty());
        if self.policy.preferred_member == member.as_str() {
            Preference::Member
        } else if zone == Some(&self.policy.preferred_zone) {
            Preference::Zone
        } else {
            Preference::Other
        }
    }

    /// How long a preferred member must be healthy before a failback, ms. Each recent failback
    /// doubles it.
    pub fn failback_wait_ms(&self, now_unix_ms: u64) -> u64 {
        self.doubled_wait_ms(self.recent_failbacks(now_unix_ms))
    }

    fn doubled_wait_ms(&self, attempts: u32) -> u64 {
        self.policy.failback_after_ms.saturating_mul(1 << attempts.min(DOUBLINGS_MAX))
    }

    fn recent_failbacks(&self, now_unix_ms: u64) -> u32 {
        let Failback { attempts, attempted_unix_ms, .. } = self.failback;
        let remembered_ms = self.doubled_wait_ms(attempts).saturating_add(FORGET_AFTER_MS);
        if now_unix_ms.saturating_sub(attempted_unix_ms) < remembered_ms { attempts } else { 0 }
    }

    /// The operation or mode that forbids a failback now.
    pub fn failback_obstacle(&self) -> Option<&'static str> {
        [
            (self.phase != Phase::Serving).then_some("the cluster has no serving primary"),
            self.paused.then_some("the cluster is paused"),
            self.hold.map(|_| "the agent of the primary is stopped"),
            self.obstacle(crate::operation::Kind::Failback, self.feature_level),
            self.replica_set.reform.as_ref().map(|_| "the replica set is being formed again"),
        ]
        .into_iter()
        .flatten()
        .next()
    }

    /// Returns the text of the event, if the change has one.
    pub(crate) fn change_failback(
        &mut self,
        at_unix_ms: u64,
        change: &FailbackChange,
    ) -> Result<Option<String>, Rejected> {
        let (FailbackChange::Observe { expect_version, .. }
        | FailbackChange::Begin { expect_version, .. }) = change;
        if *expect_version != self.version {
            return Err(stale("the cluster state changed after the members were checked"));
        }
        match change {
            FailbackChange::Observe { healthy_since_unix_ms, .. } => {
                self.failback.healthy_since_unix_ms.clone_from(healthy_since_unix_ms);
                Ok(None)
            }
            FailbackChange::Begin { to, .. } => {
                let wait_ms = self.failback_wait_ms(at_unix_ms);
                self.failback.attempts = self.recent_failbacks(at_unix_ms).saturating_add(1);
                self.failback.attempted_unix_ms = at_unix_ms;
                self.failback.requested = true;
                self.switchover = Some(Switchover::now(Some(to.clone())));
                Ok(Some(format!(
                    "switchover to {to} requested: it is preferred, and has been healthy for {wait_ms} ms"
                )))
            }
        }
    }

    /// Brings the failback in line with a change from `old`. Returns the text of the event if the
    /// request was withdrawn.
    pub(crate) fn settle_failback(&mut self, old: &ClusterState) -> Option<String> {
        let (before, after) = (&old.policy, &self.policy);
        let is_reconfigured = before.failback_after_ms != after.failback_after_ms
            || before.preferred_zone != after.preferred_zone
            || before.preferred_member != after.preferred_member;
        let mut withdrawn = None;
        if let Some(to) = self.switchover.as_ref().and_then(|wish| wish.to.as_ref())
            && self.failback.requested
        {
            let is_healthy = self.failback.healthy_since_unix_ms.contains_key(to);
            let why = (self.failback_obstacle())
                .or(is_reconfigured.then_some("the policy has changed"))
                .or((!is_healthy).then_some("the target can no longer take over"));
            withdrawn = why.map(|why| format!("switchover to {to} withdrawn: {why}"));
        }
        if withdrawn.is_some() {
            self.switchover = None;
        }
        let has_ended = self.failback.requested && self.switchover.is_none();
        if is_reconfigured {
            self.failback = Failback::default();
        } else if has_ended || self.generation != old.generation {
            self.failback.healthy_since_unix_ms.clear();
            self.failback.requested &= !has_ended;
        }
        withdrawn
    }
}
