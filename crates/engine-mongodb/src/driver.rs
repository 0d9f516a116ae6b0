//! The [`Driver`] implementation for MongoDB.

use crate::{
    Server, adopt,
    relay::Relay,
    server::{ADMIN, PASSWORD_FILE, own_dir},
    settings,
};
use anyhow::Result;
use async_trait::async_trait;
use sempre_api::{ActionError, codes};
use sempre_engine::{
    BackupEngine, Driver, Host, Instance, Reader, RestoredCluster, RouteOption, RouteOptions,
    ScratchServer, StoredParameter,
    compare::DataReader,
    demo::Demo,
    member_settings::must_be_equal,
    server_settings::{NewCluster, SettingsPlan},
    tools::Tools,
};
use sempre_member::{Config, MemberDir};
use sempre_model::Engine;
use sempre_model::{Topology, command::Change, rotation::Secret};
use sempre_route::Frontend;
use std::sync::Arc;

/// The driver for MongoDB.
pub static MONGODB: MongoDriver = MongoDriver;

/// The settings on which the members must agree to replicate.
const SAME_ON_ALL_MEMBERS: [&str; 3] = [
    settings::TLS_MODE,
    "replication.enableMajorityReadConcern",
    "setParameter.authenticationMechanisms",
];

/// The type of [`MONGODB`].
pub struct MongoDriver;

#[async_trait]
impl Driver for MongoDriver {
    fn engine(&self) -> Engine {
        Engine::Mongodb
    }

    fn cannot_rotate(&self, secret: Secret, _topology: Topology) -> Option<&'static str> {
        (secret == Secret::ReplicationPassword)
            .then_some("it is the key of the replica set, which MongoDB reads only at startup")
    }

    fn open(&self, host: Arc<Host>) -> Result<Arc<dyn Instance>> {
        Ok(Arc::new(Server::open(host)?))
    }

    fn installation(&self, config: &Config, _: Option<u32>) -> Result<String> {
        let found = crate::installation::Installation::find(config)?;
        let (major, minor, patch) = found.version;
        Ok(format!("MongoDB {major}.{minor}.{patch} at {}", found.program.display()))
    }

    async fn preview_adoption(&self, config: &Config) -> Result<Vec<String>> {
        adopt::preview(config).await
    }

    async fn plan_settings(&self, cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
        crate::server_settings::plan(cluster).await
    }

    async fn prepare_restored(&self, _: &Config, cluster: &RestoredCluster) -> Result<Vec<Change>> {
        // A copy of an earlier time would delete the documents that have expired since.
        let parameters = [("setParameter.ttlMonitorEnabled".into(), Some("false".into()))].into();
        let isolation = cluster.is_copy.then_some(Change::SetParameters { parameters });
        Ok(cluster.parameter_change().into_iter().chain(isolation).collect())
    }

    fn login_advice(&self, config: &Config) -> Option<String> {
        let host = config.member(0).database_hosts().next()?;
        Some(format!(
            "once the member runs, log in as the administrator with `mongosh --host {host} -u \
             {ADMIN} --authenticationDatabase admin`; the password is in {}",
            own_dir(&MemberDir::new(config)).join(PASSWORD_FILE).display()
        ))
    }

    /// A name without a section is a server parameter.
    fn parameter_name(&self, name: &str) -> String {
        let section = if name.contains('.') { "" } else { settings::SET_PARAMETER };
        format!("{section}{}", name.trim())
    }

    fn stored_parameter(&self, name: &str, value: &str) -> Result<StoredParameter, String> {
        settings::check_parameter(name, value)?;
        Ok(StoredParameter { value: Some(value.to_owned()), note: None })
    }

    fn member_parameter(&self, name: &str, value: &str) -> Result<Option<String>, String> {
        if SAME_ON_ALL_MEMBERS.contains(&name) {
            return Err(must_be_equal(name));
        }
        Ok(self.stored_parameter(name, value)?.value)
    }

    fn bad_parameter(&self, what: &str, why: String) -> ActionError {
        bad_parameter(what, why)
    }

    fn unsupported_route_option(&self, option: RouteOption) -> Option<&'static str> {
        match option {
            RouteOption::PassThrough => None,
            RouteOption::Tls | RouteOption::ClientCertificates => {
                Some("TLS passes through to MongoDB; set its parameters under `mongodb.net.tls`")
            }
            RouteOption::Pool
            | RouteOption::Split
            | RouteOption::ResolveAutocommit
            | RouteOption::PrepareThreshold
            | RouteOption::AdminUsers
            | RouteOption::AskPasswords
            | RouteOption::Reader => Some("routing relays the traffic of this engine unchanged"),
        }
    }

    fn frontend(&self, _options: RouteOptions, _reader: Option<Reader>) -> Arc<dyn Frontend> {
        Arc::new(Relay)
    }

    fn restored_reader(&self, server: &dyn ScratchServer, _: u32) -> Box<dyn DataReader> {
        Box::new(crate::compare::Reader::restored(server.socket()))
    }

    fn backup(&self) -> &'static dyn BackupEngine {
        &crate::backup::MongoBackup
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

/// The error for a parameter that was refused.
pub fn bad_parameter(what: &str, why: String) -> ActionError {
    codes::BAD_PARAMETER.error(what, why).next(
        "Check the path, its case and the value in the reference of MongoDB's configuration file.",
    )
}
