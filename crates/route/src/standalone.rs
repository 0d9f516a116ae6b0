//! Cluster watcher: provides the routing table and the verifier for a standalone router, which runs
//! on an application host without an agent.
//!
//! One task per known REST endpoint polls for tables. One loop owns the responses and publishes the
//! best table. The table only selects a server: a client reaches a primary only after that member
//! has confirmed its role. A stale table therefore causes delay, but never a wrong route.

mod questions;

use crate::{
    TABLE_PATH, Table, TableAnswer, Target,
    http::{Client, Pool},
    probe::{Endpoint, LANES, PathMonitor, probe},
    reachability::watch_targets,
};
use hyper::StatusCode;
use rustls::ClientConfig;
use sempre_model::{Generation, MemberId, readiness::ClosedPort};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time,
};

/// The long-poll duration for the table. It also bounds how long the table of a member that
/// vanished silently is used.
const POLL_WAIT_MS: u64 = 5_000;
/// Additional time allowed for the response.
const POLL_MARGIN: Duration = Duration::from_secs(1);
/// The long-poll duration during a warm-up, so that the member learns promptly of its end.
const POLL_WAIT_WARMING_MS: u64 = 100;
/// Delay after a failed poll.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// Minimum interval between polls of one member.
const POLL_EVERY: Duration = Duration::from_millis(5);
/// Maximum number of polled endpoints. Further ones are ignored.
const ENDPOINTS_MAX: usize = 64;
/// Capacity of the queues to the loop. Pollers wait when a queue is full.
const QUEUE: usize = 64;
/// How long a starting router waits for all members of a pair of sites. The first response may
/// come from a site that was given up.
const FIRST_ANSWERS_WAIT: Duration = Duration::from_secs(1);
/// The interval between two warnings about an outdated primary.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which dead addresses are determined.
const PATH_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The result of a poll: a table, or `None` if the endpoint did not respond.
type PollResult = (Endpoint, Option<TableAnswer>);

/// The REST endpoints of each member.
type Endpoints = BTreeMap<MemberId, BTreeSet<Endpoint>>;

/// Watches the members' REST endpoints. Its tasks end when every receiver of the table is dropped.
pub struct ClusterWatcher {
    endpoints: watch::Receiver<Endpoints>,
    pool: Pool,
    warmed: Warmed,
    held: watch::Receiver<Held>,
}

/// The primary and its generation, while the latest table has [`Table::held`] set.
type Held = Option<(MemberId, Generation)>;

/// The member for which the router has completed its warm-up. Set once the router exists.
type Warmed = Arc<OnceLock<watch::Receiver<Option<MemberId>>>>;

impl ClusterWatcher {
    /// Sets the token with which the access rules are read, and closed ports are reported.
    pub fn set_token(&self, token: String) {
        self.pool.token.send_replace(Some(token));
    }

    /// Starts watching. `members` lists the hosts and REST ports of members, possibly several per
    /// member. Further members are discovered through them. Must be called inside a tokio runtime.
    ///
    /// With `tls`, members are queried only over TLS and must have a trusted certificate. Without
    /// it, a man in the middle could redirect clients.
    ///
    /// The router prefers the standbys of `zone`.
    pub fn start_in_zone(
        members: Vec<(String, u16)>,
        tls: Option<Arc<ClientConfig>>,
        zone: Option<String>,
    ) -> (watch::Receiver<Arc<Table>>, Arc<Self>) {
        let (publish, table) = watch::channel(Arc::new(Table::default()));
        let (publish_endpoints, endpoints) = watch::channel(Endpoints::new());
        let (publish_held, held) = watch::channel(None);
        let (report, news) = mpsc::channel(QUEUE);
        let (responses, probe_responses) = mpsc::channel(QUEUE);
        let warmed = Warmed::default();
        let (publish_targets, targets) = watch::channel(Vec::new());
        let (publish_closed, closed) = watch::channel(Vec::new());
        let pool = Pool::new(tls.clone());
        let mut watch_loop = WatchLoop {
            router: rand::random_range(1..=u64::MAX),
            zone,
            publish,
            publish_endpoints,
            publish_held,
            report,
            answers: BTreeMap::new(),
            known: BTreeSet::new(),
            polled: BTreeSet::new(),
            started: time::Instant::now(),
            best: None,
            warned_at: None,
            monitor: PathMonitor::new(time::Instant::now()),
            responses,
            pollers: JoinSet::new(),
            tls,
            token: pool.token.subscribe(),
            warmed: warmed.clone(),
            publish_targets,
            closed,
        };
        watch_loop.pollers.spawn(watch_targets(targets, publish_closed));
        members.into_iter().for_each(|endpoint| watch_loop.learn(endpoint));
        tokio::spawn(watch_loop.run(news, probe_responses));
        (table, Arc::new(ClusterWatcher { endpoints, pool, warmed, held }))
    }
}

/// The loop that owns the watcher's state.
struct WatchLoop {
    /// The router's random ID.
    router: u64,
    zone: Option<String>,
    publish: watch::Sender<Arc<Table>>,
    publish_endpoints: watch::Sender<Endpoints>,
    publish_held: watch::Sender<Held>,
    report: mpsc::Sender<PollResult>,
    answers: BTreeMap<Endpoint, TableAnswer>,
    known: BTreeSet<Endpoint>,
    /// The endpoints that have responded or failed at least once.
    polled: BTreeSet<Endpoint>,
    started: time::Instant,
    best: Option<Table>,
    /// When a confirmed primary was last rejected with a warning.
    warned_at: Option<time::Instant>,
    monitor: PathMonitor,
    responses: mpsc::Sender<Endpoint>,
    pollers: JoinSet<()>,
    tls: Option<Arc<ClientConfig>>,
    token: watch::Receiver<Option<String>>,
    warmed: Warmed,
    /// The databases whose ports are tried.
    publish_targets: watch::Sender<Vec<Target>>,
    /// The ports that this router does not reach.
    closed: watch::Receiver<Vec<ClosedPort>>,
}

impl WatchLoop {
    async fn run(
        mut self,
        mut news: mpsc::Receiver<PollResult>,
        mut responses: mpsc::Receiver<Endpoint>,
    ) {
        let mut tick = time::interval(PATH_CHECK_INTERVAL);
        tick.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(endpoint) = responses.recv() => {
                    let endpoints = self.publish_endpoints.borrow();
                    self.monitor.record_response(endpoint, &endpoints, time::Instant::now());
                }
                _ = tick.tick() => match self.best {
                    Some(_) => self.publish(),
                    None => self.publish_best(),
                },
                Some((endpoint, answer)) = news.recv() => self.apply_poll(endpoint, answer),
                () = self.publish.closed() => return,
            }
        }
    }

    fn apply_poll(&mut self, endpoint: Endpoint, answer: Option<TableAnswer>) {
        self.polled.insert(endpoint.clone());
        let Some(answer) = answer else {
            // Keep the published table, but let the responses of other members replace it.
            self.answers.remove(&endpoint);
            self.publish_best();
            return;
        };
        self.publish_endpoints.send_if_modified(|endpoints| {
            let mut changed = add_endpoint(endpoints, &answer.member, endpoint.clone());
            let standbys = answer.table.standbys.iter().map(|standby| &standby.target);
            for target in
                answer.table.primary.iter().chain(standbys).chain(&answer.table.other_site)
            {
                let Some(rest_port) = target.rest_port else { continue };
                for host in &target.hosts {
                    changed |= add_endpoint(endpoints, &target.member, (host.clone(), rest_port));
                }
            }
            changed
        });
        let endpoints = self.publish_endpoints.borrow().clone();
        endpoints.into_values().flatten().for_each(|endpoint| self.learn(endpoint));
        self.answers.insert(endpoint, answer);
        self.publish_best();
    }

    /// Starts polling and probing an endpoint, if it is new.
    fn learn(&mut self, endpoint: Endpoint) {
        if self.known.len() < ENDPOINTS_MAX && self.known.insert(endpoint.clone()) {
            for lane in 0..LANES {
                let responses = self.responses.clone();
                self.pollers.spawn(probe(endpoint.clone(), lane, self.tls.clone(), responses));
            }
            let (tls, report) = (self.tls.clone(), self.report.clone());
            let (warmed, closed) = (self.warmed.clone(), self.closed.clone());
            self.pollers.spawn(poll(
                endpoint,
                tls,
                self.token.clone(),
                report,
                warmed,
                closed,
                self.router,
            ));
        }
    }

    /// Selects the best table: by site epoch and generation, then the primary's own table, then
    /// one of the primary site, then by version.
    fn publish_best(&mut self) {
        let order = |table: &Table| (table.site_epoch, table.generation);
        let best = self.answers.values().max_by_key(|TableAnswer { table, confirmed, .. }| {
            (order(table), *confirmed, !table.standby_site, table.version)
        });
        let Some(best) = best else { return };
        let expects_more = self.polled != self.known && self.started.elapsed() < FIRST_ANSWERS_WAIT;
        if self.best.is_none() && !best.table.other_site.is_empty() && expects_more {
            return;
        }
        if self.best.as_ref().is_none_or(|known| order(&best.table) >= order(known)) {
            let primary = best.table.primary.as_ref().filter(|_| best.table.held);
            self.publish_held
                .send_replace(primary.map(|p| (p.member.clone(), best.table.generation)));
            let standbys = best.table.standbys.iter().map(|standby| &standby.target);
            self.publish_targets
                .send_replace(standbys.chain(&best.table.primary).cloned().collect());
            self.best = Some(best.table.clone());
        } else if let Some(known) = self.best.as_ref().filter(|_| best.confirmed)
            && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            self.warned_at = Some(time::Instant::now());
            tracing::warn!(
                member = %best.member,
                site_epoch = best.table.site_epoch,
                generation = best.table.generation.0,
                known_site_epoch = known.site_epoch,
                known_generation = known.generation.0,
                "the only primary that answers is older than one that this router has seen, so it \
                 gets no clients; if the cluster was created again, restart this router"
            );
        }
        self.publish();
    }

    /// Publishes the best table with the addresses that are unreachable from this router.
    fn publish(&mut self) {
        let Some(mut table) = self.best.clone() else { return };
        table.own_zone.clone_from(&self.zone);
        self.monitor.set_timeout(table.limits.path_detect_ms);
        table.dead_hosts =
            self.monitor.dead_hosts(&self.publish_endpoints.borrow(), time::Instant::now());
        let dead = &table.dead_hosts;
        let targets = table.standbys.iter_mut().map(|s| &mut s.target).chain(&mut table.primary);
        for target in targets {
            // Working network paths come first.
            target.hosts.sort_by_key(|host| dead.contains(host));
        }
        self.publish.send_if_modified(|published| {
            if table.dead_hosts != published.dead_hosts {
                let dead = table.dead_hosts.join(", ");
                tracing::info!(dead, "the set of unreachable network paths has changed");
            }
            let is_new = published.own_zone.is_none() || table.zones != published.zones;
            if let Some(zone) = table.own_zone.as_ref().filter(|_| is_new)
                && !table.zones.values().any(|known| known == zone)
            {
                let zones: BTreeSet<_> = table.zones.values().collect();
                tracing::warn!(
                    zone,
                    ?zones,
                    "no member is in the zone of this router; check --zone"
                );
            }
            let news = table != **published;
            if news {
                *published = Arc::new(table);
            }
            news
        });
    }
}

/// Records an endpoint of `member`. Returns true if it is new.
fn add_endpoint(endpoints: &mut Endpoints, member: &MemberId, endpoint: Endpoint) -> bool {
    let count: usize = endpoints.values().map(BTreeSet::len).sum();
    count < ENDPOINTS_MAX && endpoints.entry(member.clone()).or_default().insert(endpoint)
}

/// Whether the router is still warming up sessions for this table.
fn is_warming(table: &Table, warmed: &Warmed) -> bool {
    let (Some(to), Some(primary)) = (&table.warm, &table.primary) else { return false };
    let done =
        |warmed: &watch::Receiver<Option<MemberId>>| warmed.borrow().as_ref() == Some(&to.member);
    to.member != primary.member && !table.draining && warmed.get().is_some_and(|w| !done(w))
}

async fn poll(
    endpoint: Endpoint,
    tls: Option<Arc<ClientConfig>>,
    token: watch::Receiver<Option<String>>,
    report: mpsc::Sender<PollResult>,
    warmed: Warmed,
    closed: watch::Receiver<Vec<ClosedPort>>,
    router: u64,
) {
    let mut client = Client::new(endpoint.0.clone(), endpoint.1, tls);
    let (mut after, mut warming) = (0, false);
    loop {
        let ports = closed.borrow().clone();
        client.token.clone_from(&token.borrow());
        let answer = match table_after(&mut client, after, warming, &ports, router).await {
            Ok(answer) => Some(answer),
            Err(why) => {
                tracing::debug!(
                    host = endpoint.0,
                    port = endpoint.1,
                    why,
                    "could not fetch the routing table"
                );
                None
            }
        };
        after = answer.as_ref().map_or(0, |answer| answer.table.version);
        warming = answer.as_ref().is_some_and(|answer| is_warming(&answer.table, &warmed));
        let pause = if answer.is_some() { POLL_EVERY } else { POLL_PAUSE };
        if report.send((endpoint.clone(), answer)).await.is_err() {
            return;
        }
        time::sleep(pause).await;
    }
}

async fn table_after(
    client: &mut Client,
    after: u64,
    warming: bool,
    closed: &[ClosedPort],
    router: u64,
) -> Result<TableAnswer, String> {
    let wait_ms = if warming { POLL_WAIT_WARMING_MS } else { POLL_WAIT_MS };
    let mut path =
        format!("{TABLE_PATH}?after={after}&wait_ms={wait_ms}&warming={warming}&router={router}");
    if !closed.is_empty() {
        path.push_str("&closed=");
        path.extend(form_urlencoded::byte_serialize(
            &serde_json::to_vec(closed).unwrap_or_default(),
        ));
    }
    let timeout = Duration::from_millis(POLL_WAIT_MS) + POLL_MARGIN;
    match client.get(&path, timeout).await {
        Ok((StatusCode::OK, body)) => {
            serde_json::from_slice(&body).map_err(|error| format!("invalid routing table: {error}"))
        }
        Ok((status, _)) => Err(format!("the member responded with HTTP status {status}")),
        Err(error) => Err(error.to_string()),
    }
}
