//! Measures what a takeover needs: the ports of the other members, and this member's libraries and
//! certificates.

use super::Service;
use crate::{event::Event, monitor::libraries::Libraries};
use bytes::Bytes;
use futures_util::future::join_all;
use sempre_decide::{Millis, readiness::probes};
use sempre_engine::{AgentSnapshot, Instance, peer_call::read};
use sempre_member::clock;
use sempre_model::{
    MemberId,
    readiness::{ClosedPort, Readiness},
};
use sempre_route::{
    lock,
    reachability::{Failures, INTERVAL, LISTED_MAX, Round},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::ErrorKind,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Asks a member to try the ports of the others now. It returns those that are closed.
pub const PROBE_PORTS: &str = "probe-ports";
/// The time limit of that call, which is enough for two rounds without an answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// The interval between two checks of the libraries and the database's certificate.
const SOFTWARE_INTERVAL: Duration = Duration::from_secs(10);
/// The time limit for the server's list of its libraries.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// A router's report is dropped at this age, ms. A poll lasts at most 5 s.
const ROUTER_GONE_MS: u64 = 12_000;
/// The number of characters of a router's host name.
const ROUTER_NAME_MAX: usize = 64;

/// The latest results.
#[derive(Default)]
pub struct Measurements {
    report: watch::Sender<Readiness>,
    ports: Mutex<Failures>,
    routers: RouterReports,
    /// The reports without a token are kept apart, so that they displace no others.
    anonymous: RouterReports,
}

/// The time and the contents of the last report of each router that misses a port.
#[derive(Default)]
struct RouterReports(Mutex<BTreeMap<u64, (Millis, Vec<ClosedPort>)>>);

impl Measurements {
    fn update(&self, change: impl FnOnce(&mut Readiness)) {
        self.report.send_if_modified(|report| {
            let before = report.clone();
            change(report);
            *report != before
        });
    }
}

impl RouterReports {
    fn closed(&self) -> Vec<ClosedPort> {
        let mut routers = lock(&self.0);
        routers.retain(|_, (at, _)| clock::now_ms().saturating_sub(*at) < ROUTER_GONE_MS);
        let all = BTreeSet::from_iter(routers.values().flat_map(|(_, ports)| ports));
        all.into_iter().take(LISTED_MAX).cloned().collect()
    }
}

/// The closed ports that each member has just found.
pub(super) struct ProbedPorts(Vec<(MemberId, Vec<ClosedPort>)>);

impl ProbedPorts {
    /// The snapshot with these results, which the heartbeats may not have brought yet.
    pub fn added_to(&self, snapshot: &AgentSnapshot) -> AgentSnapshot {
        let mut snapshot = snapshot.clone();
        for (member, closed) in &self.0 {
            if let Some(heard) = snapshot.heard.get_mut(member) {
                heard.observation.readiness.get_or_insert_default().closed_ports.clone_from(closed);
            }
        }
        snapshot
    }
}

impl Service {
    /// Measures until the agent stops.
    pub async fn measure_readiness(self: Arc<Self>) {
        tokio::join!(self.watch_ports(), self.watch_software(), self.report_readiness());
    }

    async fn report_readiness(&self) {
        let mut reports = self.readiness.report.subscribe();
        loop {
            let report = reports.borrow_and_update().clone();
            let report = (report != Readiness::default()).then(|| Box::new(report));
            if self.events.send(Event::Readiness(report)).await.is_err()
                || reports.changed().await.is_err()
            {
                return;
            }
        }
    }

    async fn watch_ports(&self) {
        loop {
            sleep(INTERVAL).await;
            self.probe_round(false).await;
            let has_expired = self.identity.expires_at() <= SystemTime::now();
            self.readiness.update(|report| {
                report.closed_to_routers = self.readiness.routers.closed();
                report.closed_to_anonymous = self.readiness.anonymous.closed();
                report.certificate_has_expired = has_expired;
            });
        }
    }

    /// Tries the ports of the other members. Returns whether one was closed.
    async fn probe_round(&self, is_urgent: bool) -> bool {
        // A witness without a router or an arbiter has no use for them.
        if !self.host.config.route.enabled && !self.host.runs_server(self.driver.engine()) {
            return false;
        }
        let snapshot = self.snapshot.borrow().clone();
        let due = snapshot.with_view(probes);
        let round = Round::run(due).await;
        let has_failure = round.has_failure();
        let mut failures = lock(&self.readiness.ports);
        failures.add(round, is_urgent);
        self.readiness.update(|report| report.closed_ports = failures.closed(None));
        has_failure
    }

    /// Answers [`PROBE_PORTS`].
    pub(super) async fn probe_own_ports(&self) -> Vec<ClosedPort> {
        if self.probe_round(true).await {
            self.probe_round(true).await;
        }
        lock(&self.readiness.ports).closed(None)
    }

    async fn probe_ports_at(&self, member: MemberId) -> Option<(MemberId, Vec<ClosedPort>)> {
        let closed = if member == self.host.config.name {
            self.probe_own_ports().await
        } else {
            let answer =
                self.host.peers.call(&member, PROBE_PORTS, Bytes::new(), PROBE_TIMEOUT).await;
            read(&answer.ok()?).ok()?
        };
        Some((member, closed))
    }

    /// Has all reachable members try their ports now.
    pub(super) async fn probe_all_ports(&self) -> ProbedPorts {
        let snapshot = self.snapshot.borrow().clone();
        let mut calls = Vec::new();
        for member in snapshot.record.members.keys() {
            if snapshot.with_view(|view| view.fresh(member)) {
                calls.push(self.probe_ports_at(member.clone()));
            }
        }
        ProbedPorts(join_all(calls).await.into_iter().flatten().collect())
    }

    /// Stores a router's report. Any host can send one, so only the members' database ports count.
    pub(super) fn store_router_report(
        &self,
        router: u64,
        has_token: bool,
        mut closed: Vec<ClosedPort>,
    ) {
        let state = self.record();
        closed.retain(|it| {
            state.member(&it.member).is_some_and(|member| {
                member.ports.database == it.port
                    && member.paths.iter().any(|path| path.host == it.host)
            })
        });
        closed.truncate(LISTED_MAX);
        for port in &mut closed {
            let name = port.router.take().unwrap_or_default();
            let plain = name.chars().filter(|c| c.is_ascii_alphanumeric() || "-._".contains(*c));
            port.router = Some(plain.take(ROUTER_NAME_MAX).collect());
        }
        let reports = if has_token { &self.readiness.routers } else { &self.readiness.anonymous };
        let mut routers = lock(&reports.0);
        routers.remove(&router);
        if !closed.is_empty() && routers.len() < LISTED_MAX {
            routers.insert(router, (clock::now_ms(), closed));
        }
    }

    async fn watch_software(&self) {
        let Some(instance) = &self.instance else { return };
        let (mut libraries, mut files) = (Libraries::default(), Vec::new());
        loop {
            sleep(if libraries.has_failure() { INTERVAL } else { SOFTWARE_INTERVAL }).await;
            let error = sempre_fs_util::run_blocking(|| certificate_error(&**instance));
            self.readiness.update(|report| report.database_certificate_error = error);
            let mut found = None;
            if let Some(pid) = self.host.server_pid() {
                // The last list stands while the server is too busy for a new one.
                match timeout(LIST_TIMEOUT, instance.libraries()).await {
                    Ok(Ok(listed)) => files = listed,
                    Ok(Err(error)) => tracing::debug!("the libraries were not listed: {error:#}"),
                    Err(_) => {}
                }
                found = libraries.check(pid, &files).await;
            }
            self.readiness.update(|report| report.unloadable = found.unwrap_or_default());
        }
    }
}

/// Why clients that verify the database's own certificate would refuse it now, or the server its key
/// at the next start.
fn certificate_error(instance: &dyn Instance) -> Option<String> {
    let own = instance.certificate_for_router()?;
    let [chain, key] = own.files;
    let validity = sempre_net::validity(&chain)?;
    if let Some(why) = own.key_error {
        return Some(format!("its key {} {why}", key.display()));
    }
    // Other errors, such as a lack of file descriptors, say nothing about the key.
    if let Err(error) = File::open(&key)
        && matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)
    {
        return Some(format!("its key {} cannot be read: {error}", key.display()));
    }
    let now = i64::try_from(clock::now_unix_ms() / 1_000).ok()?;
    let state = if now < *validity.start() { "is not valid yet" } else { "has expired" };
    (!validity.contains(&now)).then(|| format!("{} {state}", chain.display()))
}
