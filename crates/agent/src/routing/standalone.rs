//! Tracks the standalone routers that poll this member for routing tables.

use sempre_decide::Millis;
use sempre_fs_util::locked;
use sempre_member::clock;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

/// The most routers that are tracked. Further ones are treated like direct clients.
const ROUTERS_MAX: usize = 1_000;
/// A router that has not polled for this long is gone, ms. A poll lasts at most 5 s, and a starved
/// router begins the next one late.
const GONE_AFTER_MS: u64 = 15_000;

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

    /// The ID of each router that is not gone, and the version of the table that it has applied.
    pub fn versions(&self, now: Millis) -> Vec<(u64, u64)> {
        let known = locked(&self.0);
        let live =
            known.tables.iter().filter(|(_, (_, at))| now.saturating_sub(*at) < GONE_AFTER_MS);
        live.map(|(router, (version, _))| (*router, *version)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn router_has_the_version_of_its_last_poll_until_it_is_gone() {
        let standalone_routers = StandaloneRouters::default();
        assert!(standalone_routers.versions(0).is_empty());
        standalone_routers.acknowledge(1, 6, 1_000);
        standalone_routers.acknowledge(2, 6, 1_000);
        standalone_routers.acknowledge(1, 7, 1_006);
        assert_eq!(standalone_routers.versions(1_010), [(1, 7), (2, 6)]);
        // The first router stops polling.
        standalone_routers.acknowledge(2, 8, 5_000);
        assert_eq!(standalone_routers.versions(1_006 + GONE_AFTER_MS), [(2, 8)]);
    }

    #[test]
    fn routers_above_the_limit_are_not_tracked() {
        let standalone_routers = StandaloneRouters::default();
        (0..=ROUTERS_MAX as u64).for_each(|router| standalone_routers.acknowledge(router, 7, 0));
        assert_eq!(standalone_routers.versions(0).len(), ROUTERS_MAX);
    }
}
