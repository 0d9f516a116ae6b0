//! The [`Instance`] implementation.

use crate::{
    audit::{self, INVENTORY, SqlAuditor},
    backup, catalog, config,
    definitions::{DEFINITIONS, Definitions},
    driver::{bad_parameter, check_with_programs},
    growth,
    job::NdbJob,
    locks::LockAuditor,
    member::NdbMember,
    probe, supervisor,
};
use anyhow::{Result, bail, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use sempre_api::{ActionError, application::Account, units::show_bytes};
use sempre_backup_jobs::ServerSpec;
use sempre_decide::{LeaderView, ndb};
use sempre_engine::{
    Auditor, Candidate, ClusterHandle, DataState, GUARD_TIMEOUT, Hint, Instance, Job, JobContext,
    LOG_LINES, Observer, Outcome, RouteOptions, applications::Counters, compare::DataReader,
    member_settings::Parameters, validate::UNCHANGED,
};
use sempre_model::{
    ClusterState, MemberId, Phase, Timeline,
    ndb::{NdbReport, PARAMETER_PREFIX, Series},
    observation::Database,
    site::LogPosition,
    unreplicated::Unreplicated,
};
use sempre_mysql::{Error, Session};
use sempre_net::RpcError;
use sempre_route::Frontend;
use std::{path::Path, sync::Arc, time::Duration};

/// The error of a server that shuts down.
const SERVER_SHUTDOWN: u16 = 1053;
/// The longest delay of a planned stop for the arbitrator.
const STOP_DELAY: Duration = Duration::from_secs(30);
/// The time that data nodes are given to notice an exit. They need 2 s with the default heartbeats.
const NOTICE_TIME: Duration = Duration::from_secs(5);

impl NdbMember {
    pub fn report(&self) -> Option<NdbReport> {
        let mut report = self.node.borrow().clone()?;
        self.probed.borrow().complete(self.server_pid(), &mut report);
        report.lacks_objects = self.catalog.lacks_objects();
        Some(report)
    }

    /// Answers a call of this engine. `None` if the method is another one.
    pub async fn answer(&self, method: &str, body: &[u8]) -> Option<Result<Bytes>> {
        let answer = async {
            let is_prepared = self.prepared_file().exists();
            Ok(match method {
                DEFINITIONS if is_prepared => {
                    serde_json::to_vec(&Definitions::read(&mut self.session().await?).await?)?
                }
                DEFINITIONS => b"null".to_vec(),
                catalog::DROP_DATABASE => {
                    catalog::drop_leftover(self, &serde_json::from_slice::<String>(body)?).await?;
                    Vec::new()
                }
                catalog::STOP_EVENTS => {
                    catalog::stop_events(self).await?;
                    Vec::new()
                }
                INVENTORY => {
                    ensure!(is_prepared, "the SQL node is new");
                    serde_json::to_vec(&audit::inventory(&mut self.session().await?).await?)?
                }
                _ => sempre_fs_util::run_blocking(|| {
                    backup::serve_part(&self.node_dir(), serde_json::from_slice(body)?)
                })?,
            }
            .into())
        };
        if [DEFINITIONS, INVENTORY, catalog::DROP_DATABASE, catalog::STOP_EVENTS, backup::PART]
            .contains(&method)
        {
            Some(answer.await)
        } else {
            None
        }
    }
}

/// The settings of the data nodes that run.
fn running_settings<'a>(view: &'a LeaderView) -> Vec<&'a Parameters> {
    let reports = view.record.ndb.nodes().filter_map(|(id, _)| ndb::node_report(view, id));
    reports.filter(|it| it.pid.is_some()).map(|it| &it.settings).collect()
}

/// Checks that the nodes could be restarted one at a time with these parameters.
fn check_rolling(view: &LeaderView, parameters: &Parameters) -> Result<(), String> {
    if let Some((member, change)) = ndb::release::refusals(view).first() {
        return Err(format!("on {member}, {change}; {}", change.remedy()));
    }
    config::check_heartbeat(&running_settings(view), parameters)
}

/// Checks a change of the data nodes' parameters against the nodes that run.
fn check_step(view: &LeaderView, old: &Parameters, new: &Parameters) -> Result<(), String> {
    let differs =
        |name: &String| name.starts_with(PARAMETER_PREFIX) && old.get(name) != new.get(name);
    if !old.keys().chain(new.keys()).any(differs) {
        return Ok(());
    }
    check_rolling(view, new)?;
    let interval = |parameters: &Parameters| config::size(parameters, config::HEARTBEAT);
    if interval(old) == interval(new) {
        return Ok(());
    }
    let is_unknown = |id| ndb::is_connected(view, id) && ndb::node_report(view, id).is_none();
    if let Some((_, place)) = view.record.ndb.nodes().find(|(id, _)| is_unknown(*id)) {
        return Err(format!(
            "the heartbeat interval of the data node of {} is unknown; start its agent",
            place.member
        ));
    }
    // A node may be starting with the old value. A return to that of the running nodes is safe.
    match running_settings(view).into_iter().all(|it| interval(it) == interval(new)) {
        true => Ok(()),
        false => config::check_heartbeat(&[old], new),
    }
}

/// Checks new parameters against the members' memory and their data.
fn check_change(view: &LeaderView, old: &Parameters, new: &Parameters) -> Result<(), String> {
    let fixed = config::FIXED.iter().map(|name| format!("{PARAMETER_PREFIX}{name}"));
    let changed =
        fixed.chain(["lower_case_table_names".into()]).find(|name| old.get(name) != new.get(name));
    if let Some(name) = changed.filter(|_| view.record.phase != Phase::Forming || ndb::is_up(view))
    {
        return Err(format!(
            "`{name}` is fixed when the cluster is created; set it with `sempre init --set KEY=VALUE`"
        ));
    }
    check_step(view, old, new)?;
    for name in view.record.data_members().map(|it| &it.name) {
        let machine_bytes = ndb::report(view, name).and_then(|it| it.machine_bytes);
        config::check_memory(new, machine_bytes.unwrap_or(u64::MAX))
            .map_err(|why| format!("{name}: {why}"))?;
    }
    let used = view
        .record
        .ndb
        .grouped()
        .filter_map(|id| ndb::memory(view, id))
        .map(|it| it.used_bytes)
        .max();
    let (needed, size) = (config::memory_for(used.unwrap_or(0)), config::data_memory_bytes(new));
    if size < needed.min(config::data_memory_bytes(old)) {
        return Err(format!(
            "the data need {} of data memory, which is more than {}",
            show_bytes(needed),
            show_bytes(size)
        ));
    }
    Ok(())
}

#[async_trait]
impl Instance for NdbMember {
    async fn inspect(&self) -> DataState {
        self.inspect_data()
    }

    async fn owns_data(&self) -> bool {
        false
    }

    async fn unreplicated(&self) -> Result<Option<Vec<Unreplicated>>> {
        crate::local_tables::of_primary(self).await.map(Some)
    }

    async fn log_end(&self) -> Result<LogPosition> {
        bail!("an SQL node has no log")
    }

    async fn execute(self: Arc<Self>, job: &Job, context: JobContext) -> Result<Outcome> {
        NdbJob { member: &self, context }.execute(job).await
    }

    async fn notify(&self, _: Hint) {}

    async fn run_background(self: Arc<Self>, cluster: ClusterHandle) {
        let cluster = self.cluster.get_or_init(|| cluster);
        // They are separate tasks, so that a stalled disk does not stop the probe.
        let mut tasks = tokio::task::JoinSet::new();
        if self.has_database() {
            let (first, second) = (self.clone(), self.clone());
            let (third, handle) = (self.clone(), cluster.clone());
            tasks.spawn(async move { catalog::run(&third, &handle).await });
            tasks.spawn(async move { probe::run(&first).await });
            tasks.spawn(async move { backup::serve_workers(&second).await });
        }
        tokio::join!(supervisor::run(&self, cluster), growth::run(&self, cluster));
    }

    fn ndb_report(&self) -> Option<NdbReport> {
        self.report()
    }

    async fn stop_nodes(&self) {
        let mut has_stopped = self.node_control.lock().await;
        if std::mem::replace(&mut *has_stopped, true) {
            return;
        }
        self.wait_while(ndb::stop::waits, STOP_DELAY).await;
        // If this stop ends the cluster, writes have ended, and must reach the disks.
        self.wait_for_checkpoint().await;
        if self.id().is_ok()
            && let Err(error) = self.stop_data_node(true).await
        {
            tracing::warn!(error = format!("{error:#}"), "the data node is killed");
            self.wait_for_checkpoint().await;
        }
        if let Ok(guard) = self.node_guard().await {
            let _ = guard.stop(sempre_guard::StopMode::Kill, GUARD_TIMEOUT).await;
        }
        if self.has_database() {
            // The others keep the writes closed only while they hear this member.
            self.wait_while(ndb::stop::is_undecided, NOTICE_TIME).await;
        }
    }

    async fn observer(self: Arc<Self>, _hang_ms: u64) -> Result<Box<dyn Observer>> {
        Ok(Box::new(SqlObserver(self.session().await?)))
    }

    async fn probe(self: Arc<Self>) -> Result<()> {
        Ok(self.sql.probe(&self.secrets()?.admin).await.map(drop)?)
    }

    async fn log_in(&self) -> Result<()> {
        self.session().await.map(drop)
    }

    async fn is_refusal(&self, error: &anyhow::Error) -> bool {
        matches!(error.downcast_ref(), Some(Error::Server { code, .. }) if *code != SERVER_SHUTDOWN)
    }

    fn auditor(self: Arc<Self>) -> Box<dyn Auditor> {
        Box::new(LockAuditor::new(self.clone(), Box::new(SqlAuditor::new(self))))
    }

    fn data_reader(self: Arc<Self>) -> Box<dyn DataReader> {
        unreachable!("the agent does not compare SQL nodes")
    }

    async fn directories(&self) -> std::io::Result<Vec<sempre_engine::directories::Directory>> {
        use sempre_engine::directories::{Directory, RESERVE};
        use sempre_model::storage::Contents;
        // The node's directory has the checkpoints, the redo log and the files of disk tables.
        let mut found = vec![Directory::new(Contents::Data, self.node_dir())];
        if self.has_database() {
            found.push(Directory::new(Contents::Data, self.dir.data()).with_reserve(RESERVE));
            found.push(Directory::new(Contents::Data, self.sql.layout.data_dir.clone()));
        }
        Ok(found)
    }

    /// Only the SQL node's files are verified. A data node checks its own when it starts.
    fn scrubber(self: Arc<Self>) -> Box<dyn sempre_engine::scrub::Scrubber> {
        Box::new(sempre_engine_mysql::InnodbScrubber::new(self.host.clone(), self.sql.clone()))
    }

    fn log_file(&self) -> &Path {
        &self.sql.layout.log_file
    }

    fn log_tail(&self) -> String {
        self.sql.tail_log(LOG_LINES).join(" / ")
    }

    async fn check_configuration(
        &self,
        current: &ClusterState,
        candidate: &Candidate,
    ) -> Result<bool, ActionError> {
        let refused = |why| bad_parameter(UNCHANGED, why);
        let Some(snapshot) = self.cluster.get().map(|it| it.snapshot.borrow().clone()) else {
            return Ok(false);
        };
        snapshot
            .with_view(|view| check_change(view, &current.parameters, &candidate.parameters))
            .map_err(refused)?;
        let checked = check_with_programs(&self.programs, &self.sql, &candidate.parameters).await;
        checked.map(|()| true).map_err(|error| refused(format!("{error:#}")))
    }

    async fn libraries(&self) -> Result<Vec<std::path::PathBuf>> {
        let mut session = self.session().await?;
        let libraries = session.libraries().await;
        session.close().await;
        Ok(libraries?)
    }

    async fn check_restart(&self) -> Result<()> {
        let version =
            sempre_fs_util::run_blocking(|| self.programs.version(crate::programs::DATA_NODE))?;
        if let Some(snapshot) = self.cluster.get().map(|it| it.snapshot.borrow().clone()) {
            // The reports may not have a program that was just installed.
            let (own, installed) = (self.report().and_then(|it| it.series), Series::of(version));
            let refused = snapshot.with_view(|view| ndb::release::refused(view, own, installed));
            if let Some(change) = refused {
                bail!("{change}; {}", change.remedy());
            }
            snapshot
                .with_view(|view| check_rolling(view, &view.record.parameters))
                .map_err(anyhow::Error::msg)?;
        }
        let parameters = crate::sql_node::parameters(self.parameters(&self.record()));
        Ok(self.sql.check_restart(&[parameters]).await?)
    }

    fn configuration_error(&self) -> Option<String> {
        None
    }

    async fn create_account(&self, account: &Account) -> Result<bool> {
        let is_new = sempre_engine_mysql::create_account(self.session().await?, account).await?;
        catalog::catch_up(self).await?;
        Ok(is_new)
    }

    async fn drop_drill_account(&self) -> Result<()> {
        sempre_engine_mysql::drop_drill_account(self.session().await?).await
    }

    async fn counters(&self) -> Result<Counters> {
        let mut session = self.session().await?;
        let mut read = async |name| {
            anyhow::Ok(
                session
                    .query(&format!("SHOW GLOBAL STATUS LIKE '{name}'"))
                    .await?
                    .get("Value")
                    .parse()?,
            )
        };
        Ok(Counters {
            commits: Some(read("Ndb_api_trans_commit_count").await?),
            connections: read("Threads_connected").await?,
        })
    }

    fn backup_spec(&self, _: &ClusterState, _: Option<&MemberId>, _: bool) -> Option<ServerSpec> {
        ServerSpec::encode(&backup::Spec::of(self)).ok().filter(|_| self.has_database())
    }

    async fn peer_call(
        &self,
        method: &str,
        _: &MemberId,
        body: &[u8],
    ) -> Option<Result<Bytes, RpcError>> {
        let answer = match method {
            catalog::CATCH_UP => catalog::catch_up(self).await.map(|()| Bytes::new()),
            _ => self.answer(method, body).await?,
        };
        Some(answer.map_err(|error| RpcError::Failed(format!("{error:#}"))))
    }

    fn frontend(self: Arc<Self>, options: RouteOptions) -> Arc<dyn Frontend> {
        sempre_engine_mysql::member_frontend(self.host.clone(), self.sql.clone(), options)
    }
}

struct SqlObserver(Session);

#[async_trait]
impl Observer for SqlObserver {
    async fn observe(&mut self) -> Result<Database> {
        let version_num = sempre_mysql::version(self.0.query("SELECT @@version").await?.value());
        Ok(Database { version_num, timeline: Timeline(1), ..Database::default() })
    }
}
