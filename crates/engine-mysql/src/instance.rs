//! The [`Instance`] implementation for MariaDB and MySQL.

use crate::{
    MysqlJob, MysqlServer, audit,
    clone::{COPY, GROUP, HISTORY, series::VERSION},
    driver::bad_parameter,
    group::{lineage::LINEAGE, transfer::TRANSFER},
    lacks::{CLONE_OBSTACLE, LACKS},
    routing,
    standbys::ADMIT,
};
use anyhow::{Result, anyhow};
use async_trait::async_trait;
use bytes::Bytes;
use sempre_api::ActionError;
use sempre_backup_jobs::ServerSpec;
use sempre_backup_mysql::Primary;
use sempre_engine::{
    Audit, Auditor, Candidate, DataState, Hint, Instance, Job, JobContext, LOG_LINES, Observer,
    Outcome, RouteOptions,
    applications::{Counters, OwnCertificate},
    peer_call,
    validate::{UNCHANGED, unchecked},
};
use sempre_model::{ClusterState, MemberId, Topology, observation::Database, replay::Claim};
use sempre_mysql::{Error, GroupWatch, RESTORE_ACCOUNT_CALL, Watch};
use sempre_net::RpcError;
use sempre_route::{Frontend, LostCommit};
use std::{path::Path, sync::Arc};

/// The error of a server that shuts down.
const ER_SERVER_SHUTDOWN: u16 = 1053;

#[async_trait]
impl Instance for MysqlServer {
    async fn inspect(&self) -> DataState {
        self.inspect_data()
    }

    async fn owns_data(&self) -> bool {
        let known = self.record().cluster.as_ref().and_then(|cluster| cluster.system_identifier);
        matches!(self.instance.inspect(), Ok(sempre_mysql::Data::Present(Some(marks))) if Some(marks.system_identifier) == known)
    }

    async fn log_end(&self) -> Result<sempre_model::site::LogPosition> {
        let (timeline, lsn) = self.trusted_history().await?.end();
        Ok(sempre_model::site::LogPosition { timeline, lsn })
    }

    async fn unreplicated(&self) -> Result<Option<Vec<sempre_model::unreplicated::Unreplicated>>> {
        self.unreplicated_tables().await.map(Some)
    }

    async fn execute(self: Arc<Self>, job: &Job, context: JobContext) -> Result<Outcome> {
        MysqlJob { server: self, context }.execute(job).await
    }

    async fn notify(&self, hint: Hint) {
        if !self.has_database() {
            return;
        }
        match hint {
            Hint::PeerDatabaseEnded => self.shorten_suspect_timeout().await,
            Hint::StartStalled => self.kill_failed_joiner().await,
            // A shutdown needs no checkpoint before it, and private connections are cheap.
            Hint::SwitchoverPlanned | Hint::DemotionImminent => {}
        }
    }

    async fn observer(self: Arc<Self>, _hang_ms: u64) -> Result<Box<dyn Observer>> {
        self.stop_if_locked_out().await?;
        Ok(match self.record().topology() {
            Topology::Standbys | Topology::ReplicaSet | Topology::Ndb => {
                Box::new(StandbysObserver(self.watch().await?.acknowledging(self.credentials())))
            }
            Topology::Group => {
                let watch = GroupWatch::new(&self.instance, &self.secrets()?.admin).await?;
                Box::new(GroupObserver(watch))
            }
        })
    }

    async fn probe(self: Arc<Self>) -> Result<()> {
        self.probe_connection().await
    }

    async fn log_in(&self) -> Result<()> {
        self.session().await.map(drop)
    }

    async fn is_refusal(&self, error: &anyhow::Error) -> bool {
        matches!(error.downcast_ref(), Some(Error::Server { code, .. }) if *code != ER_SERVER_SHUTDOWN)
    }

    fn auditor(self: Arc<Self>) -> Box<dyn Auditor> {
        Box::new(ServerAuditor(self, audit::Auditor::default()))
    }

    fn data_reader(self: Arc<Self>) -> Box<dyn sempre_engine::compare::DataReader> {
        Box::new(crate::compare::Reader::new(self))
    }

    async fn directories(&self) -> std::io::Result<Vec<sempre_engine::directories::Directory>> {
        let probe = async { Ok(self.instance.probe(&self.secrets()?.admin).await.map(drop)?) };
        crate::directories::list(self, probe).await
    }

    fn scrubber(self: Arc<Self>) -> Box<dyn sempre_engine::scrub::Scrubber> {
        Box::new(crate::InnodbScrubber::new(self.host.clone(), self.instance.clone()))
    }

    fn log_file(&self) -> &Path {
        &self.instance.layout.log_file
    }

    fn log_tail(&self) -> String {
        self.instance.tail_log(LOG_LINES).join(" / ")
    }

    async fn check_configuration(
        &self,
        current: &ClusterState,
        candidate: &Candidate,
    ) -> Result<bool, ActionError> {
        let name_case = |all: &std::collections::BTreeMap<String, String>| {
            all.get(crate::applications::NAME_CASE).cloned().unwrap_or("0".into())
        };
        let wanted = name_case(&candidate.parameters);
        if self.instance.flavour() == sempre_mysql::Flavour::Mysql
            && wanted != name_case(&current.parameters)
            && let Ok(mut session) = self.session().await
            && let Ok(found) = session.query("SELECT @@lower_case_table_names").await
            && found.value() != wanted
        {
            let why = "MySQL fixes `lower_case_table_names` when the database is created";
            return Err(bad_parameter(UNCHANGED, why.into()));
        }
        // Without its value, the server no longer finds its tables, or does not start.
        for (name, default) in
            [(crate::applications::NAME_CASE, "0"), ("innodb_page_size", "16384")]
        {
            if current.parameters.contains_key(name)
                && !candidate.parameters.contains_key(name)
                && let Ok(mut session) = self.session().await
                && let Ok(found) = session.query(&format!("SELECT @@{name}")).await
                && found.value() != default
            {
                let why = format!(
                    "`{name}` cannot be reset, because the data were written with {}",
                    found.value()
                );
                return Err(bad_parameter(UNCHANGED, why));
            }
        }
        if candidate.only_resets(current) {
            return Ok(true);
        }
        let mut changed = candidate.changed_parameters(current);
        // The server does not start with the collation of another character set.
        if changed.contains_key("character_set_server")
            && let Some((name, value)) = candidate.parameters.get_key_value("collation_server")
        {
            changed.insert(name.clone(), value.clone());
        }
        match self.instance.unreadable(&changed).await.map_err(unchecked)? {
            Some(why) => Err(bad_parameter(UNCHANGED, why)),
            None => Ok(true),
        }
    }

    async fn libraries(&self) -> Result<Vec<std::path::PathBuf>> {
        let mut session = self.session().await?;
        let libraries = session.libraries().await;
        session.close().await;
        Ok(libraries?)
    }

    async fn check_restart(&self) -> Result<()> {
        let mut candidates =
            vec![self.parameters(&self.record()), self.configuration.started_with()];
        candidates.dedup();
        Ok(self.instance.check_restart(&candidates).await?)
    }

    async fn apply_rotation(&self, state: &ClusterState) -> Result<()> {
        crate::rotation::apply(self, state).await
    }

    fn certificate_for_router(&self) -> Option<OwnCertificate> {
        let files = self.inherited.certificate.clone()?.into();
        Some(OwnCertificate { files, key_error: None, blocker: None })
    }

    async fn create_account(&self, account: &sempre_api::application::Account) -> Result<bool> {
        crate::applications::create_account(self.session().await?, account).await
    }

    async fn drop_drill_account(&self) -> Result<()> {
        crate::applications::drop_drill_account(self.session().await?).await
    }

    async fn open_work(&self) -> Result<Vec<sempre_model::drain::OpenWork>> {
        let mut session = self.session().await?;
        let found = session.open_work().await?;
        session.close().await;
        Ok(found)
    }

    async fn counters(&self) -> Result<Counters> {
        let mut session = self.session().await?;
        let status = session.query("SHOW GLOBAL STATUS LIKE 'Threads_connected'").await?;
        Ok(Counters { commits: None, connections: status.get("Value").parse()? })
    }

    fn configuration_error(&self) -> Option<String> {
        self.configuration.error()
    }

    fn backup_spec(
        &self,
        state: &ClusterState,
        primary: Option<&MemberId>,
        logs_in: bool,
    ) -> Option<ServerSpec> {
        let secrets = &state.cluster.as_ref()?.secrets;
        let primary = match primary {
            Some(name) => Some(Primary::of(state.member_of_any_site(name)?)),
            None => None,
        };
        let server = sempre_backup_mysql::MysqlServer {
            engine: state.engine(),
            topology: state.topology(),
            me: self.instance.me.clone(),
            node: self.instance.node,
            bin_dir: self.config.mariadb.bin_dir.clone(),
            layout: self.instance.layout.clone(),
            port: self.instance.port,
            admin_password: if logs_in { secrets.admin.clone() } else { String::new() },
            replication_password: secrets.replication.clone(),
            primary,
        };
        ServerSpec::encode(&server).ok()
    }

    fn allows_other_site(&self, method: &str) -> bool {
        [COPY, HISTORY, LACKS, CLONE_OBSTACLE, VERSION].contains(&method)
    }

    async fn peer_call(
        &self,
        method: &str,
        from: &MemberId,
        body: &[u8],
    ) -> Option<Result<Bytes, RpcError>> {
        let answer = match method {
            COPY | HISTORY | GROUP | RESTORE_ACCOUNT_CALL if !self.has_database() => {
                Err(anyhow!("this member has no database"))
            }
            COPY => {
                return Some(async { self.serve_chunk(from, &peer_call::read(body)?).await }.await);
            }
            HISTORY => self.serve_history().await,
            LACKS | CLONE_OBSTACLE => self.serve_lacks(method, body).await,
            VERSION => self.serve_version().await,
            ADMIT => self.serve_admit(from).await,
            LINEAGE => self.serve_lineage().await,
            TRANSFER => self.serve_transfer(body).await,
            GROUP => self.serve_group().await,
            routing::ACCOUNTS => {
                async { routing::serve_accounts(self.session().await?, body).await }.await
            }
            routing::STORED_CODE => {
                async { routing::serve_stored_code(self.session().await?, body).await }.await
            }
            RESTORE_ACCOUNT_CALL => self.serve_restore_account(body).await,
            _ => return None,
        };
        Some(answer.map_err(|error| RpcError::Failed(format!("{error:#}"))))
    }

    fn frontend(self: Arc<Self>, options: RouteOptions) -> Arc<dyn Frontend> {
        routing::member_frontend(self.host.clone(), self.instance.clone(), options)
    }

    /// The source keeps its binary logs by age, so `positions` has no use.
    async fn observe_source(
        &self,
        _positions: Option<&std::collections::BTreeMap<sempre_model::MemberId, sempre_model::Lsn>>,
    ) -> Result<Option<sempre_engine::unmanaged::SourceState>> {
        self.source_state().await.map(Some)
    }

    async fn has_committed(&self, lost: &LostCommit, same_primary: bool) -> Result<Option<bool>> {
        let database = (&self.instance, &*self.secrets()?.admin);
        Ok(self.traces.has(database, lost.trace, lost.age(), same_primary).await?)
    }

    async fn confirms_replay(&self, claim: &Claim) -> Result<bool> {
        self.is_unchanged_since(claim).await
    }
}

struct StandbysObserver(Watch);

#[async_trait]
impl Observer for StandbysObserver {
    async fn observe(&mut self) -> Result<Database> {
        Ok(self.0.observe().await?)
    }
}

struct GroupObserver(GroupWatch);

#[async_trait]
impl Observer for GroupObserver {
    async fn observe(&mut self) -> Result<Database> {
        Ok(self.0.observe().await?)
    }
}

struct ServerAuditor(Arc<MysqlServer>, audit::Auditor);

#[async_trait]
impl Auditor for ServerAuditor {
    async fn audit(&mut self) -> Result<Audit> {
        self.1.audit(&self.0).await
    }
}
