//! The agent's implementation of the REST API.

mod access;
mod applications;
mod audit;
mod checks;
mod configuration;
mod drain;
mod left_out;
mod maintenance;
mod ndb;
mod operations;
mod peer_calls;
mod plan_reports;
mod readiness;
mod reload;
mod removal;
mod replays;
mod restart;
mod rotation;
mod scrub;
mod sessions;
mod site;
mod site_archive;
mod site_fence;
mod support;
mod tie_breaker;
mod undo;
mod unreplicated;
mod upgrade;
mod upgrade_checks;
mod usage;
mod virtual_ips;
mod visibility;
mod webhooks;

pub use audit::AuditStore;
use configuration::CHECK;
pub use peer_calls::PeerHandler;
pub use plan_reports::PlanReportStore;
pub use reload::{ConfigFile, Reloader};
pub use sessions::SessionMonitor;
pub use upgrade_checks::UpgradeChecks;

use crate::{
    backups::{self, BackupRequestHandler, RepositoryAccess},
    event::Event,
    proposal::{self, proposal_error},
    routing::{
        commit_status::CommitStatus, replay_gate::ReplayGate, standalone::StandaloneRouters, view,
    },
};
use async_trait::async_trait;
use checks::{check_clone, check_reinit, check_restart, check_switchover, known, would_lose};
use sempre_api::{
    Action, ActionError, AgentView, Backend, BackupRequest, PoolView, RaftView, Seen, Snapshot,
    action::{Details, Done},
    codes,
};
use sempre_consensus::Consensus;
use sempre_decide::{detect, leader, operations::reinit_request};
use sempre_engine::{
    AgentSnapshot, Host, Instance, OptionalDriver,
    validate::{self, configuration},
};
use sempre_fs_util::locked;
use sempre_member::clock;
use sempre_model::{
    ClusterState, Generation, MemberId, Phase,
    cluster_state::{Cause, JoinToken as TokenRecord, Switchover},
    command::Change,
    drain::Patience,
    host_port,
    restart::ScheduledRestart,
};
use sempre_net::{Identity, JoinToken};
use sempre_route::{LostCommit, Router};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

/// The backend of the REST API.
pub struct Service {
    pub consensus: Arc<dyn Consensus>,
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    pub identity: Arc<Identity>,
    pub events: mpsc::Sender<Event>,
    pub routers: Arc<Mutex<Vec<Router>>>,
    pub standalone_routers: StandaloneRouters,
    pub driver: OptionalDriver,
    pub host: Arc<Host>,
    pub instance: Option<Arc<dyn Instance>>,
    /// This member's access to backup repositories.
    pub repositories: RepositoryAccess,
    /// Commit status lookups for routers.
    pub commits: CommitStatus,
    pub gate: ReplayGate,
    pub config_file: ConfigFile,
    pub comparer: Arc<crate::compare::Comparer>,
    pub scrubs: Arc<crate::scrub::Scrubs>,
    pub plan_reports: PlanReportStore,
    /// The machines whose repositories this member serves.
    pub machines: crate::monitor::served::Machines,
    pub upgrade_checks: Arc<UpgradeChecks>,
    pub virtual_ips: Arc<crate::virtual_ip::VirtualIps>,
    pub tie_breaker: Arc<crate::tie_breaker::TieBreaker>,
    pub audit: Arc<AuditStore>,
    pub usage: watch::Sender<Vec<sempre_api::usage::Sample>>,
    pub replay_log: replays::ReplayLog,
    pub undo: undo::UndoJobs,
    pub readiness: readiness::Measurements,
    pub database_certificate: sempre_net::DatabaseCertificate,
}

impl Service {
    async fn propose(&self, change: Change) -> Result<Arc<ClusterState>, ActionError> {
        self.check_feature_level(change.feature_level())?;
        proposal::propose(&*self.consensus, &self.snapshot, change).await
    }

    async fn commit(&self, change: Change, message: String) -> Result<Done, ActionError> {
        let configures = visibility::configures(&change);
        let record = self.propose(change.clone()).await?;
        proposal::wait_until_visible(&self.snapshot, record.version, configures).await;
        let operation = record.operation_of(&change);
        Ok(Done { version: record.version, operation, ..Done::said(message) })
    }

    fn routers(&self) -> MutexGuard<'_, Vec<Router>> {
        locked(&self.routers)
    }

    /// Stops client routing. Each client receives a final error message.
    pub async fn end_routing(&self) {
        let routers = std::mem::take(&mut *self.routers());
        let mut ends: JoinSet<()> = routers.into_iter().map(Router::shutdown).collect();
        while ends.join_next().await.is_some() {}
    }

    fn record(&self) -> Arc<ClusterState> {
        self.snapshot.borrow().record.clone()
    }

    async fn switchover(&self, request: Switchover, is_forced: bool) -> Result<Done, ActionError> {
        let ports = self.probe_all_ports().await;
        let check = |now: &AgentSnapshot| check_switchover(&ports.added_to(now), &request);
        let primary = self.with_fresh_state(check).await?;
        let to = request.to.as_ref().map_or("the best standby".to_owned(), |m| m.to_string());
        let message = match request.at_unix_ms {
            None => format!("switchover from {primary} to {to} requested"),
            Some(at) => {
                format!(
                    "switchover from {primary} to {to} scheduled at {}",
                    sempre_api::units::show_time(at)
                )
            }
        };
        self.commit_switchover(request, message, is_forced).await
    }

    async fn failover(&self, to: MemberId, allow_data_loss: bool) -> Result<Done, ActionError> {
        let what = "no failover was started";
        let snapshot = self.snapshot.borrow().clone();
        let record = &snapshot.record;
        let member = known(record, &to, what)?;
        checks::check_primary_site(record, what)?;
        maintenance::check_barrier(record, what)?;
        if !member.can_lead() {
            return Err(codes::NOT_ELIGIBLE
                .error(what, format!("{to} is not eligible to become the primary")));
        }
        if record.topology().shares_data() {
            let (change, message) =
                snapshot.with_view(|view| ndb::failover(view, &to, allow_data_loss))?;
            return self.commit(change, message).await;
        }
        if let Some(accept) = checks::check_rollback(&snapshot, &to, allow_data_loss)? {
            return self
                .commit(accept, format!("a new history begins with the data of {to}"))
                .await;
        }
        // The primary of a lost group may be the member that bootstraps it again.
        let forms = record.topology().can_be_formed_again() && allow_data_loss;
        if record.primary.as_ref() == Some(&to) && !forms {
            return Err(codes::ALREADY_PRIMARY.error(what, format!("{to} is the primary")));
        }
        let request = Switchover {
            accepts_replay_delay: true,
            patience: Patience::Force,
            ..Switchover::now(Some(to.clone()))
        };
        let orderly = record.phase == Phase::Serving
            && record.primary.as_ref().is_some_and(|primary| {
                snapshot.with_view(|view| leader::target(view, primary, &request)).is_ok()
            });
        if orderly && (!allow_data_loss || record.topology().elects_primary()) {
            // The primary is reachable, so a switchover is possible and loses no data.
            let message =
                format!("the primary is reachable, so a switchover to {to} was requested instead");
            return self.commit_switchover(request, message, true).await;
        }
        if record.topology().elects_primary() {
            let why = "a replica set elects its primary by a majority of its own votes";
            let next = "`sempre status` shows why it has none. If a majority is permanently lost, \
                        run `sempre recover`.";
            return Err(codes::ENGINE_CANNOT.error(what, why).next(next));
        }
        checks::check_failover_target(&snapshot, &to)?;
        if !allow_data_loss {
            let next = "Bring back the unreachable members, choose the most advanced standby, or \
                        accept the loss with `--allow-data-loss`.";
            would_lose(&snapshot, &to)
                .map_err(|why| codes::WOULD_LOSE_DATA.error(what, why).next(next))?;
        }
        let change = Change::BeginFailover {
            expect: record.generation,
            cause: Cause::Manual,
            target: Some(to.clone()),
            allow_data_loss,
            served_until_unix_ms: snapshot.with_view(detect::served_until_unix_ms),
            evidence: vec![format!(
                "requested by an operator{}",
                if allow_data_loss { ", data loss accepted" } else { "" }
            )],
        };
        self.commit(change, format!("failover to {to} started")).await
    }

    /// Schedules a restart. Its conditions are checked when it is due.
    async fn schedule_restart(
        &self,
        member: MemberId,
        request: ScheduledRestart,
    ) -> Result<Done, ActionError> {
        let what = format!("no restart of {member} was scheduled");
        let record = self.record();
        known(&record, &member, &what)?;
        if record.paused {
            return Err(codes::PAUSED.error(what, "the cluster is paused"));
        }
        if request.at_unix_ms < clock::now_unix_ms() {
            return Err(codes::BAD_REQUEST.error(what, "the time is in the past").next(format!(
                "Give a time in the future, or restart now with `sempre restart {member}`."
            )));
        }
        self.check_return(&member).await?;
        let at = sempre_api::units::show_time(request.at_unix_ms);
        let message = format!("restart of {member} scheduled at {at}");
        self.commit(Change::ScheduleRestart { member, wish: request }, message).await
    }

    /// A new token that names every member, and its entry for the cluster state.
    fn new_token(&self, ttl_seconds: u64) -> Result<(JoinToken, TokenRecord), ActionError> {
        let record = self.record();
        let addresses = record
            .members
            .values()
            .flat_map(|m| m.paths.iter().map(|p| host_port::join(&p.host, m.ports.peer)))
            .collect();
        let fingerprint = sempre_net::fingerprint_of_pem(&record.trusted_cas())
            .map_err(|e| codes::INTERNAL.error("no token was created", e.to_string()))?;
        let token = JoinToken::new(addresses, &fingerprint);
        let expires_unix_ms = clock::now_unix_ms() + ttl_seconds * 1_000;
        let entry = TokenRecord { hash: token.secret_hash(), expires_unix_ms, used_by: None };
        Ok((token, entry))
    }

    async fn token(&self, ttl_seconds: u64) -> Result<Done, ActionError> {
        let (token, entry) = self.new_token(ttl_seconds)?;
        let expires_unix_ms = entry.expires_unix_ms;
        let record = self.propose(Change::IssueToken(entry)).await?;
        Ok(Done {
            message: format!("single-use join token, valid for {ttl_seconds} s"),
            version: record.version,
            data: Some(Details::JoinToken { token: token.to_string(), expires_unix_ms }),
            ..Done::default()
        })
    }
}

#[async_trait]
impl Backend for Service {
    fn snapshot(&self) -> Snapshot {
        let snapshot = self.snapshot.borrow().clone();
        let now = clock::now_ms();
        let name_of = |node| {
            snapshot.record.members.values().find(|m| m.node == node).map(|m| m.name.clone())
        };
        let seen = snapshot
            .heard
            .iter()
            .map(|(name, heard)| {
                let age_ms = now.saturating_sub(heard.at);
                (name.clone(), Seen { age_ms, observation: heard.observation.clone() })
            })
            .collect();
        let reachable = snapshot
            .heard
            .values()
            .filter(|h| now.saturating_sub(h.at) < snapshot.record.policy.detect_ms)
            .filter(|h| snapshot.standing.voters.contains(&h.observation.node))
            .count();
        let quorum =
            snapshot.standing.leader.is_some() && reachable > snapshot.standing.voters.len() / 2;
        Snapshot {
            record: snapshot.record.clone(),
            me: snapshot.me.clone(),
            raft_leader: snapshot.standing.leader.and_then(name_of),
            raft: RaftView {
                term: snapshot.standing.term,
                voters: snapshot.standing.voters.clone(),
                applied: snapshot.standing.applied_index,
                contact_age_ms: quorum.then_some(0),
            },
            seen,
            paths: snapshot.paths.clone(),
            machines: locked(&self.machines).clone(),
            agent: AgentView {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                pid: std::process::id(),
                guard_pid: u32::try_from(snapshot.guard.guard_pid)
                    .ok()
                    .filter(|pid| *pid > 0 && snapshot.guard.connected),
                uptime_ms: now.saturating_sub(snapshot.started),
            },
            route: view::counters(self.routers().iter()),
            database_started_unix_ms: snapshot.guard.postmaster.as_ref().map(|p| {
                let ago = now.saturating_sub(p.started_at.0 / 1_000_000);
                clock::now_unix_ms().saturating_sub(ago)
            }),
            certificate_expires_unix_ms: self
                .identity
                .expires_at()
                .duration_since(UNIX_EPOCH)
                .ok()
                .and_then(|d| u64::try_from(d.as_millis()).ok()),
            now_unix_ms: clock::now_unix_ms(),
        }
    }

    fn pools(&self) -> Vec<PoolView> {
        view::pools(self.routers().iter())
    }

    async fn act(&self, action: Action) -> Result<Done, ActionError> {
        validate::check_action(self.driver, &action)?;
        self.snapshot.borrow().with_view(|view| ndb::check(view, &action))?;
        self.claim_for(&action).await;
        match action {
            Action::Switchover { to, at_unix_ms, patience } => {
                let is_forced = patience == Patience::Force;
                let request = Switchover { patience, ..Switchover::new(to, at_unix_ms) };
                self.switchover(request, is_forced).await
            }
            Action::CancelSwitchover => {
                self.commit(Change::CancelSwitchover, "switchover cancelled".into()).await
            }
            Action::Failover { to, allow_data_loss } => self.failover(to, allow_data_loss).await,
            action @ (Action::Pause | Action::Resume) => {
                if action == Action::Resume && self.record().maintenance.is_some() {
                    maintenance::check_barrier(&self.record(), "the cluster was not resumed")?;
                }
                let (change, message) = configuration(self.driver, &self.record(), action)?;
                self.commit(change, message).await
            }
            Action::Restart { member } => {
                self.with_fresh_state(|snapshot| check_restart(snapshot, &member)).await?;
                self.check_return(&member).await?;
                let message = format!("restart of {member} requested");
                self.commit(Change::RequestRestart(member), message).await
            }
            Action::ScheduleRestart { member, wish: request } => {
                self.schedule_restart(member, request).await
            }
            Action::CancelRestart { member } => {
                let message = format!("scheduled restart of {member} cancelled");
                self.commit(Change::CancelRestart(member), message).await
            }
            Action::Maintenance { on: true, .. } => self.begin_maintenance().await,
            Action::Maintenance { on: false, force } => self.end_maintenance(force).await,
            Action::Webhook(request) => self.webhook(request).await,
            Action::TieBreaker(request) => self.change_tie_breaker(request).await,
            Action::Reload => self.reload().await,
            Action::Reinit { member, from_backup } => {
                let what = format!("{member} was not reinitialised");
                let record = self.record();
                known(&record, &member, &what)?;
                if record.primary.as_ref() == Some(&member) {
                    let why = format!("{member} is the primary");
                    return Err(codes::IS_PRIMARY.error(what, why));
                }
                self.snapshot.borrow().with_view(|view| check_reinit(view, &member, &what))?;
                if from_backup.is_none() {
                    let snapshot = self.snapshot.borrow();
                    snapshot.with_view(|view| check_clone(view, self.driver, &member, &what))?;
                }
                let message = format!("reinit of {member} requested");
                let fill = from_backup.map(|from| backups::seed_request(&member, &from));
                let reinit = self.snapshot.borrow().with_view(|view| reinit_request(view, member));
                let change = match fill {
                    Some(fill) => Change::Together(vec![fill, reinit]),
                    None => reinit,
                };
                self.commit(change, message).await
            }
            Action::Remove { member, force } => self.remove(member, force).await,
            action @ (Action::SetPolicy(_)
            | Action::SetParameters(_)
            | Action::SetHba(_)
            | Action::Together(_)) => {
                let notes = self.check_known(&action).await?;
                let (change, message) = configuration(self.driver, &self.record(), action)?;
                self.commit(change, [vec![message], notes].concat().join("; ")).await
            }
            Action::IssueToken { ttl_seconds } => self.token(ttl_seconds).await,
            Action::Operation(request) => self.operation(request).await,
            Action::Access(request) => self.change_access(request).await,
            Action::Application(request) => self.application(request).await,
            Action::Undo(request) => self.undo.request(&self.config_file.path, request),
            Action::Rotate(request) => self.rotate(request).await,
        }
    }

    fn audit(&self, entry: sempre_api::audit::AuditEntry) {
        self.audit.add(entry);
    }

    fn audit_log(&self) -> Arc<sempre_api::audit::AuditLog> {
        self.audit.log()
    }

    async fn support_files(&self) -> sempre_api::support::LocalFiles {
        self.read_support_files().await
    }

    fn usage(&self) -> Vec<sempre_api::usage::Sample> {
        self.usage.borrow().clone()
    }

    async fn replays(&self, since_unix_ms: u64) -> sempre_api::replays::Replays {
        self.all_replays(since_unix_ms).await
    }

    fn undo_state(&self) -> sempre_api::undo::UndoState {
        self.undo.state.borrow().clone()
    }

    async fn backups(&self, request: BackupRequest) -> Result<serde_json::Value, ActionError> {
        let engine = self.driver.backup();
        if let BackupRequest::Credentials { store, .. } = &request {
            self.tie_breaker.claim_with(store).await;
        }
        let (consensus, snapshot) = (self.consensus.clone(), self.snapshot.clone());
        let (access, host) = (self.repositories.clone(), self.host.clone());
        BackupRequestHandler { engine, consensus, snapshot, access, host }.answer(request).await
    }

    async fn browse(
        &self,
        request: sempre_model::backup::browse::BrowseRequest,
    ) -> Result<sempre_api::backup::Browsed, ActionError> {
        self.repositories.browse(&self.record(), request).await
    }

    async fn upgrade(
        &self,
        request: sempre_api::upgrade::UpgradeRequest,
    ) -> Result<sempre_api::upgrade::UpgradeState, ActionError> {
        self.driver.required()?;
        self.upgrade_step(request).await
    }

    async fn compare(
        &self,
        request: sempre_api::compare::CompareRequest,
    ) -> Result<sempre_api::compare::CompareReport, ActionError> {
        self.driver.required()?;
        if self.record().topology().shares_data() {
            let why = "all SQL nodes read the same data nodes; `sempre status` warns of objects that only one of them has";
            return Err(validate::refused(why.into()));
        }
        self.comparer.clone().answer(request).await
    }

    async fn scrub(
        &self,
        request: sempre_api::scrub::ScrubRequest,
    ) -> Result<sempre_api::scrub::ScrubsStarted, ActionError> {
        self.start_scrubs(request).await
    }

    async fn site(
        &self,
        request: sempre_api::site::SiteRequest,
    ) -> Result<sempre_api::site::SiteAnswer, ActionError> {
        self.driver.required()?;
        self.site_request(request).await
    }

    async fn route(
        &self,
        after: u64,
        wait: Duration,
        warming: bool,
        router: u64,
    ) -> serde_json::Value {
        if warming {
            self.standalone_routers.warming();
        }
        if after != 0 {
            // A router of an older release has no ID, so its table version is unknown.
            let has = if router == 0 { 0 } else { after };
            self.standalone_routers.acknowledge(router, has, clock::now_ms());
        }
        let mut table = self.host.table.clone();
        if after != 0 {
            let newer = table.wait_for(|t| t.version != after);
            let _ = tokio::time::timeout(wait, newer).await;
        }
        let table = table.borrow().clone();
        let snapshot = self.snapshot.borrow().clone();
        let answer = sempre_route::TableAnswer {
            member: snapshot.me.clone(),
            confirmed: snapshot.serves(table.generation),
            table: (*table).clone(),
        };
        serde_json::to_value(answer).unwrap_or_default()
    }

    fn note_closed_ports(
        &self,
        router: u64,
        has_token: bool,
        closed: Vec<sempre_model::readiness::ClosedPort>,
    ) {
        self.store_router_report(router, has_token, closed);
    }

    fn verify_route(&self, generation: u64) -> bool {
        self.snapshot.borrow().serves(Generation(generation))
    }

    async fn admits_client(&self, generation: u64) -> bool {
        self.gate.admits(Generation(generation)).await
    }

    fn declare_replays(&self, declaration: sempre_model::replay::Declaration) {
        self.gate.declare(declaration);
    }

    async fn confirms_replay(&self, claim: &sempre_model::replay::Claim) -> bool {
        self.gate.confirms(claim).await
    }

    async fn has_committed(&self, trace: u128, generation: u64, age: Duration) -> Option<bool> {
        let age_ms = u64::try_from(age.as_millis()).ok()?;
        let lost = LostCommit { trace, generation: Generation(generation), age_ms };
        self.commits.has_committed(&lost).await
    }

    fn clients(&self) -> Vec<sempre_api::ClientView> {
        view::clients(self.routers().iter())
    }

    fn plan_reports(&self) -> Arc<sempre_api::plan::PlanReports> {
        self.plan_reports.all()
    }

    async fn add_plan_report(
        &self,
        report: sempre_api::plan::PlanReport,
    ) -> Result<(), ActionError> {
        self.plan_reports.add(report).await
    }

    async fn access(&self, login: Option<sempre_api::backend::Login<'_>>) -> serde_json::Value {
        let login = login.map(|(user, database, replication)| sempre_route::Login {
            user: user.into(),
            database: database.into(),
            replication,
        });
        let member = self.snapshot.borrow().me.clone();
        let access =
            async { self.instance.as_ref()?.access(&member, login.as_ref()).await.ok() }.await;
        serde_json::json!(sempre_route::AccessAnswer { member, access })
    }

    fn patroni_parameter(&self, name: &str, value: &str) -> Result<String, String> {
        self.driver.patroni_parameter(name, value)
    }

    fn is_reserved(&self, value: &sempre_model::replay::SequenceValue) -> bool {
        self.commits.is_reserved(value)
    }

    async fn waits_for_standbys(&self, process: u32) -> Option<bool> {
        self.commits.waits_for_standbys(process).await
    }
}
