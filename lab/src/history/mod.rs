//! The history test of transaction replay. Clients that never retry work through two routers during
//! many faults. What they saw is then compared with the final data.

mod check;
mod clients;
mod conflicts;
mod report;
mod schema;

pub use check::{Data, INVARIANTS, Transaction, Violation, check};
pub use clients::{Clients, now_us};
pub use report::Report;
pub use schema::create_users;

use crate::{
    client::{CONNECT_TIMEOUT, Protocol, Target},
    dataset::hash,
    engine::Engine,
    faults::Fault,
    http, process,
    rig::{self, Rig, wait_until},
    sempre::{self, Cluster, ROUTE_PORT},
    soak,
};
use anyhow::{Context, Result};
use futures_util::future::select_all;
use rustix::process::Signal;
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Only a recovery that hangs takes this long.
const DEADLINE: Duration = Duration::from_secs(300);
/// The port of the second router, which is the one that gets killed or stopped.
const SECOND_PORT: u16 = ROUTE_PORT + 10;
/// If no session has reached a standby by then, the killed server has restarted as the primary.
const FAILOVER_DEADLINE: Duration = Duration::from_secs(15);
/// The interval at which the standbys are asked. A replay takes only some milliseconds.
const WATCH_PERIOD: Duration = Duration::from_millis(5);
/// The longest time from the first login on the new primary, or from a kill of sessions, to a second fault.
const SECOND_FAULT_MAX_MS: u64 = 60;
/// The least time from a kill of sessions that no router sees to the fault. A router takes a connection
/// that ended within a fifth of `detect_ms` for one that the fault has ended.
const UNSEEN_KILL_LEAD: Duration = Duration::from_millis(250);

/// What happens in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Fault(Fault),
    RouterKilled,
    /// The primary's server is killed, and so is its successor when the replays begin.
    DatabaseKilledInReplay,
    /// The primary's server is killed, and so is a router when the replays begin.
    RouterKilledInReplay,
    /// A router is stopped before the primary's server is killed, until the other router is served.
    RouterStopped,
    /// The same, but the router is stopped when the replays begin.
    RouterStoppedInReplay,
    /// A router is stopped while the primary's host is lost, and until the successor's server is killed.
    RouterStoppedTwice,
    /// The holders' sessions are killed just before the primary's server.
    SessionsKilled,
    /// The same, while their router is stopped.
    SessionsKilledUnseen,
    /// The primary's server is killed, and direct clients write on its successor as soon as they can.
    DirectWriters,
}

/// Each cycle of rounds has these actions in a random order.
const ACTIONS: [Action; 13] = [
    Action::Fault(Fault::Switchover),
    Action::Fault(Fault::DatabaseKilled),
    Action::Fault(Fault::HostLost),
    Action::Fault(Fault::Hung),
    Action::RouterKilled,
    Action::DatabaseKilledInReplay,
    Action::RouterKilledInReplay,
    Action::RouterStopped,
    Action::RouterStoppedInReplay,
    Action::RouterStoppedTwice,
    Action::SessionsKilled,
    Action::SessionsKilledUnseen,
    Action::DirectWriters,
];

impl Action {
    fn name(self) -> &'static str {
        match self {
            Action::Fault(fault) => fault.name(),
            Action::RouterKilled => "router-killed",
            Action::DatabaseKilledInReplay => "db-killed-in-replay",
            Action::RouterKilledInReplay => "router-killed-in-replay",
            Action::RouterStopped => "router-stopped",
            Action::RouterStoppedInReplay => "router-stopped-in-replay",
            Action::RouterStoppedTwice => "router-stopped-twice",
            Action::SessionsKilled => "sessions-killed",
            Action::SessionsKilledUnseen => "sessions-killed-unseen",
            Action::DirectWriters => "direct-writers",
        }
    }
}

/// A round, and the period in which its fault was injected.
#[derive(Clone, Copy, Debug)]
struct Round {
    action: Action,
    began_us: i64,
    injected_us: i64,
    /// When a new primary was first seen while the second router was stopped or dead.
    promoted_us: Option<i64>,
}

/// The course of a history test.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Selects the order of the faults, and the clients' choices.
    pub seed: u64,
    /// The number of rounds.
    pub faults: usize,
    /// No round begins after this time.
    pub limit: Option<Duration>,
    /// Plants a bug in the clients: see [`Clients::start`].
    pub careless: bool,
}

/// Runs the rounds and the checks. After a violation or an error, the cluster's files are kept.
pub async fn run(options: &sempre::Options, plan: Plan) -> Result<Report> {
    let mut started = options.clone();
    // Little WAL makes the rewind of a former primary short.
    let of_engine = soak::POSTGRESQL.into_iter().filter(|_| options.engine == Engine::Postgresql);
    started.settings.splice(..0, of_engine.map(String::from));
    started.settings.push(metrics_setting(ROUTE_PORT));
    let mut cluster = Cluster::start(&started).await?;
    let settings = [options.settings.clone(), vec![metrics_setting(SECOND_PORT)]].concat();
    let outcome = async { Trial::start(&mut cluster, settings, plan).await?.run().await }.await;
    if !outcome.as_ref().is_ok_and(Report::is_correct) {
        cluster.base_mut().keep = true;
        eprintln!("{}\nfiles: {}", cluster.status(), cluster.base().root.display());
    }
    outcome
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// The address of the metrics of the router on `port`.
fn metrics_address(port: u16) -> SocketAddr {
    local(port + 2)
}

fn metrics_setting(port: u16) -> String {
    format!("route.metrics={}", metrics_address(port))
}

struct Trial<'a> {
    cluster: &'a mut Cluster,
    plan: Plan,
    clients: Clients,
    /// The process ID and the settings of the second router.
    router: (u32, Vec<String>),
    rounds: Vec<Round>,
    metrics: BTreeMap<String, f64>,
}

impl<'a> Trial<'a> {
    async fn start(cluster: &'a mut Cluster, settings: Vec<String>, plan: Plan) -> Result<Self> {
        let primary = rig::wait_whole(cluster, DEADLINE).await?;
        cluster.run_as_administrator(&primary, &create_users(cluster.base().engine))?;
        let router = (cluster.start_route(SECOND_PORT, &settings)?, settings);
        let base = cluster.base();
        let routers = [ROUTE_PORT, SECOND_PORT].map(|port| base.target(local(port)));
        let login = Target { user: schema::USER.into(), ..cluster.endpoint() };
        rig::wait_reachable(base, login, DEADLINE).await?;
        let members = Vec::from_iter(base.topology.hosts().iter().map(|host| cluster.direct(host)));
        let clients =
            Clients::start(&base.app, &routers, &members, plan.seed, plan.careless).await?;
        wait_until("each client is served", DEADLINE, async || clients.all_served_since(0)).await?;
        Ok(Self { cluster, plan, clients, router, rounds: Vec::new(), metrics: BTreeMap::new() })
    }

    async fn run(mut self) -> Result<Report> {
        let played = self.play_all().await;
        if let Err(error) = &played {
            eprintln!("{error:#}");
            // The round may have left the router stopped.
            self.signal_router(Signal::CONT)?;
        }
        let history = self.clients.stop().await?;
        self.add_metrics(ROUTE_PORT).await;
        self.add_metrics(SECOND_PORT).await;
        let data = self.clients.finish(&self.cluster.base().app).await?;
        let failure = match played {
            Ok(()) => self.cluster.compare().await.err(),
            Err(error) => Some(error),
        };
        let mut violations = check(&history, &data);
        violations.extend(conflicts::check_stalls(&history, &self.rounds));
        Ok(Report { rounds: self.rounds, history, violations, metrics: self.metrics, failure })
    }

    async fn play_all(&mut self) -> Result<()> {
        let (Plan { seed, faults, limit, .. }, began) = (self.plan, Instant::now());
        for index in 0..faults {
            if limit.is_some_and(|limit| began.elapsed() > limit) {
                break;
            }
            let mut cycle = ACTIONS;
            cycle.sort_by_key(|action| hash((seed, index / ACTIONS.len(), action.name())));
            let (action, failed, start) =
                (cycle[index % ACTIONS.len()], self.clients.failed(), Instant::now());
            let place = format!("round {} of {faults}, {}", index + 1, action.name());
            self.play(action, hash((seed, index))).await.context(place.clone())?;
            let (took, failed) = (start.elapsed(), self.clients.failed() - failed);
            eprintln!("{place}: {took:.1?}, {failed} errors; {:.0?} so far", began.elapsed());
        }
        Ok(())
    }

    /// Injects a fault, and heals it as soon as a client is served again. The round ends when the
    /// cluster is healthy and all clients are served.
    async fn play(&mut self, action: Action, random: u64) -> Result<()> {
        let primary = rig::wait_whole(self.cluster, DEADLINE).await?;
        if matches!(action, Action::RouterKilled | Action::RouterKilledInReplay) {
            self.add_metrics(SECOND_PORT).await;
        }
        // Some statements begin while the cluster is known to be healthy.
        sleep(Duration::from_millis(200 + random % 300)).await;
        self.clients.set_eager(action == Action::DirectWriters);
        self.clients.next_phase();
        let began_us = now_us();
        let primary = self.prepare(action, primary, hash(random)).await?;
        match action {
            Action::Fault(Fault::Switchover) => {
                self.cluster.operate(&["switchover", "--yes"]).await?;
            }
            Action::Fault(fault) => fault.inject(self.cluster, &primary, "").await?,
            Action::RouterKilled => self.signal_router(Signal::KILL)?,
            _ => rig::kill_database(self.cluster.base(), &primary)?,
        }
        let mut round = Round { action, began_us, injected_us: now_us(), promoted_us: None };
        self.follow_up(&mut round, &primary, hash(random)).await?;
        self.rounds.push(round);
        if matches!(action, Action::RouterKilled | Action::RouterKilledInReplay) {
            let pid = self.router.0;
            wait_until("the router has ended", DEADLINE, async || process::describe(pid).is_none())
                .await?;
            self.router.0 = self.cluster.start_route(SECOND_PORT, &self.router.1)?;
        }
        let (since_us, clients) = (now_us(), &self.clients);
        wait_until("a client is served", DEADLINE, async || clients.any_served_since(since_us))
            .await?;
        if let Action::Fault(fault) = action {
            fault.heal(self.cluster, &primary, "").await?;
        }
        wait_until("each client is served", DEADLINE, async || clients.all_served_since(since_us))
            .await?;
        rig::wait_whole(self.cluster, DEADLINE).await?;
        clients.next_phase();
        soak::discard_salvage(self.cluster, &primary);
        Ok(())
    }

    fn signal_router(&self, signal: Signal) -> Result<()> {
        process::signal(self.router.0, signal)
    }

    /// Does what precedes the fault, and returns the primary after that.
    async fn prepare(&mut self, action: Action, primary: String, random: u64) -> Result<String> {
        if matches!(
            action,
            Action::RouterStopped | Action::RouterStoppedTwice | Action::SessionsKilledUnseen
        ) {
            self.signal_router(Signal::STOP)?;
        }
        match action {
            Action::SessionsKilled | Action::SessionsKilledUnseen => {
                let kill = clients::kill_holders(self.cluster.direct(&primary));
                self.cluster.base().app.run(kill).await?;
                if action == Action::SessionsKilledUnseen {
                    sleep(UNSEEN_KILL_LEAD).await;
                }
                sleep(Duration::from_millis(random % SECOND_FAULT_MAX_MS)).await;
            }
            Action::RouterStoppedTwice => {
                // A lost host closes no connection, so the router finds no sign of lost locks.
                Fault::HostLost.inject(self.cluster, &primary, "").await?;
                self.wait_for_service(now_us(), DEADLINE).await?;
                Fault::HostLost.heal(self.cluster, &primary, "").await?;
                let successor = rig::wait_whole(self.cluster, DEADLINE).await?;
                soak::discard_salvage(self.cluster, &primary);
                return Ok(successor);
            }
            _ => {}
        }
        Ok(primary)
    }

    /// Does what follows the fault of `primary`. No router is stopped afterwards.
    async fn follow_up(&self, round: &mut Round, primary: &str, random: u64) -> Result<()> {
        let (action, sql) = (round.action, schema::dialect(self.cluster.base().engine));
        match action {
            Action::DatabaseKilledInReplay
            | Action::RouterKilledInReplay
            | Action::RouterStoppedInReplay => {
                let successor = self.wait_for_successor(primary, sql.sessions).await;
                sleep(Duration::from_millis(random % SECOND_FAULT_MAX_MS)).await;
                match (action, successor) {
                    (Action::RouterKilledInReplay, _) => self.signal_router(Signal::KILL)?,
                    (Action::RouterStoppedInReplay, _) => self.signal_router(Signal::STOP)?,
                    (_, Some(host)) => return rig::kill_database(self.cluster.base(), &host),
                    (_, None) => {
                        round.action = Action::Fault(Fault::DatabaseKilled);
                        return Ok(());
                    }
                }
            }
            Action::RouterStopped => {}
            // The router is in time to declare its replays.
            Action::RouterStoppedTwice | Action::SessionsKilledUnseen => {
                return self.signal_router(Signal::CONT);
            }
            _ => return Ok(()),
        }
        if self.wait_for_successor(primary, sql.is_primary).await.is_some() {
            let promoted_us = now_us();
            round.promoted_us = Some(promoted_us);
            // The check of the history reports a timeout.
            let _ = self.wait_for_service(promoted_us, conflicts::STALL_MAX).await;
        }
        if action == Action::RouterKilledInReplay {
            Ok(())
        } else {
            self.signal_router(Signal::CONT)
        }
    }

    async fn wait_for_service(&self, since_us: i64, deadline: Duration) -> Result<()> {
        let clients = &self.clients;
        let is_served = async || clients.first_router_served_since(since_us);
        wait_until("the first router is served", deadline, is_served).await
    }

    /// Waits until `query` counts something on another member than `primary`, and returns that member.
    async fn wait_for_successor(&self, primary: &str, query: &'static str) -> Option<String> {
        let base = self.cluster.base();
        let watch = |host: &String| {
            let target = Target { user: schema::USER.into(), ..self.cluster.direct(host) };
            let (task, host) = (base.app.spawn(wait_for_count(target, query)), host.clone());
            Box::pin(async move { task.join().await.ok().map(|()| host) })
        };
        let watches = base.topology.hosts().iter().filter(|host| *host != primary).map(watch);
        timeout(FAILOVER_DEADLINE, select_all(watches)).await.ok()?.0
    }

    /// Adds a router's counters of replays to the sums. This is done once for each process.
    async fn add_metrics(&mut self, port: u16) {
        let page = http::get(metrics_address(port), "/metrics", CONNECT_TIMEOUT);
        let page = self.cluster.base().app.run(page).await.map(|(_, page)| page);
        let page = page.inspect_err(|error| eprintln!("{error:#}")).unwrap_or_default();
        for (name, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            if name.starts_with("sempre_route_transactions_") {
                *self.metrics.entry(name.into()).or_default() +=
                    value.parse::<f64>().unwrap_or(0.0);
            }
        }
    }
}

/// Waits until `query` counts something on this server. A promotion may end the connection.
async fn wait_for_count(target: Target, query: &'static str) {
    loop {
        if let Ok(mut session) = target.connect("lab-watch", CONNECT_TIMEOUT).await {
            while let Ok(count) = session.numbers(Protocol::Prepared, query, &[]).await {
                if count != [0] {
                    return;
                }
                sleep(WATCH_PERIOD).await;
            }
        }
        sleep(WATCH_PERIOD).await;
    }
}
