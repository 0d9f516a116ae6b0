//! Network path probing: finds the addresses that are unreachable from this router while their
//! member is alive.
//!
//! A standalone router has no agent to report this. It probes every known REST address ten times
//! per second, and declares an address dead if it is silent while another address of the same
//! member responds. A member that is silent on all addresses is not judged, because its sessions
//! may still work. When it responds again, its other addresses get time to follow.
//!
//! One lost packet must not count as silence. TCP retransmits it only after 200 ms, and later data
//! on that connection waits for it. The probes therefore rotate over several connections, and the
//! adaptive timeout ([`PathTimeout`]) grows on a network that keeps losing packets.

use crate::{VERIFY_PATH, http::Client};
use rustls::ClientConfig;
use sempre_model::{MemberId, PathTimeout};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{self, Instant, MissedTickBehavior},
};

/// Number of connections per address over which the probes rotate.
pub(crate) const LANES: u32 = 3;
/// Probe interval of one connection. The connections are staggered, so an address is probed `LANES`
/// times per interval.
const PROBE_EVERY: Duration = Duration::from_millis(300);
/// Timeout of one probe. It allows for one TCP retransmission after 200 ms. Beyond that, a new
/// connection detects a recovered path sooner.
const PROBE_WITHIN: Duration = Duration::from_millis(500);
/// The shortest silence after which an address is dead, ms. It covers a probe on each connection.
const TIMEOUT_MIN_MS: u64 = 300;
/// Host and REST port.
pub(crate) type Endpoint = (String, u16);

/// The response history of each address.
pub(crate) struct PathMonitor {
    began: Instant,
    timeout_ms: u64,
    answers: BTreeMap<Endpoint, PathTimeout>,
}

impl PathMonitor {
    pub fn new(now: Instant) -> Self {
        Self { began: now, timeout_ms: TIMEOUT_MIN_MS, answers: BTreeMap::new() }
    }

    /// Applies the policy's `path_detect_ms`.
    pub fn set_timeout(&mut self, path_detect_ms: u64) {
        self.timeout_ms = path_detect_ms.max(TIMEOUT_MIN_MS);
    }

    fn at_ms(&self, now: Instant) -> u64 {
        millis(now.saturating_duration_since(self.began))
    }

    fn steady(&self, endpoint: &Endpoint, now_ms: u64) -> bool {
        self.answers.get(endpoint).is_some_and(|p| p.steady(self.timeout_ms, now_ms))
    }

    /// Records a response from an address.
    pub fn record_response(
        &mut self,
        endpoint: Endpoint,
        members: &BTreeMap<MemberId, BTreeSet<Endpoint>>,
        now: Instant,
    ) {
        let now_ms = self.at_ms(now);
        let mut owner =
            members.values().filter(|endpoints| endpoints.contains(&endpoint)).flatten();
        let others = owner.any(|other| *other != endpoint && self.steady(other, now_ms));
        let threshold = self.answers.entry(endpoint).or_default();
        threshold.speaks(others, self.timeout_ms, now_ms);
    }

    /// The hosts that are unreachable from this router while their member is alive.
    pub fn dead_hosts(
        &self,
        members: &BTreeMap<MemberId, BTreeSet<Endpoint>>,
        now: Instant,
    ) -> Vec<String> {
        let now_ms = self.at_ms(now);
        let limit_ms = self.timeout_ms;
        let mut dead = Vec::new();
        for endpoints in members.values() {
            // An address that never responded is not judged, because it may be unreachable by
            // design.
            let known: Vec<_> =
                endpoints.iter().filter_map(|e| Some((e, self.answers.get(e)?))).collect();
            let is_dead = |(endpoint, silent): &&(&Endpoint, &PathTimeout)| {
                // A member that stops altogether may have answered its last probes on one address.
                let is_newer = |other: &PathTimeout| {
                    other.silent_ms(now_ms).map(|ms| ms + limit_ms / 2) < silent.silent_ms(now_ms)
                };
                silent.over(limit_ms, now_ms)
                    && !silent.may_recover(known.iter().map(|(_, path)| *path), limit_ms, now_ms)
                    && known.iter().any(|(e, other)| {
                        e != endpoint && is_newer(other) && other.outlives(silent, limit_ms, now_ms)
                    })
            };
            dead.extend(known.iter().filter(is_dead).map(|((host, _), _)| host.clone()));
        }
        dead.sort();
        dead
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Probes one address forever and reports each response. `lane` is less than [`LANES`].
pub(crate) async fn probe(
    endpoint: Endpoint,
    lane: u32,
    tls: Option<Arc<ClientConfig>>,
    report: mpsc::Sender<Endpoint>,
) {
    let mut client = Client::new(endpoint.0.clone(), endpoint.1, tls);
    let path = format!("{VERIFY_PATH}?generation=0");
    // Skip missed ticks, so that delayed lanes stay staggered.
    let mut turns = time::interval_at(Instant::now() + PROBE_EVERY / LANES * lane, PROBE_EVERY);
    turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        turns.tick().await;
        if client.get(&path, PROBE_WITHIN).await.is_ok()
            && report.send(endpoint.clone()).await.is_err()
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two() -> (Endpoint, Endpoint, BTreeMap<MemberId, BTreeSet<Endpoint>>) {
        let member = MemberId::new("m1").unwrap();
        let (a, b) = (("10.0.0.1".to_owned(), 1), ("10.1.0.1".to_owned(), 1));
        let members = BTreeMap::from([(member, BTreeSet::from([a.clone(), b.clone()]))]);
        (a, b, members)
    }

    #[test]
    fn address_is_dead_only_if_its_member_responds_elsewhere() {
        let (a, b, members) = two();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut monitor = PathMonitor::new(start);
        assert!(monitor.dead_hosts(&members, start).is_empty());
        monitor.record_response(a.clone(), &members, start);
        assert!(monitor.dead_hosts(&members, start).is_empty(), "the other one never answered");
        monitor.record_response(b.clone(), &members, start);
        assert!(
            monitor.dead_hosts(&members, at(301)).is_empty(),
            "the member is silent on all addresses"
        );
        [100, 200, 300].iter().for_each(|ms| monitor.record_response(b.clone(), &members, at(*ms)));
        assert_eq!(monitor.dead_hosts(&members, at(301)), ["10.0.0.1"]);
        monitor.record_response(a, &members, at(301));
        assert!(monitor.dead_hosts(&members, at(301)).is_empty());
    }

    #[test]
    fn member_that_stops_between_two_probes_has_no_dead_address() {
        let (a, b, members) = two();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut monitor = PathMonitor::new(start);
        for ms in (0..=1_000).step_by(100) {
            monitor.record_response(a.clone(), &members, at(ms));
            monitor.record_response(b.clone(), &members, at(ms));
        }
        monitor.record_response(b, &members, at(1_100));
        for ms in (1_100..2_000).step_by(10) {
            assert!(monitor.dead_hosts(&members, at(ms)).is_empty(), "at {ms} ms");
        }
    }

    /// On a busy machine, one address responds again before the other.
    #[test]
    fn stalled_router_declares_no_address_dead() {
        let (a, b, members) = two();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut monitor = PathMonitor::new(start);
        for ms in (0..=1_000).step_by(100) {
            monitor.record_response(a.clone(), &members, at(ms));
            monitor.record_response(b.clone(), &members, at(ms + 90));
        }
        monitor.record_response(b.clone(), &members, at(1_330));
        assert!(monitor.dead_hosts(&members, at(1_331)).is_empty());
        for ms in [1_400, 1_500, 1_600] {
            monitor.record_response(b.clone(), &members, at(ms));
        }
        assert_eq!(monitor.dead_hosts(&members, at(1_640)), ["10.0.0.1"]);
    }

    /// The first time at which an address is dead, if each responds every 100 ms while it is up.
    fn first_dead_ms(is_up: [&dyn Fn(u64) -> bool; 2]) -> Option<u64> {
        first_dead_ms_with(0, is_up)
    }

    fn first_dead_ms_with(path_detect_ms: u64, is_up: [&dyn Fn(u64) -> bool; 2]) -> Option<u64> {
        let (a, b, members) = two();
        let start = Instant::now();
        let mut monitor = PathMonitor::new(start);
        monitor.set_timeout(path_detect_ms);
        (0..30_000).step_by(100).find(|ms| {
            let now = start + Duration::from_millis(*ms);
            for (endpoint, _) in [&a, &b].into_iter().zip(is_up).filter(|(_, is_up)| is_up(*ms)) {
                monitor.record_response(endpoint.clone(), &members, now);
            }
            !monitor.dead_hosts(&members, now).is_empty()
        })
    }

    #[test]
    fn address_that_recovers_late_from_an_outage_of_all_is_not_dead() {
        let down_until = |end: u64| move |ms: u64| !(5_000..end).contains(&ms);
        assert_eq!(first_dead_ms([&down_until(6_700), &down_until(5_700)]), None);
        let flaps = |late: u64| move |ms: u64| ms < 5_000 || (ms - 5_000) % 1_400 >= 700 + late;
        assert_eq!(first_dead_ms([&flaps(400), &flaps(0)]), None);
        // An address that stays silent is dead: immediately if the other one was never silent.
        assert_eq!(first_dead_ms([&down_until(u64::MAX), &|_| true]), Some(5_200));
        assert_eq!(first_dead_ms([&down_until(u64::MAX), &down_until(5_700)]), Some(8_200));
        assert!(first_dead_ms([&down_until(u64::MAX), &flaps(0)]).is_some_and(|ms| ms < 13_000));
    }

    #[test]
    fn policy_raises_the_timeout() {
        let loses_three_probes = |ms: u64| !(5_000..5_300).contains(&ms);
        assert_eq!(first_dead_ms_with(100, [&loses_three_probes, &|_| true]), Some(5_200));
        assert_eq!(first_dead_ms_with(1_500, [&loses_three_probes, &|_| true]), None);
        assert_eq!(first_dead_ms_with(1_500, [&|ms| ms < 5_000, &|_| true]), Some(6_400));
        assert_eq!(first_dead_ms_with(1_500, [&|ms| ms < 5_000, &|ms| ms < 5_300]), None);
    }

    #[test]
    fn timeout_grows_after_an_address_recovers() {
        let (a, b, members) = two();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut monitor = PathMonitor::new(start);
        monitor.record_response(a.clone(), &members, start);
        let mut dead = Vec::new();
        for ms in (0..=1_500).step_by(100) {
            if ms == 500 {
                monitor.record_response(a.clone(), &members, at(ms));
            }
            monitor.record_response(b.clone(), &members, at(ms));
            if !monitor.dead_hosts(&members, at(ms)).is_empty() {
                dead.push(ms);
            }
        }
        assert_eq!(
            dead,
            [300, 400, 1_500],
            "a harmless silence of 500 ms raises the timeout to 1000 ms"
        );
    }

    /// Flapping would terminate a session on every login attempt, until its hold timeout expires.
    #[test]
    fn routing_does_not_flap_between_lossy_paths() {
        use rand::{RngExt, SeedableRng, rngs::SmallRng};
        const RUNS: u64 = 100;
        let (a, b, members) = two();
        let mut changes = 0;
        for seed in 0..RUNS {
            let mut random = SmallRng::seed_from_u64(seed);
            let start = Instant::now();
            let (mut monitor, mut dead) = (PathMonitor::new(start), Vec::new());
            for turn in 0..600 {
                let now = start + Duration::from_millis(50 * turn);
                // With 30 % loss in each direction and reconnects, about one probe in four succeeds
                // in time.
                if random.random_ratio(1, 4) {
                    monitor.record_response(
                        if turn % 2 == 0 { a.clone() } else { b.clone() },
                        &members,
                        now,
                    );
                }
                let before = std::mem::replace(&mut dead, monitor.dead_hosts(&members, now));
                changes += u64::from(!dead.is_empty() && dead != before);
            }
        }
        assert!(changes < 2 * RUNS, "{changes} in {RUNS} runs of 30 s");
    }
}
