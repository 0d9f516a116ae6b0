//! The heartbeats, which members exchange on every network path.

use super::State;
use crate::{LastHeartbeat, Millis};
use sempre_model::{Generation, Lsn, MemberId, NodeId, Observation, Phase};
use serde::{Deserialize, Serialize};

/// The name of the peer call that carries a heartbeat.
pub const HEARTBEAT: &str = "hello";

/// A request to one voter to renew the primary's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The holder's ID for this renewal, which the grant returns.
    pub id: u64,
    /// The generation of the lease.
    pub generation: Generation,
    /// The lease term, counted from the time of sending, ms.
    pub ttl_ms: u64,
}

/// A heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The index of the network path on which the heartbeat was sent.
    pub path: usize,
    /// The sender's observation. Usually only the best path carries it, and the others test
    /// liveness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observation: Option<Box<Observation>>,
    /// The heartbeat was sent early because the sender's state changed.
    #[serde(default, rename = "news")]
    pub state_changed: bool,
    /// The primary's request to renew its lease.
    pub renewal: Option<Renewal>,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The ID of the granted renewal.
    pub granted: Option<u64>,
    /// The generation that the voter has promised. It tells a stale primary why it was refused.
    pub promised: Generation,
    /// The voter's Raft node ID.
    pub node: NodeId,
}

impl State {
    /// Makes the next heartbeat, with a lease renewal if this member is the primary. Also returns the
    /// lease's new expiry if the member's own vote has extended it. `complete` may add to the
    /// observation before it is stored as this member's last one.
    pub fn next_heartbeat(
        &mut self,
        now: Millis,
        promised_on_disk: Generation,
        complete: impl FnOnce(&Self, &mut Observation),
    ) -> (Heartbeat, Option<Millis>) {
        let state_changed = std::mem::take(&mut self.changed);
        let (renewal, until) = self.begin_renewal(now).unzip();
        let mut observation = self.observe(now, promised_on_disk);
        observation.tie_breaker = self.tie_report(&observation, now);
        complete(self, &mut observation);
        let own = LastHeartbeat { at: now, observation: observation.clone() };
        self.heard.insert(self.me.clone(), own);
        let observation = Some(Box::new(observation));
        (Heartbeat { path: 0, observation, state_changed, renewal }, until.flatten())
    }

    /// The one of the `count` paths to `to` on which a routine heartbeat carries the observation.
    /// `None` means all paths.
    pub fn observation_path(&self, to: &MemberId, count: usize, now: Millis) -> Option<usize> {
        let best = (0..count).find(|path| !self.path_lost(to, *path, now)).unwrap_or(0);
        // While a path is in doubt, the observation is sent on all paths.
        let doubt = (0..count).any(|path| self.path_doubtful(to, path, now));
        (!doubt).then_some(best)
    }

    /// Applies another member's heartbeat, and returns the answer.
    pub fn receive_heartbeat(
        &mut self,
        from: &MemberId,
        heartbeat: Heartbeat,
        now: Millis,
    ) -> Answer {
        // A MariaDB primary's heartbeat includes the positions that its standbys report.
        self.changed |= heartbeat.state_changed
            && self.record.capabilities().standbys_report_position
            && matches!(self.record.phase, Phase::Promoting { .. })
            && self.record.primary.as_ref() == Some(&self.me);
        self.mark_path_alive(from, heartbeat.path, now);
        let renewal = heartbeat.renewal;
        if let Some(observation) = heartbeat.observation {
            let newer = self.heard.get(from).is_none_or(|known| {
                let old = &known.observation;
                // A new incarnation replaces any other. Within one, older observations are ignored.
                old.incarnation != observation.incarnation || old.seq <= observation.seq
            });
            if newer && observation.member == *from {
                let mut observation = *observation;
                self.remember_position(from, &mut observation);
                self.heard.insert(from.clone(), LastHeartbeat { at: now, observation });
            }
        }
        let granted =
            renewal.filter(|r| self.voter.renew(r.generation, r.ttl_ms, &self.record.policy, now));
        let node = self.node();
        Answer { granted: granted.map(|r| r.id), promised: self.voter.promised(), node }
    }

    /// Keeps a member's last known position. A restarted agent does not know the position of a
    /// stopped database, but the earlier report still shows how much data could be lost.
    fn remember_position(&self, member: &MemberId, observation: &mut Observation) {
        let known = self.heard.get(member).and_then(|h| h.observation.database.as_ref());
        if let (Some(known), Some(database)) = (known, observation.database.as_mut())
            && database.lsn == Lsn(0)
        {
            database.lsn = known.lsn;
        }
    }

    /// Applies the answer to a heartbeat. Returns the lease's new expiry if it changed.
    pub fn receive_answer(
        &mut self,
        from: &MemberId,
        path: usize,
        rtt_us: u64,
        answer: &Answer,
        now: Millis,
    ) -> Option<Millis> {
        // A removed machine may run at the address of its replacement.
        if self.record.was_removed(from, answer.node) {
            return None;
        }
        self.unanswered_since.remove(&(from.clone(), path));
        self.mark_path_alive(from, path, now);
        let count = self.record.member(from).map_or(1, |m| m.paths.len());
        let rtt = self.rtt_us.entry(from.clone()).or_default();
        rtt.resize(count, None);
        if let Some(slot) = rtt.get_mut(path) {
            *slot = Some(rtt_us);
        }
        answer.granted.and_then(|id| self.count_grant(id, from))
    }
}
