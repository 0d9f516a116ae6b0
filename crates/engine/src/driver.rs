//! The part of an engine that needs no running server.

use crate::compare::DataReader;
use crate::server_settings::{Advice, NewCluster, SettingsPlan};
use crate::{
    Host, Instance, Reader, RouteOption, RouteOptions, demo::Demo, tools::Tools,
    unmanaged::PreparedSource,
};
use anyhow::Result;
use async_trait::async_trait;
use sempre_api::ActionError;
use sempre_backup_jobs::{BackupEngine, ClusterSettings, ScratchServer};
use sempre_member::Config;
use sempre_model::{
    Engine, Generation, Lsn, Policy, Timeline, Topology, cluster_state::Secrets, command::Change,
    observation::Database, rotation::Secret,
};
use sempre_route::Frontend;
use std::sync::Arc;

/// Returns the driver of an engine. The binary supplies this function.
pub type Registry = fn(Engine) -> crate::OptionalDriver;

/// The form in which the cluster state holds a database parameter.
#[derive(Debug)]
pub struct StoredParameter {
    /// The value, or `None` if sempre enforces the requested value anyway.
    pub value: Option<String>,
    /// How the value differs from the requested one, for the user.
    pub note: Option<String>,
}

/// The cluster that `init --from-backup` is about to create on restored data.
#[derive(Debug)]
pub struct RestoredCluster {
    /// The identifier in the repository. The cluster must keep it to write there.
    pub system_identifier: u64,
    /// The lowest generation that the repository has not seen.
    pub generation: Generation,
    /// The original may still run, so the cluster must not repeat its scheduled jobs.
    pub is_copy: bool,
    /// The original's settings, or the defaults if the repository has none.
    pub settings: ClusterSettings,
}

impl RestoredCluster {
    /// The change that sets the original's database parameters, if it had any.
    pub fn parameter_change(&self) -> Option<Change> {
        let saved = self.settings.parameters.clone();
        let parameters = saved.into_iter().map(|(name, value)| (name, Some(value))).collect();
        (!self.settings.parameters.is_empty()).then_some(Change::SetParameters { parameters })
    }
}

/// A database engine. Each engine has one static driver.
#[async_trait]
pub trait Driver: Send + Sync {
    /// The engine that this driver implements.
    fn engine(&self) -> Engine;

    /// Opens the database of a member, without starting it. A witness has no server and may lack
    /// the binaries; its instance only connects to other members. The witness of a replica set is
    /// the exception: it runs an arbiter.
    fn open(&self, host: Arc<Host>) -> Result<Arc<dyn Instance>>;

    /// Finds the server's binaries, and describes their version and location. `major` is the major
    /// version of the cluster, if it is known.
    fn installation(&self, config: &Config, major: Option<u32>) -> Result<String>;

    /// Checks that this member's binaries can replicate from a cluster of version `major`.
    fn check_major_version(&self, config: &Config, major: u32) -> Result<()> {
        self.installation(config, Some(major)).map(drop)
    }

    /// Checks the unmanaged server that `uri` names, and creates the cluster's accounts on it.
    async fn prepare_source(
        &self,
        _config: &Config,
        _uri: &str,
        _secrets: &Secrets,
    ) -> Result<PreparedSource> {
        let why = format!("an unmanaged {} server cannot be followed", self.engine().name());
        let next = "Adopt it with `sempre init`, and pair the sites with `sempre site token`.";
        Err(sempre_api::codes::ENGINE_CANNOT.error("no cluster was created", why).next(next).into())
    }

    /// Checks that the database can have the accounts of this member.
    fn check_member(&self, _member: &sempre_model::Member) -> Result<(), String> {
        Ok(())
    }

    /// Checks that a data member with this much memory can run with these parameters.
    fn check_memory(
        &self,
        _parameters: &crate::member_settings::Parameters,
        _machine_bytes: u64,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Checks the parameters of a new cluster with the binaries of its first member.
    async fn check_first_parameters(
        &self,
        _config: &Config,
        _parameters: &crate::member_settings::Parameters,
    ) -> Result<()> {
        Ok(())
    }

    /// Why a server with the version number `recipient` cannot be a clone of one with `donor`.
    fn clone_refusal(&self, _recipient: u32, _donor: u32) -> Option<String> {
        None
    }

    /// The major version of a running server, if it can differ from the one that the cluster state
    /// records. It does for an engine that is upgraded one member at a time.
    fn major_version(&self, _version_num: u32) -> Option<u32> {
        None
    }

    /// Checks the server that `init` would adopt, and describes the import of its configuration.
    /// The result is empty if there is nothing to report. The server and its files are not changed.
    async fn preview_adoption(&self, _config: &Config) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// The parameters with which the first server of a new cluster keeps its own values, and the
    /// settings that its adoption changes. Nothing is changed or created.
    async fn plan_settings(&self, _cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
        Ok(SettingsPlan::default())
    }

    /// The changes of parameters that `sempre doctor` can propose.
    fn setting_advice(&self) -> &'static [Advice] {
        &[]
    }

    /// The value that a parameter gets instead of being removed. Without the parameter, the server
    /// would have a default of sempre that can harm other programs.
    fn value_after_reset(&self, _name: &str) -> Option<&'static str> {
        None
    }

    /// Prepares the data directory that `init --from-backup` has restored, so that the first start
    /// adopts it. The original's passwords are unknown. Returns changes to the new cluster's state.
    async fn prepare_restored(
        &self,
        _config: &Config,
        _cluster: &RestoredCluster,
    ) -> Result<Vec<Change>> {
        Ok(Vec::new())
    }

    /// How the operator of a new cluster logs in as its administrator, if that takes a password.
    fn login_advice(&self, _config: &Config) -> Option<String> {
        None
    }

    /// The policy of a new cluster. `names_client_tls` is true if the operator sets `client_tls`.
    fn initial_policy(&self, _names_client_tls: bool) -> Policy {
        Policy::default()
    }

    /// The name under which a parameter is stored. All spellings that the server accepts give the
    /// same name.
    fn parameter_name(&self, name: &str) -> String;

    /// The stored form of a parameter, or the reason why the cluster may not set it.
    fn stored_parameter(&self, name: &str, value: &str) -> Result<StoredParameter, String>;

    /// Like [`Self::stored_parameter`], for a value that applies to one member only.
    fn member_parameter(&self, name: &str, value: &str) -> Result<Option<String>, String>;

    /// The value to store for a parameter from Patroni's configuration, or the reason to ignore it.
    fn patroni_parameter(&self, _name: &str, value: &str) -> Result<String, String> {
        Ok(value.to_owned())
    }

    /// The error for a parameter that was refused.
    fn bad_parameter(&self, what: &str, why: String) -> ActionError;

    /// Checks the syntax of a `pg_hba.conf` line. It is called only if the engine has such rules.
    fn check_hba_line(&self, _line: &str) -> Result<(), String> {
        Ok(())
    }

    /// How far a standby has flushed the primary's `timeline`, by the standby's own observation.
    /// `None` if the primary's observation already has that position.
    fn standby_position(&self, _standby: &Database, _timeline: Timeline) -> Option<Lsn> {
        None
    }

    /// Why the engine's routing does not support an option. `None` if it does.
    fn unsupported_route_option(&self, option: RouteOption) -> Option<&'static str>;

    /// The protocol handler of a standalone router.
    fn frontend(&self, options: RouteOptions, reader: Option<Reader>) -> Arc<dyn Frontend>;

    /// The backup implementation.
    fn backup(&self) -> &'static dyn BackupEngine;

    /// Reads the private server of a drill. `version_num` is that of its backup. The reader need not
    /// know positions.
    fn restored_reader(&self, server: &dyn ScratchServer, version_num: u32) -> Box<dyn DataReader>;

    /// Why `sempre rotate` cannot replace a secret without downtime. `None` if it can.
    fn cannot_rotate(&self, secret: Secret, _topology: Topology) -> Option<&'static str> {
        (secret != Secret::Token).then_some("the engine does not support it")
    }

    /// The steps of a first use.
    fn applications(&self) -> &dyn crate::applications::Applications;

    /// The steps of `sempre leave`. `None` if a member's data cannot become a stand-alone server.
    fn departure(&self) -> Option<&dyn crate::departure::Departure> {
        None
    }

    /// The programs that come with the database.
    fn tools(&self) -> &dyn Tools;

    /// The client side of `sempre demo`.
    fn demo(&self) -> &dyn Demo;
}
