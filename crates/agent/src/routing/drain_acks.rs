//! Drain acknowledgements: whether every router knows that the primary is being demoted. Such a
//! router starts no new transaction there, so the demotion waits only for those in progress.
//!
//! Each heartbeat reports the sender's cluster state version, and the sender publishes its routing
//! table first (`ControlLoop::handle_record`). A standalone router acknowledges a table by polling
//! for the next one. It polls every member and trusts the primary, so only the routers that poll
//! this member matter. A router that cannot poll the primary cannot send clients to it either.

use super::standalone::StandaloneRouters;
use sempre_decide::{Millis, site};
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::MemberId;
use sempre_route::Table;
use std::sync::Arc;
use tokio::sync::watch;

/// The sources of drain acknowledgements.
pub struct DrainAcks {
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    pub table: watch::Receiver<Arc<Table>>,
    pub standalone_routers: StandaloneRouters,
}

impl DrainAcks {
    /// Whether all live members and routers know of the demotion that began in `record_version`.
    pub fn all_acknowledged(&self, record_version: u64) -> bool {
        let now = clock::now_ms();
        let table = self.table.borrow().clone();
        table.draining
            && self.standalone_routers.all_acknowledged(table.version, now)
            && members_acknowledged(&self.snapshot.borrow(), record_version, now)
    }
}

fn members_acknowledged(snapshot: &AgentSnapshot, record_version: u64, now: Millis) -> bool {
    let gone = |since: Millis| now.saturating_sub(since) > snapshot.record.policy.detect_ms;
    let has = |member: &MemberId| match snapshot.heard.get(member) {
        Some(heard) => heard.observation.record_version >= record_version || gone(heard.at),
        // This agent may have just started.
        None => gone(snapshot.started),
    };
    snapshot.record.members.keys().filter(|member| **member != snapshot.me).all(has)
        && snapshot.with_view(site::current_report).is_none_or(|o| o.acknowledged >= record_version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::example::{name, state};
    use sempre_decide::LastHeartbeat;
    use sempre_model::{ClusterState, Observation};

    const NOW: Millis = 10_000;

    /// The snapshot of `a`, which started long ago and has had no heartbeat from `b` or `c`.
    fn snapshot() -> AgentSnapshot {
        let state = state(ClusterState::default(), &["a", "b", "c"], &[]);
        AgentSnapshot { started: 0, ..crate::state::snapshot(&state, 0) }
    }

    fn report(snapshot: &mut AgentSnapshot, member: &str, record_version: u64, at: Millis) {
        let observation = Observation { record_version, ..Observation::empty(name(member), 1) };
        snapshot.heard.insert(name(member), LastHeartbeat { at, observation });
    }

    #[test]
    fn drain_is_acknowledged_once_every_live_member_has_the_version() {
        let mut snapshot = snapshot();
        assert!(members_acknowledged(&snapshot, 7, NOW), "the other members are gone");
        report(&mut snapshot, "b", 6, NOW);
        assert!(!members_acknowledged(&snapshot, 7, NOW));
        report(&mut snapshot, "b", 7, NOW);
        assert!(members_acknowledged(&snapshot, 7, NOW));
        let silent = snapshot.record.policy.detect_ms + 1;
        report(&mut snapshot, "c", 6, NOW - silent);
        assert!(members_acknowledged(&snapshot, 7, NOW));
        report(&mut snapshot, "c", 6, NOW - 1);
        assert!(!members_acknowledged(&snapshot, 7, NOW));
        // An agent that just started waits for the first heartbeats.
        let new = AgentSnapshot { started: NOW, ..self::snapshot() };
        assert!(!members_acknowledged(&new, 7, NOW));
    }
}
