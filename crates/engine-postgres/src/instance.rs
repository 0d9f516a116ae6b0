//! The [`Instance`] implementation for PostgreSQL.

use crate::{
    PostgresJob, PostgresServer, audit, configuration, logical_slots::SlotSynchronizer,
    monitor::SessionObserver, routing, server::upstream,
};
use anyhow::Result;
use async_trait::async_trait;
use sempre_api::{Action, ActionError};
use sempre_backup_jobs::ServerSpec;
use sempre_engine::{
    Audit, Auditor, Candidate, ClusterHandle, DataState, Hint, Instance, Job, JobContext,
    LOG_LINES, Observer, Outcome, RouteOptions,
};
use sempre_model::{
    ClusterState, Lsn, MemberId,
    replay::{Claim, SequenceValue},
    rollback::LogSample,
    site::LogPosition,
    unreplicated::Unreplicated,
};
use sempre_postgres::{ArchiveBacklog, Error, Session};
use sempre_route::{Access, Frontend, Login};
use std::{collections::BTreeMap, path::Path, sync::Arc};

#[async_trait]
impl Instance for PostgresServer {
    async fn initialize(&self) {
        self.check_certificate().await;
    }

    async fn inspect(&self) -> DataState {
        self.inspect_data().await
    }

    async fn owns_data(&self) -> bool {
        let known = self.record().cluster.as_ref().and_then(|cluster| cluster.system_identifier);
        known.is_some() && self.inspect_data().await.1 == known
    }

    async fn unreplicated(&self) -> Result<Option<Vec<Unreplicated>>> {
        Ok(Some(self.instance.unlogged(&self.secrets()?.admin).await?))
    }

    async fn source_unreplicated(&self) -> Result<Vec<Unreplicated>> {
        let record = self.record();
        let Some((source, _)) = record.unmanaged_source() else { return Ok(Vec::new()) };
        let source = upstream(&record, &source.name, None)?;
        Ok(self.instance.unlogged_on(&source, &self.secrets()?.admin).await?)
    }

    async fn log_end(&self) -> Result<LogPosition> {
        self.follow_version();
        let end = self.instance.end_of_wal().await?;
        // A timeline that was begun by hand has the cluster's WAL only up to its fork.
        let last = sempre_decide::rollback::last_known_timeline(&self.record(), &self.instance.me);
        let (timeline, lsn) = match last.filter(|last| *last < end.0) {
            Some(last) => {
                let mut ancestors = self.instance.timeline_history(end.0)?.ancestors.into_iter();
                ancestors.rfind(|(timeline, _)| *timeline <= last).unwrap_or((last, Lsn(0)))
            }
            None => end,
        };
        Ok(LogPosition { timeline, lsn })
    }

    async fn common_log_end(&self, sample: Option<LogSample>) -> Result<LogPosition> {
        let end = self.log_end().await?;
        let covered = sample.filter(|s| s.end.timeline == end.timeline && s.end.lsn <= end.lsn);
        let differs = covered.is_some_and(|sample| self.instance.contradicts(sample));
        if differs && let Err(error) = self.instance.set_foreign_wal(true) {
            tracing::warn!(%error, "could not mark the data directory");
        }
        Ok(if differs || self.instance.has_foreign_wal() {
            LogPosition { lsn: Lsn(0), ..end }
        } else {
            end
        })
    }

    async fn execute(self: Arc<Self>, job: &Job, context: JobContext) -> Result<Outcome> {
        PostgresJob { server: self, context }.execute(job).await
    }

    async fn shutdown_stalls(&self) {
        let ArchiveBacklog { first, files, .. } = self.archiver_holds_up_shutdown().await;
        let text = format!(
            "stopped without waiting for the archiver; {files} WAL file(s) from {first} on were \
             not archived. If your own archive lacks them, take a new base backup for it"
        );
        self.report_repair("archiver", &text);
    }

    async fn notify(&self, hint: Hint) {
        match hint {
            Hint::SwitchoverPlanned => self.checkpoint_ahead().await,
            Hint::DemotionImminent => self.open_spare().await,
            Hint::PeerDatabaseEnded | Hint::StartStalled => {}
        }
    }

    async fn observe_source(
        &self,
        positions: Option<&BTreeMap<MemberId, Lsn>>,
    ) -> Result<Option<sempre_engine::unmanaged::SourceState>> {
        self.source_position(positions).await
    }

    async fn run_background(self: Arc<Self>, cluster: ClusterHandle) {
        let upgrades = self.clone().finish_upgrades(cluster.consensus.clone());
        let catch_up = crate::catch_up::run(self.clone(), cluster.clone());
        let slots = SlotSynchronizer::new(self.clone(), cluster);
        tokio::join!(upgrades, catch_up, slots.run(), self.watch_shutdowns());
    }

    fn allows_other_site(&self, method: &str) -> bool {
        [crate::upgrade::PACKAGE, crate::scrub::PAGE].contains(&method)
    }

    async fn peer_call(
        &self,
        method: &str,
        _from: &MemberId,
        body: &[u8],
    ) -> Option<Result<bytes::Bytes, sempre_net::RpcError>> {
        if method == crate::scrub::PAGE {
            return Some(self.page_call(body).await);
        }
        self.upgrade_call(method, body).await
    }

    async fn observer(self: Arc<Self>, hang_ms: u64) -> Result<Box<dyn Observer>> {
        Ok(Box::new(SessionObserver::connect(&self, hang_ms).await?))
    }

    async fn probe(self: Arc<Self>) -> Result<()> {
        self.probe_postmaster().await
    }

    async fn log_in(&self) -> Result<()> {
        self.session().await.map(drop)
    }

    async fn is_refusal(&self, error: &anyhow::Error) -> bool {
        !error.downcast_ref().is_none_or(Error::is_timeout) && self.is_ready().await
    }

    fn auditor(self: Arc<Self>) -> Box<dyn Auditor> {
        Box::new(ServerAuditor(self, audit::Auditor::default()))
    }

    fn data_reader(self: Arc<Self>) -> Box<dyn sempre_engine::compare::DataReader> {
        Box::new(crate::compare::Reader::new(self))
    }

    async fn directories(&self) -> std::io::Result<Vec<sempre_engine::directories::Directory>> {
        crate::directories::list(self).await
    }

    fn scrubber(self: Arc<Self>) -> Box<dyn sempre_engine::scrub::Scrubber> {
        Box::new(crate::scrub::PageScrubber::new(self))
    }

    fn log_file(&self) -> &Path {
        &self.instance.layout.log_file
    }

    fn log_tail(&self) -> String {
        self.instance.exit_log(LOG_LINES).join(" / ")
    }

    async fn check_configuration(
        &self,
        current: &ClusterState,
        candidate: &Candidate,
    ) -> Result<bool, ActionError> {
        if !self.dir.data().join("PG_VERSION").exists() {
            return Ok(false);
        }
        configuration::check_change(&self.instance, current, candidate).await.map(|()| true)
    }

    async fn libraries(&self) -> Result<Vec<std::path::PathBuf>> {
        self.libraries.lock().await.refresh(self).await
    }

    async fn check_restart(&self) -> Result<()> {
        configuration::check_restart(self).await
    }

    fn is_load_error(&self, replication_error: &str) -> bool {
        replication_error.contains(sempre_postgres::RECEIVER_LIBRARY)
    }

    fn override_notes(&self, action: &Action) -> Vec<String> {
        let me = &self.instance.me;
        let note = |name: &String| {
            format!("ALTER SYSTEM overrides {name} on {me}; run `ALTER SYSTEM RESET {name}` there")
        };
        let named = configuration::named_parameters(action);
        self.instance.overridden(&named).iter().map(note).collect()
    }

    async fn apply_rotation(&self, state: &ClusterState) -> Result<()> {
        crate::rotation::apply(self, state).await
    }

    fn certificate_for_router(&self) -> Option<sempre_engine::applications::OwnCertificate> {
        crate::applications::certificate(self)
    }

    async fn create_account(&self, account: &sempre_api::application::Account) -> Result<bool> {
        crate::applications::create_account(self, account).await
    }

    async fn drop_drill_account(&self) -> Result<()> {
        crate::applications::drop_drill_account(self).await
    }

    async fn open_work(&self) -> Result<Vec<sempre_model::drain::OpenWork>> {
        Ok(self.session().await?.open_work().await?)
    }

    async fn counters(&self) -> Result<sempre_engine::applications::Counters> {
        crate::applications::counters(self).await
    }

    fn configuration_error(&self) -> Option<String> {
        self.fallback.error()
    }

    fn has_own_certificate(&self) -> bool {
        self.own_certificate()
    }

    fn backup_spec(
        &self,
        state: &ClusterState,
        primary: Option<&MemberId>,
        logs_in: bool,
    ) -> Option<ServerSpec> {
        let secrets = &state.cluster.as_ref()?.secrets;
        let admin_password = if logs_in { secrets.admin.clone() } else { String::new() };
        let primary = primary.map(|name| upstream(state, name, None)).transpose().ok()?;
        let instance = self.instance.clone();
        let server = sempre_backup_postgres::PostgresServer { instance, admin_password, primary };
        ServerSpec::encode(&server).ok()
    }

    fn frontend(self: Arc<Self>, options: RouteOptions) -> Arc<dyn Frontend> {
        routing::member_frontend(self, options)
    }

    async fn access(&self, member: &MemberId, login: Option<&Login>) -> Result<Access> {
        self.read_access(member, login).await
    }

    fn is_reserved(&self, value: &SequenceValue) -> bool {
        let generation = self.record().generation;
        self.sequences.borrow().reserve(value, generation)
    }

    async fn waits_for_standbys(&self, process: u32) -> Option<bool> {
        let process = i32::try_from(process).ok()?;
        let mut kept = self.commit_session.lock().await;
        let session = self.take_session(&mut kept).await.ok()?;
        let waits = session.waits_for_standbys(process).await.ok()?;
        *kept = Some(session);
        Some(waits)
    }

    async fn confirms_replay(&self, claim: &Claim) -> Result<bool> {
        let known = self.open_transactions.borrow().clone();
        let Some((_, open)) = known.filter(|(generation, _)| *generation == claim.lost.next())
        else {
            return Ok(false);
        };
        let mut kept = self.commit_session.lock().await;
        let session = self.take_session(&mut kept).await?;
        let mut is_confirmed = open.is_latest(&session).await?;
        if let Some(id) = claim.transaction.filter(|_| is_confirmed) {
            is_confirmed = open.held_locks(&session, id).await?;
        }
        *kept = Some(session);
        Ok(is_confirmed)
    }
}

impl PostgresServer {
    /// Takes a kept session out, so that it is not reused after an error or a timeout.
    async fn take_session(&self, kept: &mut Option<Session>) -> Result<Session> {
        match kept.take().filter(|session| !session.is_closed()) {
            Some(session) => Ok(session),
            None => self.session().await,
        }
    }
}

struct ServerAuditor(Arc<PostgresServer>, audit::Auditor);

#[async_trait]
impl Auditor for ServerAuditor {
    async fn audit(&mut self) -> Result<Audit> {
        self.1.audit(&self.0).await
    }
}
