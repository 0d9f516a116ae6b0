//! The member on which an instance runs: its config, its guard and the latest cluster state.

use crate::member_settings::{Parameters, merge};
use anyhow::{Context, Result, bail};
use sempre_api::codes;
use sempre_fs_util::locked;
use sempre_guard::{GuardClient, GuardError, StopMode};
use sempre_member::{Config, MemberDir};
use sempre_model::{
    ClusterState, Engine, MemberKind, NodeId, cluster_state::Secrets, command::Change,
};
use sempre_net::Peers;
use sempre_route::Table;
use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{net::TcpSocket, sync::watch, time::timeout};

/// The timeout for a request to the guard.
pub const GUARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The resources of a member that do not depend on its engine.
pub struct Host {
    /// The config file as it was at the start.
    pub config: Config,
    /// What the server keeps from before its adoption.
    pub inherited: sempre_member::Inherited,
    /// The member directory.
    pub dir: MemberDir,
    /// The member's Raft node.
    pub node: NodeId,
    /// The process that runs the server and enforces the lease.
    pub guard: GuardClient,
    /// Connections to the other members.
    pub peers: Arc<Peers>,
    /// The routing table.
    pub table: watch::Receiver<Arc<Table>>,
    /// The member's place in the queue for automatic repairs. The control loop advances it.
    pub repair_turn: watch::Sender<sempre_decide::repair::Turn>,
    /// The step at which the check of a major upgrade is.
    pub upgrade_step: watch::Sender<&'static str>,
    pub(crate) clone_attempts: Mutex<crate::context::last_copy::Attempts>,
    record: RwLock<Arc<ClusterState>>,
    member_parameters: Mutex<Parameters>,
    upstream_host: Mutex<Option<String>>,
    running: AtomicBool,
    /// Why a shutdown was forced, until an event reports it.
    forced_stop: Mutex<Option<&'static str>>,
}

impl Host {
    /// Creates the host with the cluster state that is known at the start.
    pub fn new(
        config: &Config,
        inherited: sempre_member::Inherited,
        node: NodeId,
        guard: GuardClient,
        peers: Arc<Peers>,
        table: watch::Receiver<Arc<Table>>,
        record: Arc<ClusterState>,
    ) -> Self {
        Self {
            config: config.clone(),
            inherited,
            dir: MemberDir::new(config),
            node,
            guard,
            peers,
            table,
            repair_turn: watch::Sender::default(),
            upgrade_step: watch::Sender::default(),
            clone_attempts: Mutex::default(),
            record: RwLock::new(record),
            member_parameters: Mutex::default(),
            upstream_host: Mutex::default(),
            running: false.into(),
            forced_stop: Mutex::default(),
        }
    }

    /// False on a witness.
    pub fn has_database(&self) -> bool {
        self.config.kind == MemberKind::Data
    }

    /// Whether the member runs a server. The witness of a replica set runs an arbiter.
    pub fn runs_server(&self, engine: Engine) -> bool {
        self.has_database() || engine.default_topology().has_arbiter()
    }

    /// The latest cluster state.
    pub fn record(&self) -> Arc<ClusterState> {
        self.record.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Publishes a newer cluster state.
    pub fn set_record(&self, record: Arc<ClusterState>) {
        *self.record.write().unwrap_or_else(PoisonError::into_inner) = record;
    }

    /// The `[parameters]` of the config file, as of the last reload.
    pub fn member_parameters(&self) -> Parameters {
        locked(&self.member_parameters).clone()
    }

    /// Replaces the member's own parameters with checked ones.
    pub fn set_member_parameters(&self, parameters: Parameters) {
        *locked(&self.member_parameters) = parameters;
    }

    /// The parameters of this member's server: the cluster's, overridden by the member's own.
    pub fn parameters(&self, record: &ClusterState) -> Parameters {
        merge(&record.parameters, &self.member_parameters())
    }

    /// The replay delay of this member, ms. The config file and the cluster state differ briefly
    /// after a change. The longer delay applies then, because replay cannot be undone.
    pub fn replay_delay_ms(&self, record: &ClusterState) -> u64 {
        let stored = record.member(&self.config.name).map_or(0, |me| me.tags.replay_delay_ms);
        stored.max(self.config.tags.replay_delay_ms)
    }

    /// The passwords of sempre's own database users.
    pub fn secrets(&self) -> Result<Secrets> {
        let record = self.record();
        Ok(record.cluster.as_ref().context("the cluster is not initialized")?.secrets.clone())
    }

    /// The agent's database password, and during a rotation the other one that a server may have.
    pub fn admin_passwords(&self) -> Result<(String, Option<String>)> {
        let record = self.record();
        let cluster = record.cluster.as_ref().context("the cluster is not initialized")?;
        let other = record.rotations.other_admin_password().map(str::to_owned);
        Ok((cluster.secrets.admin.clone(), other))
    }

    /// Whether the guard runs a server, as last seen by the control loop.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    /// Notes whether the guard runs a server.
    pub fn set_running(&self, running: bool) {
        self.running.store(running, Ordering::Release);
    }

    /// The address of the upstream that the standby's configuration names first.
    pub fn upstream_host(&self) -> Option<String> {
        locked(&self.upstream_host).clone()
    }

    /// Notes the address from which the standby streams.
    pub fn set_upstream_host(&self, host: Option<String>) {
        *locked(&self.upstream_host) = host;
    }

    /// The addresses on which the server listens: the member's, and loopback.
    pub fn listen_addresses(&self) -> Vec<String> {
        let mut list = self.config.local_addresses().to_vec();
        if !list.iter().any(|a| a == "127.0.0.1" || a == "localhost") {
            list.push("127.0.0.1".into());
        }
        list
    }

    /// Fails if the database port is in use on any address. A server would start with the
    /// remaining addresses, and be unreachable on the others.
    pub(crate) fn refuse_taken_port(&self) -> Result<()> {
        let port = self.config.ports.database;
        for host in self.listen_addresses() {
            let Ok(ip) = host.parse::<IpAddr>() else { continue };
            let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            match socket.bind(SocketAddr::new(ip, port)) {
                Err(e) if e.kind() == std::io::ErrorKind::AddrInUse => {
                    let why = format!("the database cannot listen on {ip}:{port}: {e}");
                    bail!(codes::PORT_IN_USE.failure(why));
                }
                // An address that does not exist yet may appear while the server runs.
                _ => {}
            }
        }
        Ok(())
    }

    pub(crate) fn note_forced_stop(&self, why: &'static str) {
        *locked(&self.forced_stop) = Some(why);
    }

    /// The event for a forced shutdown that has not been reported yet.
    pub(crate) fn forced_stop_event(&self) -> Option<Change> {
        let why = locked(&self.forced_stop).take()?;
        let me = &self.config.name;
        let effect = match self.record().engine() {
            sempre_model::Engine::Postgresql => ", which empties unlogged tables",
            _ => "",
        };
        let text =
            format!("{me}: the shutdown {why} and was forced; crash recovery follows{effect}");
        Some(Change::Note { rule: crate::FORCED_STOP.into(), text })
    }

    /// The process ID of the server, if one runs.
    pub fn server_pid(&self) -> Option<u32> {
        self.guard.status().borrow().postmaster.as_ref()?.pid.try_into().ok()
    }

    /// Begins a clean shutdown of the database, and waits until it ends or has made no progress for
    /// `limit`.
    pub async fn stop_database(&self, limit: Duration) {
        let mut status = self.guard.status();
        if self.guard.stop(StopMode::Fast, GUARD_TIMEOUT).await.is_ok() {
            let stops =
                async { status.wait_for(|s| s.nothing_runs() || !s.connected).await.is_ok() };
            sempre_fs_util::while_progressing(self.server_pid(), limit, stops).await;
        }
    }

    /// Stops the database and the guard, for the demo and for `run --stop-database`.
    pub async fn shut_down(&self) {
        self.stop_database(Duration::from_secs(10)).await;
        let _ = self.guard.quit(true, GUARD_TIMEOUT).await;
        let _ = GuardClient::kill_guard(&self.dir.node_guard()).await;
    }

    /// Replaces a guard of an older release. That is possible only while it runs no database.
    pub(crate) async fn replace_outdated_guard(&self) -> Result<()> {
        let mut status = self.guard.status();
        let old = status.borrow().clone();
        if old.can_hold || !old.nothing_runs() {
            return Ok(());
        }
        tracing::info!("replacing the guard of an older release");
        self.guard.quit(false, GUARD_TIMEOUT).await?;
        // The control loop starts a guard whenever there is none.
        let replaced = status.wait_for(|new| new.connected && new.guard_pid != old.guard_pid);
        timeout(GUARD_TIMEOUT, replaced).await.context("no new guard has started")??;
        Ok(())
    }

    /// Passes on the guard's answer. A guard that did not answer cannot be relied on, so it is
    /// killed with its database, and a new guard takes over.
    pub async fn replace_silent_guard<T>(&self, answer: Result<T, GuardError>) -> Result<T> {
        if let Err(GuardError::NoAnswer { .. }) = &answer {
            tracing::error!("the guard did not answer; replacing it");
            GuardClient::kill_guard(self.guard.dir()).await?;
        }
        Ok(answer?)
    }
}
