//! Tracks the standalone routers that poll this member for routing tables.

use sempre_decide::Millis;
use sempre_fs_util::locked;
use sempre_member::clock;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

/// The most routers that are tracked. At this limit, no table counts as acknowledged by all.
const ROUTERS_MAX: usize = 1_000;
/// A router that has not polled for this long is gone, ms. A poll lasts at most 5 s.
const GONE_AFTER_MS: u64 = 6_000;

/// The standalone routers that poll this member.
#[derive(Clone, Default)]
pub struct StandaloneRouters(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    /// When a router last reported a warm-up in progress.
    warmed: Option<Millis>,
    /// The table version and the time of the last poll, by router ID.
    tables: BTreeMap<u64, (u64, Millis)>,
}

impl StandaloneRouters {
    /// Records that a router is warming up sessions for a switchover.
    pub fn warming(&self) {
        locked(&self.0).warmed = Some(clock::now_ms());
    }

    /// Whether a router reported a warm-up within the last `ms`.
    pub fn have_warmed(&self, ms: u64, now: Millis) -> bool {
        locked(&self.0).warmed.is_some_and(|at| now.saturating_sub(at) < ms)
    }

    /// Records that `router` polls for the table after `version`, and so has applied `version`.
    pub fn acknowledge(&self, router: u64, version: u64, now: Millis) {
        let mut known = locked(&self.0);
        let tables = &mut known.tables;
        tables.retain(|_, (_, at)| now.saturating_sub(*at) < GONE_AFTER_MS);
        if tables.len() < ROUTERS_MAX || tables.contains_key(&router) {
            tables.insert(router, (version, now));
        }
    }

    /// Whether all live routers have applied table `version` or a newer one.
    pub fn all_acknowledged(&self, version: u64, now: Millis) -> bool {
        let known = locked(&self.0);
        let tables = &known.tables;
        let gone = |at: Millis| now.saturating_sub(at) >= GONE_AFTER_MS;
        tables.len() < ROUTERS_MAX && tables.values().all(|(has, at)| *has >= version || gone(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_acknowledged_once_every_live_router_polls_past_it() {
        let standalone_routers = StandaloneRouters::default();
        assert!(standalone_routers.all_acknowledged(7, 0), "there are no routers");
        standalone_routers.acknowledge(1, 6, 1_000);
        standalone_routers.acknowledge(2, 6, 1_000);
        standalone_routers.acknowledge(1, 7, 1_006);
        // The same router polls over another network.
        standalone_routers.acknowledge(1, 7, 1_007);
        assert!(!standalone_routers.all_acknowledged(7, 1_010));
        standalone_routers.acknowledge(2, 8, 1_011);
        assert!(standalone_routers.all_acknowledged(7, 1_011));
        assert!(!standalone_routers.all_acknowledged(8, 1_011));
        // The first router stops polling.
        standalone_routers.acknowledge(2, 8, 5_000);
        assert!(standalone_routers.all_acknowledged(8, 1_007 + GONE_AFTER_MS));
    }

    #[test]
    fn table_is_not_acknowledged_at_the_router_limit() {
        let standalone_routers = StandaloneRouters::default();
        (1..ROUTERS_MAX as u64).for_each(|router| standalone_routers.acknowledge(router, 7, 0));
        assert!(standalone_routers.all_acknowledged(7, 0));
        (0..2).for_each(|more| standalone_routers.acknowledge(u64::MAX - more, 7, 0));
        assert!(!standalone_routers.all_acknowledged(7, 0));
        assert_eq!(locked(&standalone_routers.0).tables.len(), ROUTERS_MAX);
    }
}
