//! A comparison rig: a MongoDB replica set without sempre, to which the driver connects directly.
//!
//! It has neither TLS nor authentication, which are MongoDB's defaults. It uses only network a.

use super::{
    address,
    client::{Client, Request},
    installed,
};
use crate::{
    client::Target,
    engine::Engine,
    rig::{self, Base, DATABASE_PORT, MemberView, Rig, Views},
};
use anyhow::Result;
use async_trait::async_trait;
use serde_json::{Value, json};
use std::time::Duration;

const SET: &str = "lab";
const START_DEADLINE: Duration = Duration::from_secs(60);
/// The time for which `rs.stepDown()` keeps a former primary from being elected.
const STEP_DOWN_S: u64 = 60;

/// The settings of the servers and of the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The defaults of both.
    Default,
    /// Short timeouts for elections, for the oplog fetcher and for the driver's monitor.
    Tuned,
}

impl Profile {
    /// The product name in reports.
    pub fn make(self) -> &'static str {
        match self {
            Profile::Default => "mongodb",
            Profile::Tuned => "mongodb-tuned",
        }
    }

    fn replica_set_settings(self) -> Value {
        match self {
            Profile::Default => json!({}),
            Profile::Tuned => json!({
                "electionTimeoutMillis": 1_000,
                "heartbeatIntervalMillis": 200,
                "catchUpTimeoutMillis": 200,
            }),
        }
    }

    fn server_parameters(self) -> &'static [&'static str] {
        match self {
            Profile::Default => &[],
            Profile::Tuned => &[
                "oplogFetcherSteadyStateMaxFetcherRestarts=0",
                "oplogNetworkTimeoutBufferSeconds=1",
            ],
        }
    }

    fn driver_options(self) -> &'static str {
        match self {
            Profile::Default => "",
            Profile::Tuned => "&heartbeatFrequencyMS=500&connectTimeoutMS=1000",
        }
    }
}

/// A running rig. Dropping it removes all its processes and files.
#[derive(Debug)]
pub struct ReplicaSet {
    client: Client,
    base: Base,
    profile: Profile,
}

impl ReplicaSet {
    /// Starts three members and waits until they are healthy.
    pub async fn start(profile: Profile) -> Result<Self> {
        let base = Base::new(3, Engine::Mongodb)?;
        let mut rig = Self { client: Client::start(&base)?, base, profile };
        let formed = rig.form().await;
        rig::formed(rig, formed)
    }

    async fn form(&mut self) -> Result<()> {
        let hosts = self.base.topology.hosts().to_vec();
        for host in &hosts {
            self.base.folder(host, self.base.engine.user())?;
            self.start_host(host).await?;
        }
        rig::wait_until("all servers answer", START_DEADLINE, async || {
            hosts.iter().all(|host| self.run(host, &Request::admin("ping")).is_ok())
        })
        .await?;
        let members = hosts.iter().enumerate();
        let members: Vec<Value> = members
            .map(|(id, host)| json!({"_id": id, "host": address(&self.base, host)}))
            .collect();
        let settings = self.profile.replica_set_settings();
        let config = json!({"_id": SET, "members": members, "settings": settings});
        self.run(&hosts[0], &Request::new("admin", "replSetInitiate", config))?;
        rig::wait_whole(self, START_DEADLINE).await.map(drop)
    }

    fn run(&self, host: &str, request: &Request) -> Result<Value> {
        self.client.run(&self.mongodb_uri(Some(host))?, request)
    }

    /// The members as `host` sees them, in the order of the hosts.
    fn view(&self, host: &str) -> Option<Vec<MemberView>> {
        let status = self.run(host, &Request::admin("replSetGetStatus")).ok()?;
        let members = status["members"].as_array()?.iter().zip(self.base.topology.hosts());
        let views = members.map(|(member, name)| {
            let has_source = member["syncSourceHost"].as_str().is_some_and(|s| !s.is_empty());
            let (role, state) = match member["stateStr"].as_str().unwrap_or_default() {
                "PRIMARY" => ("leader", "running"),
                "SECONDARY" if has_source => ("replica", "streaming"),
                other => ("replica", other),
            };
            MemberView { name: name.clone(), role: role.into(), state: state.into() }
        });
        Some(views.collect())
    }
}

#[async_trait(?Send)]
impl Rig for ReplicaSet {
    fn make(&self) -> &'static str {
        self.profile.make()
    }

    fn base(&self) -> &Base {
        &self.base
    }

    fn base_mut(&mut self) -> &mut Base {
        &mut self.base
    }

    /// There is no single endpoint. The driver finds the primary from any member.
    fn endpoint(&self) -> Target {
        self.direct(&self.base.topology.hosts()[0])
    }

    fn mongodb_uri(&self, member: Option<&str>) -> Result<String> {
        let (base, database) = (&self.base, self.base.engine.database());
        if let Some(host) = member {
            let server = address(base, host);
            return Ok(format!("mongodb://{server}/{database}?directConnection=true"));
        }
        let seeds = base.topology.hosts().iter().map(|host| address(base, host).to_string());
        let (seeds, options) = (seeds.collect::<Vec<_>>().join(","), self.profile.driver_options());
        Ok(format!("mongodb://{seeds}/{database}?replicaSet={SET}{options}"))
    }

    async fn start_host(&mut self, host: &str) -> Result<()> {
        let mut command = self.base.restarting(host, installed::bin()?.join("mongod"), "");
        command.args(["--replSet", SET, "--nounixsocket", "--port", &DATABASE_PORT.to_string()]);
        command.arg(format!("--bind_ip={}", address(&self.base, host).ip()));
        command.arg("--dbpath").arg(self.base.root.join(host));
        for parameter in self.profile.server_parameters() {
            command.args(["--setParameter", parameter]);
        }
        self.base.spawn(host, &format!("{host}.log"), &mut command).map(drop)
    }

    async fn views(&self) -> Views {
        self.base.topology.hosts().iter().map(|host| (host.clone(), self.view(host))).collect()
    }

    /// Steps down as `rs.stepDown()` does. MongoDB chooses the successor.
    async fn switchover(&self, from: &str, _to: Option<&str>) -> Result<()> {
        self.run(from, &Request::new("admin", "replSetStepDown", json!(STEP_DOWN_S)))?;
        rig::wait_until("another member is the primary", START_DEADLINE, async || {
            self.view(from).is_some_and(|view| view.iter().any(|m| m.leads() && m.name != from))
        })
        .await?;
        // The next fault must find two members that can be elected.
        self.run(from, &Request::new("admin", "replSetFreeze", json!(0))).map(drop)
    }
}
