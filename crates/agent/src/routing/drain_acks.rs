//! Drain acknowledgements: whether every router knows that the primary is being demoted. Such a
//! router starts no new transaction there, so the demotion waits only for those in progress.
//!
//! Each heartbeat reports the sender's cluster state version, and the sender publishes its routing
//! table first (`ControlLoop::handle_record`). A standalone router acknowledges a table by polling
//! for the next one. It polls every member and trusts the primary, so only the routers that poll
//! this member matter. A router that cannot poll the primary cannot send clients to it either.
//!
//! A router that has not acknowledged counts as busy for [`PATIENCE_MS`]. After that it counts as a
//! direct client, whose transactions the server still lists.

use super::standalone::StandaloneRouters;
use sempre_decide::{Millis, site};
use sempre_engine::AgentSnapshot;
use sempre_fs_util::locked;
use sempre_member::clock;
use sempre_model::MemberId;
use sempre_route::Table;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio::sync::watch;

/// How long a router may be silent, or stay at an old version, ms. A dead one delays a planned change
/// by this time.
const PATIENCE_MS: u64 = 5_000;

/// The sources of drain acknowledgements.
pub struct DrainAcks {
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    table: watch::Receiver<Arc<Table>>,
    standalone_routers: StandaloneRouters,
    late: Mutex<LateRouters>,
}

/// What a router must know.
#[derive(Clone, Copy, Default)]
pub struct Versions {
    record: u64,
    table: u64,
}

/// The sender of an acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Router {
    Member(MemberId),
    Standalone(u64),
    OtherSite,
}

impl Router {
    /// Names the router as the cause of a wait.
    pub fn summary(&self) -> String {
        let name = match self {
            Self::Member(member) => format!("the router of {member}"),
            Self::Standalone(_) => "a standalone router".to_owned(),
            Self::OtherSite => "a router of the other site".to_owned(),
        };
        format!("{name} has not confirmed the change")
    }
}

impl DrainAcks {
    pub fn new(
        snapshot: watch::Receiver<Arc<AgentSnapshot>>,
        table: watch::Receiver<Arc<Table>>,
        standalone_routers: StandaloneRouters,
    ) -> Self {
        Self { snapshot, table, standalone_routers, late: Mutex::default() }
    }

    /// Whether all live members and routers know of the demotion that began in `record_version`.
    pub fn all_acknowledged(&self, record_version: u64) -> bool {
        let table = self.table.borrow().clone();
        table.draining
            && self.awaited(Versions { record: record_version, table: table.version }).is_none()
    }

    /// What this member knows now.
    pub fn versions(&self) -> Versions {
        let record = self.snapshot.borrow().record.version;
        Versions { record, table: self.table.borrow().version }
    }

    /// A router that does not know `due`, and is still waited for.
    pub fn awaited(&self, due: Versions) -> Option<Router> {
        let (now, snapshot) = (clock::now_ms(), self.snapshot.borrow().clone());
        let mut known = member_versions(&snapshot, now);
        // A server that sempre does not manage has no routers.
        let is_managed = snapshot.record.unmanaged_source().is_none();
        let other_site = snapshot.with_view(site::current_report).filter(|_| is_managed);
        known.extend(other_site.map(|report| (Router::OtherSite, report.acknowledged)));
        let standalone = self.standalone_routers.versions(now).into_iter();
        known.extend(standalone.map(|(id, version)| (Router::Standalone(id), version)));
        locked(&self.late).awaited(&known, due, now)
    }
}

/// The cluster state version of each other member that is not gone.
fn member_versions(snapshot: &AgentSnapshot, now: Millis) -> BTreeMap<Router, u64> {
    let version = |member: &MemberId| {
        // This agent may have just started.
        let (version, at) = match snapshot.heard.get(member) {
            Some(heard) => (heard.observation.record_version, heard.at),
            None => (0, snapshot.started),
        };
        (now.saturating_sub(at) < PATIENCE_MS).then(|| (Router::Member(member.clone()), version))
    };
    snapshot
        .record
        .members
        .keys()
        .filter(|member| **member != snapshot.me)
        .filter_map(version)
        .collect()
}

/// The version of each late router, and since when it is late with that version.
#[derive(Default)]
struct LateRouters(BTreeMap<Router, (u64, Millis)>);

impl LateRouters {
    fn awaited(
        &mut self,
        known: &BTreeMap<Router, u64>,
        due: Versions,
        now: Millis,
    ) -> Option<Router> {
        self.0.retain(|router, (version, _)| known.get(router).copied() == Some(*version));
        let mut awaited = None;
        for (router, version) in known {
            let needed =
                if matches!(router, Router::Standalone(_)) { due.table } else { due.record };
            if *version < needed {
                let since = self.0.entry(router.clone()).or_insert((*version, now)).1;
                if now.saturating_sub(since) < PATIENCE_MS {
                    awaited = Some(router.clone());
                }
            }
        }
        awaited
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::example::{name, state};
    use sempre_decide::LastHeartbeat;
    use sempre_model::{ClusterState, Observation};

    const NOW: Millis = 10_000;

    #[test]
    fn silent_member_is_gone_only_after_the_patience() {
        let state = state(ClusterState::default(), &["a", "b", "c"], &[]);
        let mut snapshot = AgentSnapshot { started: 0, ..crate::state::snapshot(&state, 0) };
        assert!(member_versions(&snapshot, NOW).is_empty());
        assert_eq!(member_versions(&snapshot, 1).len(), 2, "this agent has just started");
        for (member, at) in [("b", NOW - PATIENCE_MS + 1), ("c", NOW - PATIENCE_MS)] {
            let observation =
                Observation { record_version: 6, ..Observation::empty(name(member), 1) };
            snapshot.heard.insert(name(member), LastHeartbeat { at, observation });
        }
        let expected = BTreeMap::from([(Router::Member(name("b")), 6)]);
        assert_eq!(member_versions(&snapshot, NOW), expected);
    }

    #[test]
    fn late_router_is_awaited_until_it_confirms_or_is_stuck() {
        for router in [Router::Member(name("b")), Router::Standalone(1), Router::OtherSite] {
            let mut late = LateRouters::default();
            for (now, has, due, is_awaited, why) in [
                (0, 6, 6, false, "it has the version"),
                (NOW, 6, 7, true, "its time begins when it is first found late"),
                (NOW + PATIENCE_MS - 1, 6, 7, true, "it is still late"),
                (NOW + PATIENCE_MS, 6, 7, false, "it is stuck"),
                (NOW + PATIENCE_MS, 6, 8, false, "it does not delay the pause either"),
                (2 * NOW, 7, 8, true, "it advances again"),
                (2 * NOW, 8, 8, false, "it has confirmed"),
            ] {
                let known = BTreeMap::from([(router.clone(), has)]);
                let found = late.awaited(&known, Versions { record: due, table: due }, now);
                assert_eq!(found.is_some(), is_awaited, "{router:?}: {why}");
            }
        }
    }
}
