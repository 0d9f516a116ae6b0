//! The [`Driver`] implementation for PostgreSQL.

use crate::{PostgresServer, configuration, routing, server_settings};
use anyhow::Result;
use async_trait::async_trait;
use sempre_api::{ActionError, codes};
use sempre_backup_jobs::{BackupEngine, ScratchServer};
use sempre_decide::restart::STANDBYS_FIRST_ON_INCREASE;
use sempre_engine::{
    Driver, Host, Instance, Reader, RouteOption, RouteOptions, StoredParameter,
    compare::DataReader,
    demo::Demo,
    member_settings::must_be_equal,
    server_settings::{Advice, NewCluster, SettingsPlan},
    tools::Tools,
};
use sempre_member::Config;
use sempre_model::{Engine, Policy};
use sempre_model::{Topology, rotation::Secret};
use sempre_postgres::parameters::{self, Stored};
use sempre_route::Frontend;
use std::sync::Arc;

/// The driver for PostgreSQL.
pub static POSTGRESQL: PostgresDriver = PostgresDriver;

/// The parameters on which replication, durability or the members' view of each other depends,
/// besides [`STANDBYS_FIRST_ON_INCREASE`].
const SAME_ON_ALL_MEMBERS: [&str; 10] = [
    "max_replication_slots",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_key_file",
    "synchronous_commit",
    "track_commit_timestamp",
    "wal_level",
];

/// The type of [`POSTGRESQL`].
pub struct PostgresDriver;

#[async_trait]
impl Driver for PostgresDriver {
    fn engine(&self) -> Engine {
        Engine::Postgresql
    }

    fn cannot_rotate(&self, _secret: Secret, _topology: Topology) -> Option<&'static str> {
        None
    }

    fn open(&self, host: Arc<Host>) -> Result<Arc<dyn Instance>> {
        Ok(Arc::new(PostgresServer::open(host)?))
    }

    fn installation(&self, config: &Config, major: Option<u32>) -> Result<String> {
        let found = sempre_postgres::Installation::find(config.postgres.bin_dir.as_deref(), major)?;
        let found = found.tested_or(config.postgres.allow_untested_version)?;
        Ok(format!("PostgreSQL {} in {}", found.major, found.bin_dir.display()))
    }

    async fn prepare_source(
        &self,
        config: &Config,
        uri: &str,
        secrets: &sempre_model::cluster_state::Secrets,
    ) -> Result<sempre_engine::unmanaged::PreparedSource> {
        crate::unmanaged::prepare(config, uri, secrets).await
    }

    async fn preview_adoption(&self, config: &Config) -> Result<Vec<String>> {
        configuration::preview_adoption(config).await
    }

    async fn plan_settings(&self, cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
        server_settings::plan(cluster).await
    }

    fn setting_advice(&self) -> &'static [Advice] {
        &server_settings::ADVICE
    }

    fn initial_policy(&self, names_client_tls: bool) -> Policy {
        Policy { route_tls: !names_client_tls, ..Policy::default() }
    }

    fn parameter_name(&self, name: &str) -> String {
        name.trim().to_ascii_lowercase()
    }

    fn stored_parameter(&self, name: &str, value: &str) -> Result<StoredParameter, String> {
        let stored = parameters::stored(name, &parameters::unquote(value));
        let Stored { value, note } = stored.map_err(|error| error.to_string())?;
        Ok(StoredParameter { value, note })
    }

    fn member_parameter(&self, name: &str, value: &str) -> Result<Option<String>, String> {
        if name == sempre_postgres::APPLY_DELAY {
            return Err(format!(
                "`{name}` would delay commits and failovers; use the tag `replay_delay_ms`"
            ));
        }
        if SAME_ON_ALL_MEMBERS.contains(&name) || STANDBYS_FIRST_ON_INCREASE.contains(&name) {
            return Err(must_be_equal(name));
        }
        Ok(self.stored_parameter(name, value)?.value)
    }

    fn patroni_parameter(&self, name: &str, value: &str) -> Result<String, String> {
        sempre_postgres::patroni::parameter_value(name, value)
    }

    fn bad_parameter(&self, what: &str, why: String) -> ActionError {
        codes::BAD_PARAMETER.error(what, why)
    }

    fn check_hba_line(&self, line: &str) -> Result<(), String> {
        sempre_postgres::check_hba_line(line).map_err(|error| error.to_string())
    }

    fn unsupported_route_option(&self, option: RouteOption) -> Option<&'static str> {
        (option == RouteOption::AskPasswords)
            .then_some("PostgreSQL sessions migrate without the password")
    }

    fn frontend(&self, options: RouteOptions, reader: Option<Reader>) -> Arc<dyn Frontend> {
        routing::standalone_frontend(options, reader)
    }

    fn restored_reader(&self, server: &dyn ScratchServer, version_num: u32) -> Box<dyn DataReader> {
        Box::new(crate::compare::Reader::restored(server.socket(), version_num / 10_000))
    }

    fn backup(&self) -> &'static dyn BackupEngine {
        &sempre_backup_postgres::PostgresBackup
    }

    fn departure(&self) -> Option<&dyn sempre_engine::departure::Departure> {
        Some(self)
    }

    fn applications(&self) -> &dyn sempre_engine::applications::Applications {
        self
    }

    fn tools(&self) -> &dyn Tools {
        self
    }

    fn demo(&self) -> &dyn Demo {
        self
    }
}
