//! The daemon: assembles the parts, runs the control loop, and stops them in order.

mod allocator;
mod announce;
pub mod listen;
mod notify;
mod older_peers;
mod rest_tls;
mod stop;
mod store;
mod virtual_ips;
mod watermark;

pub use stop::Stop;

use crate::{
    backups::{BackupSupervisor, RepositoryAccess, serve_spec},
    compare::Comparer,
    control::{ControlLoop, EVENTS_MAX},
    event::Event,
    hooks::{self, HookRunner, HookTask},
    identity::{Admission, Refusal, SelfCheck, send_claims, watch_other_machines},
    monitor::{
        audit, database::Watcher, database_log, disk, old_data, programs, source, unmanaged,
    },
    peer::{certificate::Renewal, transport::PeerTransport},
    routing::{
        commit_status::CommitStatus, drain_acks::DrainAcks, options, replay_gate::ReplayGate,
        standalone::StandaloneRouters, verifier::PeerVerifier, warm_up::WarmUpTracker,
    },
    service::{ConfigFile, PeerHandler, Reloader, Service},
    state::{self, Notices, State},
    tie_breaker::TieBreaker,
    webhooks::Notifier,
};
use anyhow::{Context, Result, bail};
use listen::{addresses, loopback_warnings};
use notify::Manager;
use sempre_api::{ApiServer, codes};
use sempre_backup::serve::Server;
use sempre_consensus::Consensus;
use sempre_engine::{ClusterHandle, Host, Instance, OptionalDriver, Registry, member_settings};
use sempre_fs_util::locked;
use sempre_guard::{GuardClient, SpawnBinary};
use sempre_member::{Config, MemberDir, MemberIdentity, clock};
use sempre_model::{Member, MemberId};
use sempre_net::{Identity, PeerServer, Peers};
use sempre_route::{Listen, Mode, Router, Table, Threads};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use stop::Preparation;
use tokio::{
    sync::{Notify, mpsc, watch},
    task::{JoinHandle, JoinSet},
};

/// When the member stops, the shutdown of its database may make no progress for this long.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the member until `stop` fires. [`Stop`] says what happens to the database.
///
/// `file` is the source of `config`. It is read again when `reload` is notified.
pub async fn run(
    drivers: Registry,
    config: Config,
    file: PathBuf,
    mut stop: watch::Receiver<Option<Stop>>,
    reload: Arc<Notify>,
    address_helper: sempre_virtual_ip::HelperProcess,
) -> Result<()> {
    sempre_route::raise_file_limit();
    allocator::release_large_buffers();
    let dir = MemberDir::new(&config);
    let mut member_identity = read_member(&config, &dir)?;
    Refusal::check(&dir, &member_identity)?;
    hooks::check(&config.hooks)?;
    let driver = drivers(member_identity.engine);
    let parameters =
        member_settings::check(driver, &config.tags, &config.parameters).map_err(|why| {
            codes::CONFIG_FILE.error(format!("{} cannot be used", file.display()), why)
        })?;
    let inherited = sempre_member::Inherited::read(&config)?;
    let (events_in, events) = mpsc::channel(EVENTS_MAX);
    let network =
        open_network(&config, &file, &dir, &mut member_identity, &events_in, driver).await?;
    let PeerHandler { admission, consensus, .. } = &*network.handler;
    let peers = network.peers.clone();

    let guard_dir = dir.run();
    let guard =
        GuardClient::connect_or_spawn(&guard_dir, SpawnBinary::this_program(&guard_dir)).await?;
    let me = member_identity.clone();
    let runs_database = guard.status().borrow().postmaster.is_some();
    let caller = (peers.clone(), network.identity.clone());
    let self_check =
        SelfCheck::new(config.member(me.node), admission.clone(), caller, runs_database)?;
    let accepted = tokio::select! {
        accepted = self_check.before_start() => Some(accepted),
        _ = stop.wait_for(Option::is_some) => None,
    };
    let record = consensus.record().borrow().clone();
    peers.set_members(record.members_of_all_sites());
    let (table_in, table) = watch::channel(Arc::new(Table::default()));
    let host = Arc::new(Host::new(
        &config,
        inherited,
        member_identity.node,
        guard,
        peers,
        table.clone(),
        record,
    ));
    if !matches!(accepted, Some(Ok(()))) {
        let refusal = accepted.and_then(Result::err);
        if refusal.is_some() || matches!(*stop.borrow(), Some(Stop::Member | Stop::Cluster)) {
            host.shut_down().await;
        }
        consensus.shutdown().await;
        return refusal.map_or(Ok(()), |refusal| Err(refusal.store(&dir, &me)));
    }
    host.set_member_parameters(parameters);
    let instance = driver.0.map(|driver| driver.open(host.clone())).transpose()?;
    let (mut state, mut notices) =
        initial_state(driver, &host, instance.as_deref(), &**consensus, member_identity).await;
    let scrubs = crate::scrub::Scrubs::open(host.clone(), instance.clone());
    state.integrity = scrubs.report();
    let (snapshot_in, snapshot) =
        watch::channel(Arc::new(state::snapshot(&state, clock::now_ms())));

    let service = new_service(&network, &host, instance, scrubs, &snapshot, file, address_helper);
    let mut sessions = crate::service::SessionMonitor::new(service.clone());
    notices.sessions = sessions.check();
    let _ = network.handler.service.set(Arc::downgrade(&service));
    let (api, _threads, warm_up) = open_ports(&service)?;

    let mut tasks = start_tasks(&service, network.transport.clone(), reload);
    tasks.spawn(sessions.run(notices.sessions.clone()));
    tasks.spawn(watch_other_machines(admission.clone(), snapshot.clone(), events_in.clone()));
    tracing::info!(member = %config.name, node = host.node, "running");
    let hook_task = HookRunner {
        hooks: service.config_file.hooks.subscribe(),
        snapshot: snapshot.clone(),
        consensus: consensus.clone(),
        events: events_in.clone(),
    }
    .start(&dir);
    let drain_acks = Arc::new(DrainAcks::new(snapshot, table, service.standalone_routers.clone()));
    tasks.spawn(service.clone().report_open_work(drain_acks.clone()));
    let control_loop = ControlLoop {
        state,
        member_identity: me.clone(),
        notices,
        consensus: consensus.clone(),
        host: host.clone(),
        instance: service.instance.clone(),
        events: events_in,
        snapshot: snapshot_in,
        table: table_in,
        drain_acks,
        warm_up,
        work: Default::default(),
    };
    let (stop_loop, loop_stop) = watch::channel(false);
    let loop_task = tokio::spawn(control_loop.run(events, loop_stop));
    let manager = Arc::new(Manager::from_env());
    manager.ready();
    let alive = (manager.clone(), service.snapshot.clone());
    tasks.spawn(async move { alive.0.feed_watchdog(alive.1).await });
    let record_dir = dir.record();
    let (broken, refusal) = tokio::select! {
        _ = stop.wait_for(Option::is_some) => (None, None),
        refusal = self_check.until_refused() => (None, Some(refusal)),
        other = service.tie_breaker.until_superseded() => (None, Some(Refusal::Superseded(other))),
        why = store::wait_for_store_failure(consensus.standing(), &record_dir) => (Some(why), None),
    };
    tracing::info!("stopping");
    manager.stopping();
    let running = Running { server: network.server, api, tasks, hook_task, stop_loop, loop_task };
    shut_down(&service, running, &stop, broken, refusal.is_some()).await?;
    refusal.map_or(Ok(()), |refusal| Err(refusal.store(&dir, &me)))
}

/// The listeners and tasks of a member that runs.
struct Running {
    server: PeerServer,
    api: ApiServer,
    tasks: JoinSet<()>,
    hook_task: HookTask,
    stop_loop: watch::Sender<bool>,
    loop_task: JoinHandle<State>,
}

/// Stops the parts in order. `broken` is the cause of a failure of the Raft store.
async fn shut_down(
    service: &Service,
    running: Running,
    stop: &watch::Receiver<Option<Stop>>,
    broken: Option<String>,
    is_refused: bool,
) -> Result<()> {
    let Service { driver, host, consensus, .. } = service;
    let Running { server, api, mut tasks, hook_task, stop_loop, loop_task } = running;
    let how = *stop.borrow();
    if let Some(how) = how {
        let (snapshot, events) = (service.snapshot.clone(), service.events.clone());
        Preparation { snapshot, consensus: consensus.clone(), events }.run(how).await;
    }
    // Routing waits up to a lease term for slow clients. The loop renews the lease meanwhile, so
    // that the next agent starts with a full term.
    service.end_routing().await;
    if how != Some(Stop::Cluster) {
        service.virtual_ips.leave().await;
    }
    if let Some(why) = broken {
        // The guard and the database keep running until the agent is restarted.
        let next = "the agent exits and must be restarted";
        bail!("could not write the cluster state ({why}): {next}");
    }
    if how == Some(Stop::Member) {
        // The loop renews the lease meanwhile, so a long shutdown is not cut short.
        host.stop_database(SHUTDOWN_TIMEOUT).await;
        stop_nodes(service).await;
    }
    stop_loop.send_replace(true);
    tasks.shutdown().await;
    let last_state = loop_task.await;
    api.shutdown().await;
    server.shutdown().await;
    // The supervisor may have ended during a stop of the agent alone.
    let how = *stop.borrow();
    let stops_database = is_refused || matches!(how, Some(Stop::Member | Stop::Cluster));
    if stops_database {
        if driver.engine().default_topology().has_separate_nodes() {
            host.stop_database(SHUTDOWN_TIMEOUT).await;
            stop_nodes(service).await;
        }
        host.shut_down().await;
        if let (Ok(state), Some(instance)) = (&last_state, &service.instance) {
            watermark::store_final(&host.dir, state, &**instance).await;
        }
    }
    consensus.shutdown().await;
    hook_task.finish(stops_database).await;
    Ok(())
}

async fn stop_nodes(service: &Service) {
    if let Some(instance) = &service.instance {
        instance.stop_nodes().await;
    }
}

/// Reads the member's identity, which must match the config file.
fn read_member(config: &Config, dir: &MemberDir) -> Result<MemberIdentity> {
    let Some(member_identity) = dir.identity()? else {
        let what = format!("{} is not an initialised member directory", dir.root().display());
        let why = "neither `sempre init` nor `sempre join TOKEN` was completed there";
        let next = "Create a cluster with `sempre init`, or join one with `sempre join TOKEN`.";
        return Err(codes::NOT_INITIALISED.error(what, why).next(next).into());
    };
    if member_identity.name != config.name {
        let what = format!("{} belongs to member {}", dir.root().display(), member_identity.name);
        let why = format!("the config file names {}", config.name);
        let next = "Correct `name` or `dir` in the config file; a member cannot be renamed.";
        return Err(codes::CONFIG_FILE.error(what, why).next(next).into());
    }
    Ok(member_identity)
}

/// The member's connections to its peers. The handler has its Raft node.
struct Network {
    identity: Arc<Identity>,
    peers: Arc<Peers>,
    transport: Arc<PeerTransport>,
    handler: Arc<PeerHandler>,
    server: PeerServer,
    repositories: RepositoryAccess,
}

/// Opens the Raft store and the peer port.
async fn open_network(
    config: &Config,
    file: &Path,
    dir: &MemberDir,
    member_identity: &mut MemberIdentity,
    events: &mpsc::Sender<Event>,
    driver: OptionalDriver,
) -> Result<Network> {
    let identity = Identity::load(&dir.tls());
    let identity =
        Arc::new(identity.with_context(|| {
            format!("could not load the certificate in {}", dir.tls().display())
        })?);
    let my_paths = config.local_member(member_identity.node).paths;
    let peers = Arc::new(Peers::new(config.name.clone(), my_paths, identity.clone())?);
    older_peers::refuse(dir, member_identity, &peers).await?;
    dir.create()?;
    let served = Server::new(config.name.as_str(), config.repository.clone(), &dir.served());
    let repositories = RepositoryAccess {
        me: config.name.clone(),
        listen_addresses: config.listen_addresses.clone(),
        tls: dir.tls(),
        server: Arc::new(served),
    };

    send_claims(&identity, member_identity.node, Default::default);
    let transport = Arc::new(PeerTransport::new(peers.clone()));
    let consensus = store::open_store(config, dir, member_identity, &peers, &transport).await?;
    let record = consensus.record().borrow().clone();
    member_settings::check_nat(config.is_behind_nat(), record.topology()).map_err(|why| {
        codes::CONFIG_FILE.error(format!("{} cannot be used", file.display()), why)
    })?;
    transport.set_nodes(&record);
    peers.set_members(record.members_of_all_sites());
    let (latest, raft, node) = (consensus.record(), consensus.standing(), member_identity.node);
    send_claims(&identity, node, move || {
        let is_only_voter = raft.borrow().voters.iter().eq([&node]);
        (latest.borrow().clone(), is_only_voter)
    });
    let admission = Arc::new(Admission::new(
        config.name.clone(),
        peers.clone(),
        transport.levels.clone(),
        consensus.clone(),
    ));
    let handler = Arc::new(PeerHandler {
        admission,
        driver,
        events: events.clone(),
        consensus,
        repositories: repositories.server.clone(),
        service: OnceLock::new(),
    });
    let server = serve_peers(config, &identity, &handler).await?;
    Ok(Network { identity, peers, transport, handler, server, repositories })
}

async fn serve_peers(
    config: &Config,
    identity: &Arc<Identity>,
    handler: &Arc<PeerHandler>,
) -> Result<PeerServer> {
    let record = handler.consensus.record();
    let admission = handler.admission.clone();
    let is_member = Arc::new(move |name: &MemberId| {
        let record = record.borrow();
        // A member that just joined has an empty cluster state, which the others must replicate to
        // it.
        let is_known = record.cluster.is_none() || record.member_of_any_site(name).is_some();
        if !is_known {
            admission.unknown.note_call();
        }
        is_known
    });
    let addresses = addresses(config, config.ports.peer)?;
    let server = PeerServer::start(addresses, identity.clone(), is_member, handler.clone());
    server.await.context("could not open the peer port")
}

async fn initial_state(
    driver: OptionalDriver,
    host: &Host,
    instance: Option<&dyn Instance>,
    consensus: &dyn Consensus,
    member_identity: MemberIdentity,
) -> (State, Notices) {
    let voter = (consensus.promised(), consensus.longest_grant_ms());
    let position =
        Box::new(move |standby: &_, timeline| driver.0?.standby_position(standby, timeline));
    let MemberIdentity { name, node, format: prepared, first: is_first, .. } = member_identity;
    let identity = sempre_decide::agent::Identity {
        name,
        node,
        incarnation: rand::random(),
        prepared,
        is_first,
    };
    let (record, applied) = (host.record(), host.dir.applied());
    let mut state = State::new(identity, record, voter, applied, position, clock::now_ms());
    // An older agent may have configured the running server.
    state.settings_differ = true;
    state.history.watermark = watermark::load(&host.dir);
    state.member_parameters = host.member_parameters().into_keys().collect();
    let config_warnings = loopback_warnings(&host.config);
    for warning in &config_warnings {
        tracing::warn!(warning.why, "{}", warning.what);
    }
    if let Some(instance) = instance.filter(|_| host.runs_server(driver.engine())) {
        instance.initialize().await;
        (state.data, state.system_identifier, state.clean_end) = instance.inspect().await;
    }
    // REST answers from this state until the control loop has published its own.
    state.standing = consensus.standing().borrow().clone();
    state.set_guard_status(host.guard.status().borrow().clone(), String::new, clock::now_ms());
    (state, Notices { config_warnings, ..Notices::default() })
}

fn new_service(
    network: &Network,
    host: &Arc<Host>,
    instance: Option<Arc<dyn Instance>>,
    scrubs: Arc<crate::scrub::Scrubs>,
    snapshot: &watch::Receiver<Arc<sempre_engine::AgentSnapshot>>,
    file: PathBuf,
    address_helper: sempre_virtual_ip::HelperProcess,
) -> Arc<Service> {
    let PeerHandler { driver, consensus, events, .. } = &*network.handler;
    let routers = Arc::new(Mutex::default());
    let virtual_ips =
        virtual_ips::assemble(host, consensus.clone(), snapshot, &routers, address_helper);
    Arc::new(Service {
        driver: *driver,
        host: host.clone(),
        instance: instance.clone(),
        consensus: consensus.clone(),
        snapshot: snapshot.clone(),
        identity: network.identity.clone(),
        events: events.clone(),
        routers,
        standalone_routers: StandaloneRouters::default(),
        repositories: network.repositories.clone(),
        commits: CommitStatus { instance: instance.clone(), snapshot: snapshot.clone() },
        gate: ReplayGate::new(instance.clone(), snapshot.clone()),
        comparer: Comparer::new(
            host.clone(),
            instance.clone(),
            consensus.clone(),
            snapshot.clone(),
        ),
        scrubs,
        upgrade_checks: crate::service::UpgradeChecks::new(host.clone(), instance.clone()),
        config_file: ConfigFile::new(file, host.config.clone()),
        plan_reports: crate::service::PlanReportStore::open(&host.dir),
        virtual_ips,
        audit: crate::service::AuditStore::open(host.clone()),
        tie_breaker: TieBreaker::new(host.peers.clone(), consensus.clone(), snapshot.clone()),
        usage: Default::default(),
        machines: Default::default(),
        replay_log: Default::default(),
        undo: Default::default(),
        readiness: Default::default(),
        database_certificate: Default::default(),
    })
}

/// Opens the REST port and the routing ports. The routers need the threads until they end.
fn open_ports(service: &Arc<Service>) -> Result<(ApiServer, Option<Threads>, WarmUpTracker)> {
    let config = &service.host.config;
    let rest_transport = rest_tls::transport(&config.rest, service.identity.clone())?;
    let listen = addresses(config, config.ports.rest)?;
    let console = sempre_console::router;
    let api = sempre_api::http::serve_with_pages(listen, service.clone(), rest_transport, console)
        .context("could not open the REST port")?;
    let threads = config.route.enabled.then(Threads::start).transpose();
    let threads = threads.context("could not start the routing threads")?;
    let routers = threads.as_ref().map(|threads| start_routers(service, threads));
    let routers = routers.transpose()?.unwrap_or_default();
    let warm_up = WarmUpTracker::new(&routers, service.standalone_routers.clone());
    *locked(&service.routers) = routers;
    Ok((api, threads, warm_up))
}

/// Opens the read-write port and the read-only port.
fn start_routers(service: &Arc<Service>, threads: &Threads) -> Result<Vec<Router>> {
    let Host { config, peers, table, .. } = &*service.host;
    let instance = service.instance.clone().context(sempre_engine::NO_DATABASE)?;
    let verifier = Arc::new(PeerVerifier {
        peers: peers.clone(),
        snapshot: service.snapshot.clone(),
        agent: tokio::runtime::Handle::current(),
        commits: service.commits.clone(),
        gate: service.gate.clone(),
        instance: instance.clone(),
    });
    let reloader = Arc::new(Reloader(Arc::downgrade(service)));
    let certificates = options::Certificates {
        identity: &service.identity,
        database: &service.database_certificate,
        snapshot: service.snapshot.clone(),
    };
    let options = options::load(service.driver, &config.route, certificates, reloader);
    let frontend = instance.frontend(options.context("invalid `[route]` in the config file")?);
    let start = |port, mode| {
        let listen = Listen {
            addresses: addresses(config, port)?,
            unix_socket_dir: config.route.unix_socket_dir.clone(),
            proxy_protocol_from: config.route.proxy_protocol_from.clone(),
        };
        let (table, verifier) = (table.clone(), verifier.clone());
        anyhow::Ok(Router::start(&*frontend, threads, listen, mode, table, verifier)?)
    };
    let ports = config.ports;
    Ok(vec![start(ports.read_write, Mode::ReadWrite)?, start(ports.read_only, Mode::ReadOnly)?])
}

/// Starts the tasks that run alongside the control loop.
fn start_tasks(
    service: &Arc<Service>,
    transport: Arc<PeerTransport>,
    reload: Arc<Notify>,
) -> JoinSet<()> {
    let Service { host, instance, consensus, snapshot, events, .. } = &**service;
    let mut tasks = JoinSet::new();
    tasks.spawn(store::track_members(consensus.record(), transport, host.dir.clone()));
    tasks.spawn(watermark::keep(host.dir.clone(), snapshot.clone()));
    let renewal = Renewal {
        identity: service.identity.clone(),
        dir: host.dir.clone(),
        peers: host.peers.clone(),
        consensus: consensus.clone(),
        member: host.config.member(host.node),
    };
    tasks.spawn(renewal.run(events.clone()));
    tasks.spawn(service.clone().reload_at(reload));
    tasks.spawn(Notifier { backend: service.clone(), consensus: consensus.clone() }.run());
    tasks.spawn(service.audit.clone().store());
    tasks.spawn(service.audit.clone().exchange());
    tasks.spawn(service.clone().sample_usage());
    tasks.spawn(service.clone().sample_replays());
    tasks.spawn(service.tie_breaker.clone().run(events.clone()));
    tasks.spawn(service.clone().follow_rotations());
    tasks.spawn(service.clone().report_starts());
    tasks.spawn(service.clone().report_left_out_commits());
    tasks.spawn(service.clone().expire_rolling_restarts());
    tasks.spawn(service.clone().end_abandoned_backups());
    tasks.spawn(crate::monitor::site_removal::run(snapshot.clone(), events.clone()));
    tasks.spawn(service.virtual_ips.clone().run(events.clone()));
    if host.config.repository.iter().any(|it| it.machines) {
        tasks.spawn(crate::monitor::served::run(
            host.config.repository.clone(),
            events.clone(),
            service.machines.clone(),
        ));
        tasks
            .spawn(Notifier { backend: service.clone(), consensus: consensus.clone() }.summarize());
    }
    tasks.spawn(crate::backups::inform_repositories(
        service.clone(),
        host.clone(),
        service.repositories.clone(),
    ));
    let own_certificate = instance.as_ref().is_some_and(|it| it.has_own_certificate());
    let configured = Member { own_certificate, ..host.config.member(host.node) };
    tasks.spawn(announce::run(configured, consensus.clone(), host.peers.clone()));
    let supervisor = BackupSupervisor::new(
        service.driver.backup(),
        host.clone(),
        instance.clone(),
        consensus.clone(),
        snapshot.clone(),
        events.clone(),
        service.repositories.clone(),
    );
    tasks.spawn(supervisor.run());
    let Some(instance) = instance else { return tasks };
    tasks.spawn(disk::run(host.clone(), instance.clone(), events.clone()));
    tasks.spawn(service.clone().measure_readiness());
    tasks.spawn(service.clone().report_protection());
    if host.runs_server(service.driver.engine()) {
        let (hang_in, hang) = watch::channel(host.record().policy.hang_ms);
        tasks.spawn(store::track_hang_ms(consensus.record(), hang_in));
        let auditor = instance.clone().auditor();
        tasks.spawn(audit::run(host.clone(), auditor, consensus.clone(), events.clone()));
        tasks.spawn(old_data::run(host.clone(), snapshot.clone(), events.clone()));
        tasks.spawn(programs::run(
            host.clone(),
            instance.clone(),
            snapshot.clone(),
            events.clone(),
        ));
        tasks.spawn(service.comparer.clone().run_automatic());
        tasks.spawn(source::run(instance.clone(), snapshot.clone(), events.clone()));
        tasks.spawn(unmanaged::run(host.clone(), instance.clone(), events.clone()));
        tasks.spawn(crate::monitor::unreplicated::run(
            host.clone(),
            instance.clone(),
            events.clone(),
        ));
        tasks.spawn(database_log::rotate_periodically(instance.log_file().to_owned()));
        tasks.spawn(Watcher::new(host.clone(), instance.clone(), hang, events.clone()).run());
    }
    if host.runs_server(service.driver.engine())
        || service.driver.engine().default_topology().has_separate_nodes()
    {
        let cluster = ClusterHandle { consensus: consensus.clone(), snapshot: snapshot.clone() };
        tasks.spawn(instance.clone().run_background(cluster));
    }
    let cluster = ClusterHandle { consensus: consensus.clone(), snapshot: snapshot.clone() };
    tasks.spawn(service.scrubs.clone().run(cluster, events.clone()));
    tasks.spawn(service.comparer.clone().serve_drills());
    tasks.spawn(serve_spec(host.dir.clone(), instance.clone(), snapshot.clone()));
    tasks
}
