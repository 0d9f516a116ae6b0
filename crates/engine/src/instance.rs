//! The database on one member, as the agent sees it.

use crate::{AgentSnapshot, DataState, Findings, Job, JobContext, Outcome, RouteOptions};
use anyhow::{Result, bail};
use async_trait::async_trait;
use bytes::Bytes;
use sempre_api::{Action, ActionError};
use sempre_backup_jobs::ServerSpec;
use sempre_consensus::Consensus;
use sempre_model::{
    ClusterState, MemberId,
    observation::Database,
    replay::{Claim, SequenceValue},
    text::abridged,
    unreplicated::Unreplicated,
};
use sempre_net::RpcError;
use sempre_route::{Access, Frontend, Login, LostCommit};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::Path, sync::Arc};
use tokio::sync::watch;

/// The number of lines in [`Instance::log_tail`].
pub const LOG_LINES: usize = 5;

/// The database on one member. A method with a default is optional.
#[async_trait]
pub trait Instance: Send + Sync {
    /// Prepares the instance before the first job. It is not called on a witness.
    async fn initialize(&self) {}

    /// Examines the data directory.
    async fn inspect(&self) -> DataState;

    /// Whether the data directory is known to hold this cluster's data. Only then is a server
    /// killed that runs there without the guard.
    async fn owns_data(&self) -> bool;

    /// The objects whose contents only the running server has. It is called every few seconds, and
    /// before a switchover or a join. `None` if the observations report them instead.
    async fn unreplicated(&self) -> Result<Option<Vec<Unreplicated>>> {
        Ok(None)
    }

    /// The objects of an unmanaged source whose contents the members do not get.
    async fn source_unreplicated(&self) -> Result<Vec<Unreplicated>> {
        Ok(Vec::new())
    }

    /// Reads the end of the log from the files of the stopped server, and adds nothing to that log.
    /// The result may include a last transaction that recovery will discard.
    async fn log_end(&self) -> Result<sempre_model::site::LogPosition>;

    /// Like [`Instance::log_end`], but a log that does not match `sample` ends at zero.
    async fn common_log_end(
        &self,
        _sample: Option<sempre_model::rollback::LogSample>,
    ) -> Result<sempre_model::site::LogPosition> {
        self.log_end().await
    }

    /// Executes a job. The caller drops the future when the job is obsolete, so a job must leave
    /// nothing half done that the next one would not repair.
    async fn execute(self: Arc<Self>, job: &Job, context: JobContext) -> Result<Outcome>;

    /// Returns when a clean shutdown has written all data and only waits for something dispensable.
    /// The server is then stopped immediately.
    async fn shutdown_stalls(&self) {
        std::future::pending().await
    }

    /// Reacts to an event for which no job exists.
    async fn notify(&self, hint: Hint);

    /// Runs the engine's own periodic work until the agent stops. It is not called on a witness
    /// without a server or an NDB node.
    async fn run_background(self: Arc<Self>, _cluster: ClusterHandle) {}

    /// The state of the member's NDB nodes, once it is known. Does not block.
    fn ndb_report(&self) -> Option<sempre_model::ndb::NdbReport> {
        None
    }

    /// Stops the processes that the instance runs beside the server. The server has stopped, and the
    /// member is stopping.
    async fn stop_nodes(&self) {}

    /// Returns the state of an unmanaged source, or `None` if it is not a primary. With
    /// `positions`, the source is also made to retain the log that these members lack.
    async fn observe_source(
        &self,
        _positions: Option<&std::collections::BTreeMap<MemberId, sempre_model::Lsn>>,
    ) -> Result<Option<crate::unmanaged::SourceState>> {
        Ok(None)
    }

    /// Opens a connection for observations. The server counts as hung after `hang_ms`.
    async fn observer(self: Arc<Self>, hang_ms: u64) -> Result<Box<dyn Observer>>;

    /// Succeeds if the server answers a new connection, even with a refusal.
    async fn probe(self: Arc<Self>) -> Result<()>;

    /// Logs in as the agent, and disconnects.
    async fn log_in(&self) -> Result<()>;

    /// Whether a server that is neither starting nor stopping returned this error.
    async fn is_refusal(&self, error: &anyhow::Error) -> bool;

    /// Creates the state of the periodic audit.
    fn auditor(self: Arc<Self>) -> Box<dyn Auditor>;

    /// Creates a reader for a comparison of the members' data.
    fn data_reader(self: Arc<Self>) -> Box<dyn crate::compare::DataReader>;

    /// Creates the checks of the member's files.
    fn scrubber(self: Arc<Self>) -> Box<dyn crate::scrub::Scrubber>;

    /// The directories to which the server writes, whether it runs or not. It is called every few
    /// seconds, also on a witness. While it fails or hangs, the last list stays in use.
    async fn directories(&self) -> std::io::Result<Vec<crate::directories::Directory>>;

    /// The server's log.
    fn log_file(&self) -> &Path;

    /// The last [`LOG_LINES`] lines of the server's log, as one line.
    fn log_tail(&self) -> String;

    /// Checks a configuration with the server binary. Returns false if that is not possible here.
    /// It is not called on a witness.
    async fn check_configuration(
        &self,
        current: &ClusterState,
        candidate: &Candidate,
    ) -> Result<bool, ActionError>;

    /// Fails if the running server would not start again with the installed programs and its
    /// configuration files. A server that can fall back to earlier parameters passes. The check
    /// leaves the running server alone.
    async fn check_restart(&self) -> Result<()>;

    /// The libraries of the extensions or plugins that are installed in the running server. It is
    /// called every few seconds.
    async fn libraries(&self) -> Result<Vec<std::path::PathBuf>> {
        Ok(Vec::new())
    }

    /// Whether the server's replication error says that it cannot load a part of its programs.
    fn is_load_error(&self, _replication_error: &str) -> bool {
        false
    }

    /// Notes about local settings that override the parameters which an action changes.
    fn override_notes(&self, _action: &Action) -> Vec<String> {
        Vec::new()
    }

    /// Why the server did not start with the cluster's current configuration. Does not block.
    fn configuration_error(&self) -> Option<String>;

    /// Succeeds when the running server has the secrets of the rotation's current phase. The
    /// member's certificate files are already written. It is called until it succeeds, and its
    /// error tells the operator what the rotation waits for.
    async fn apply_rotation(&self, _state: &ClusterState) -> Result<()> {
        Ok(())
    }

    /// Whether the server presents a certificate of the administrator's.
    fn has_own_certificate(&self) -> bool {
        false
    }

    /// The administrator's certificate, which the router presents too. It may read files.
    fn certificate_for_router(&self) -> Option<crate::applications::OwnCertificate> {
        None
    }

    /// Creates a user and its database on this primary, as far as they are missing. Returns whether
    /// the user is new. The caller has checked the names.
    async fn create_account(&self, account: &sempre_api::application::Account) -> Result<bool>;

    /// Drops the user and the database of a failover drill on this primary.
    async fn drop_drill_account(&self) -> Result<()>;

    /// The sessions of the running server that a planned change may have to wait for.
    async fn open_work(&self) -> Result<Vec<sempre_model::drain::OpenWork>> {
        Ok(Vec::new())
    }

    /// Reads the counters for the console's graphs.
    async fn counters(&self) -> Result<crate::applications::Counters>;

    /// Describes this server for a backup worker, with the connection to `primary` if one is given.
    /// A witness needs a description too, because it can archive the primary's log. The
    /// description has the agent's password only if the worker `logs_in` to the local server.
    fn backup_spec(
        &self,
        _state: &ClusterState,
        _primary: Option<&MemberId>,
        _logs_in: bool,
    ) -> Option<ServerSpec> {
        None
    }

    /// Whether members of the other site may use this peer call of the engine.
    fn allows_other_site(&self, _method: &str) -> bool {
        false
    }

    /// Answers a peer call of the engine. `None` if the method is not one of the engine's.
    async fn peer_call(
        &self,
        _method: &str,
        _from: &MemberId,
        _body: &[u8],
    ) -> Option<Result<Bytes, RpcError>> {
        None
    }

    /// The protocol handler of this member's routed ports.
    fn frontend(self: Arc<Self>, options: RouteOptions) -> Arc<dyn Frontend>;

    /// The access rules of a member's server for one login, or for any.
    async fn access(&self, _member: &MemberId, _login: Option<&Login>) -> Result<Access> {
        bail!("the engine has no host-based access rules")
    }

    /// Whether the primary has committed a transaction whose COMMIT got no answer. `None` if that
    /// is unknown. `same_primary` is true if the COMMIT was sent in the current generation.
    async fn has_committed(&self, _lost: &LostCommit, _same_primary: bool) -> Result<Option<bool>> {
        Ok(None)
    }

    /// Whether this primary has every commit of the claim's primary, and no other. The caller has
    /// checked that it is the primary of the next generation.
    async fn confirms_replay(&self, _claim: &Claim) -> Result<bool> {
        Ok(false)
    }

    /// Whether this primary is certain never to issue a value that its predecessor issued.
    fn is_reserved(&self, _value: &SequenceValue) -> bool {
        false
    }

    /// Whether a server process waits for the synchronous standbys. `None` if that is unknown.
    async fn waits_for_standbys(&self, _process: u32) -> Option<bool> {
        None
    }
}

/// An event that lets an engine act sooner or prepare for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint {
    /// This member is the primary, and the warm-up for a switchover has begun.
    SwitchoverPlanned,
    /// The primary is about to be demoted, and a standby to be promoted.
    DemotionImminent,
    /// The database of another member has crashed.
    PeerDatabaseEnded,
    /// The server has been starting for a long time and has never answered.
    StartStalled,
}

/// A connection on which the agent observes the server.
#[async_trait]
pub trait Observer: Send {
    /// Reads the role and the positions of the server.
    async fn observe(&mut self) -> Result<Database>;

    /// Whether the connection can be used again after this error.
    fn survives(&self, _error: &anyhow::Error) -> bool {
        false
    }
}

/// The periodic audit of a running server.
#[async_trait]
pub trait Auditor: Send {
    /// Checks the server, and repairs what the agent can repair.
    async fn audit(&mut self) -> Result<Audit>;
}

/// The result of one audit.
#[derive(Debug, Default)]
pub struct Audit {
    /// What the audit found.
    pub findings: Findings,
    /// The repairs that were made, as rule and text. Each becomes a cluster event.
    pub repairs: Vec<(&'static str, String)>,
    /// The control loop must write and reload the configuration.
    pub rewrite: bool,
    /// The changes of the cluster state that the findings require.
    pub propose: Vec<sempre_model::command::Change>,
}

/// The configuration that would result from a change. Members send it to each other.
#[derive(Serialize, Deserialize)]
pub struct Candidate {
    /// All database parameters.
    pub parameters: BTreeMap<String, String>,
    /// All `pg_hba.conf` lines.
    pub hba: Vec<String>,
}

impl Candidate {
    /// The parameters that are new or have another value.
    pub fn changed_parameters(&self, current: &ClusterState) -> BTreeMap<String, String> {
        let mut changed = self.parameters.clone();
        changed.retain(|name, value| current.parameters.get(name) != Some(value));
        changed
    }

    /// Whether the change only returns to defaults.
    pub fn only_resets(&self, current: &ClusterState) -> bool {
        self.changed_parameters(current).is_empty()
            && (self.hba.is_empty() || self.hba == current.hba)
    }
}

/// Access to the cluster for [`Instance::run_background`].
#[derive(Clone)]
pub struct ClusterHandle {
    /// Takes proposals.
    pub consensus: Arc<dyn Consensus>,
    /// The control loop's latest state.
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
}

/// The first five names for a warning, and the number of the others. Warnings travel with every
/// heartbeat.
pub fn short_list(names: &[String]) -> String {
    const LISTED_MAX: usize = 5;
    abridged(names, LISTED_MAX)
}
