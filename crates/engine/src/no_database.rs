//! The driver of `--engine none`. Its only member runs like a witness: it has no server and no router.

use crate::{
    Auditor, Candidate, DataState, Driver, Hint, Host, Instance, Job, JobContext, Observer,
    Outcome, Reader, RouteOption, RouteOptions, StoredParameter,
    applications::{Applications, Counters, DrillSession, ExistingServer, InitOptions, Packaging},
    compare::DataReader,
    demo::Demo,
    tools::{Endpoint, QueryClient, Tools},
};
use anyhow::{Result, bail};
use async_trait::async_trait;
use sempre_api::{Action, ActionError, application::Account, codes};
use sempre_backup_jobs::{BackupEngine, ScratchServer};
use sempre_member::{Config, Inherited};
use sempre_model::{ClusterState, Engine, site::LogPosition};
use sempre_route::Frontend;
use std::{collections::BTreeMap, net::SocketAddr, path::Path, process::Command, sync::Arc};

const WHY: &str = "this machine has no database";

/// The driver and the instance.
pub struct NoDatabase;

/// Refuses a request that needs a database, unless the engine has one.
pub fn expect_database(engine: Engine) -> Result<(), ActionError> {
    let next =
        "Name a file set with --files or an image with --images, or see `sempre backup --help`.";
    engine
        .has_database()
        .then_some(())
        .ok_or_else(|| codes::ENGINE_CANNOT.error("nothing was done", WHY).next(next))
}

/// Whether an action concerns a database, or further members.
pub(crate) fn needs_database(action: &Action) -> bool {
    !matches!(
        action,
        Action::Pause
            | Action::Resume
            | Action::Reload
            | Action::SetPolicy(_)
            | Action::Together(_)
            | Action::Webhook(_)
            | Action::Access(_)
            | Action::Rotate(_)
            | Action::Operation(sempre_api::operations::OperationRequest::Cancel { .. })
    )
}

impl Driver for NoDatabase {
    fn engine(&self) -> Engine {
        Engine::None
    }

    fn open(&self, _: Arc<Host>) -> Result<Arc<dyn Instance>> {
        Ok(Arc::new(Self))
    }

    fn installation(&self, _: &Config, _: Option<u32>) -> Result<String> {
        Ok(WHY.into())
    }

    fn parameter_name(&self, name: &str) -> String {
        name.into()
    }

    fn stored_parameter(&self, _: &str, _: &str) -> Result<StoredParameter, String> {
        Err(WHY.into())
    }

    fn member_parameter(&self, _: &str, _: &str) -> Result<Option<String>, String> {
        Err(WHY.into())
    }

    fn bad_parameter(&self, what: &str, why: String) -> ActionError {
        codes::ENGINE_CANNOT.error(what, why)
    }

    fn unsupported_route_option(&self, _: RouteOption) -> Option<&'static str> {
        Some(WHY)
    }

    fn frontend(&self, _: RouteOptions, _: Option<Reader>) -> Arc<dyn Frontend> {
        unreachable!("a router does not accept this engine")
    }

    fn backup(&self) -> Option<&'static dyn BackupEngine> {
        Some(&sempre_backup_jobs::NoDatabase)
    }

    fn restored_reader(&self, _: &dyn ScratchServer, _: u32) -> Box<dyn DataReader> {
        unreachable!("this engine starts no server")
    }

    fn applications(&self) -> &dyn Applications {
        self
    }

    fn tools(&self) -> &dyn Tools {
        self
    }

    fn demo(&self) -> &dyn Demo {
        unreachable!("the demo does not accept this engine")
    }
}

#[async_trait]
impl Instance for NoDatabase {
    async fn inspect(&self) -> DataState {
        unreachable!("{WHY}")
    }

    fn auditor(self: Arc<Self>) -> Box<dyn Auditor> {
        unreachable!("{WHY}")
    }

    fn data_reader(self: Arc<Self>) -> Box<dyn DataReader> {
        unreachable!("{WHY}")
    }

    fn frontend(self: Arc<Self>, _: RouteOptions) -> Arc<dyn Frontend> {
        unreachable!("{WHY}")
    }

    async fn log_end(&self) -> Result<LogPosition> {
        bail!(WHY)
    }

    async fn execute(self: Arc<Self>, _: &Job, _: JobContext) -> Result<Outcome> {
        bail!(WHY)
    }

    async fn observer(self: Arc<Self>, _: u64) -> Result<Box<dyn Observer>> {
        bail!(WHY)
    }

    async fn probe(self: Arc<Self>) -> Result<()> {
        bail!(WHY)
    }

    async fn log_in(&self) -> Result<()> {
        bail!(WHY)
    }

    async fn create_account(&self, _: &Account) -> Result<bool> {
        bail!(WHY)
    }

    async fn drop_drill_account(&self) -> Result<()> {
        bail!(WHY)
    }

    async fn counters(&self) -> Result<Counters> {
        bail!(WHY)
    }

    async fn owns_data(&self) -> bool {
        false
    }

    async fn is_refusal(&self, _: &anyhow::Error) -> bool {
        false
    }

    async fn notify(&self, _: Hint) {}

    fn log_file(&self) -> &Path {
        Path::new("/dev/null")
    }

    fn log_tail(&self) -> String {
        String::new()
    }

    async fn check_configuration(
        &self,
        _: &ClusterState,
        _: &Candidate,
    ) -> Result<bool, ActionError> {
        Ok(false)
    }

    fn configuration_error(&self) -> Option<String> {
        None
    }
}

#[async_trait]
impl Applications for NoDatabase {
    fn packaging(&self) -> Packaging {
        Packaging { port: 0, socket: None, servers: Vec::new() }
    }

    async fn existing_server(&self, _: &Config) -> Result<Option<ExistingServer>> {
        Ok(None)
    }

    async fn init_settings(
        &self,
        _: &Config,
        _: &InitOptions,
    ) -> Result<(Inherited, BTreeMap<String, String>)> {
        bail!(WHY)
    }

    async fn drill_session(&self, _: SocketAddr, _: &Account) -> Result<Box<dyn DrillSession>> {
        bail!(WHY)
    }
}

impl Tools for NoDatabase {
    fn system_user(&self) -> &'static str {
        sempre_member::config::OWN_USER
    }

    fn start_command(&self, _: &str) -> String {
        String::new()
    }

    fn set_environment(&self, _: &mut Command, _: Endpoint<'_>) {}

    fn query_client(&self) -> Result<&dyn QueryClient, &'static str> {
        Err(WHY)
    }
}
