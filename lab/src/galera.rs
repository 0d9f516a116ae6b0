//! A comparison rig: MariaDB Galera with default settings behind HAProxy. All members accept
//! writes, and HAProxy sends them to the first healthy one, as is usual.
//!
//! `scripts/peers.sh` installs it. It uses only network a.

use crate::{
    client::Target,
    engine::Engine,
    haproxy,
    probe::TABLE,
    rig::{self, Base, DATABASE_PORT, MemberView, ROLE, Rig, Views},
    shell,
    topology::Net,
};
use anyhow::{Result, ensure};
use async_trait::async_trait;
use std::{net::Ipv4Addr, path::Path, time::Duration};

const PROVIDER: &str = "/usr/lib/galera/libgalera_smm.so";

const START_DEADLINE: Duration = Duration::from_secs(120);
/// The query for a member's name.
const NAME: &str = "select @@wsrep_node_name";

/// A running rig. Dropping it removes all its processes and files.
#[derive(Debug)]
pub struct Galera {
    base: Base,
}

impl Galera {
    /// Starts the rig and waits until it is healthy.
    pub async fn start() -> Result<Self> {
        ensure!(Path::new(PROVIDER).exists(), "no {PROVIDER}; run scripts/peers.sh");
        let mut rig = Self { base: Base::new(3, Engine::Mariadb)? };
        let formed = rig.form().await;
        rig::formed(rig, formed)
    }

    async fn form(&mut self) -> Result<()> {
        let user = Engine::Mariadb.user();
        for host in self.base.topology.hosts().to_vec() {
            let folder = self.base.folder(&host, user)?;
            self.base.folder(&format!("{host}/tmp"), user)?;
            if host == "h1" {
                let mut install =
                    self.base.topology.command(&host, Some(user), "mariadb-install-db");
                install.args(["--no-defaults", "--force", "--skip-test-db"]);
                install.arg("--auth-root-authentication-method=normal");
                install.arg(format!("--datadir={}", folder.join("data").display()));
                install.arg(format!("--tmpdir={}", folder.join("tmp").display()));
                shell::run(&mut install)?;
            } else {
                self.base.folder(&format!("{host}/data"), user)?;
            }
            self.run(&host, host == "h1")?;
            if host == "h1" {
                self.make_role().await?;
            }
            let this = &*self;
            rig::wait_until(&format!("{host} is synced"), START_DEADLINE, async || {
                this.ask(this.direct(&host), NAME).await.is_some()
            })
            .await?;
        }
        haproxy::start(&mut self.base)?;
        rig::wait_reachable(&self.base, self.endpoint(), START_DEADLINE).await?;
        rig::wait_whole(self, START_DEADLINE).await.map(drop)
    }

    /// Starts a member's server in a restart loop.
    fn run(&mut self, host: &str, founds: bool) -> Result<()> {
        let topology = &self.base.topology;
        let all: Vec<_> =
            topology.hosts().iter().map(|h| topology.address(h, Net::A).to_string()).collect();
        let dir = self.base.root.join(host);
        let first = if founds { "--wsrep-new-cluster" } else { "" };
        let mut command = self.base.restarting(host, "mariadbd", first);
        command.arg("--no-defaults");
        command.arg(format!("--datadir={}", dir.join("data").display()));
        command.arg(format!("--tmpdir={}", dir.join("tmp").display()));
        command.arg(format!("--socket={}", dir.join("socket").display()));
        command.arg(format!("--pid-file={}", dir.join("pid").display()));
        command.arg(format!("--port={DATABASE_PORT}"));
        command.args(["--bind-address=0.0.0.0", "--skip-name-resolve", "--binlog-format=ROW"]);
        command.args(["--innodb-autoinc-lock-mode=2", "--wsrep-on=ON"]);
        command.arg(format!("--wsrep-provider={PROVIDER}"));
        command.arg("--wsrep-cluster-name=lab");
        command.arg(format!("--wsrep-cluster-address=gcomm://{}", all.join(",")));
        command.arg(format!("--wsrep-node-address={}", topology.address(host, Net::A)));
        command.arg(format!("--wsrep-node-name={host}"));
        self.base.spawn(host, &format!("{host}.log"), &mut command).map(drop)
    }

    async fn make_role(&self) -> Result<()> {
        let socket = self.base.root.join("h1/socket");
        let statements = format!(
            "create database {database}; create user {ROLE}@'%' identified by '{password}'; \
             grant all on {database}.* to {ROLE}@'%'; create user proxy@'%'; \
             create table {database}.{TABLE} (at timestamp(6) default current_timestamp(6){key});",
            database = self.base.engine.database(),
            password = self.base.engine.password(),
            key = self.base.engine.key(),
        );
        let client = || {
            let mut client = self.base.topology.command("h1", None, "mariadb");
            client.args(["--no-defaults", "-uroot", "--socket"]).arg(&socket);
            client
        };
        rig::wait_until("the first member is ready", START_DEADLINE, async || {
            let ready = "select 1 from information_schema.global_status where variable_name = 'wsrep_ready' and variable_value = 'ON'";
            shell::run(client().args(["-N", "-e", ready])).is_ok_and(|printed| printed.trim() == "1")
        })
        .await?;
        shell::run(client().args(["-e", &statements])).map(drop)
    }

    /// The first value of a result. A server outside the cluster returns none.
    async fn ask(&self, target: Target, statement: &'static str) -> Option<String> {
        self.base.ask(target, statement).await?.into_iter().next()?.into_iter().next()?
    }
}

#[async_trait(?Send)]
impl Rig for Galera {
    fn make(&self) -> &'static str {
        "galera"
    }

    fn base(&self) -> &Base {
        &self.base
    }

    fn base_mut(&mut self) -> &mut Base {
        &mut self.base
    }

    fn endpoint(&self) -> Target {
        self.base.target((Ipv4Addr::LOCALHOST, haproxy::PORT).into())
    }

    async fn start_host(&mut self, host: &str) -> Result<()> {
        self.run(host, false)
    }

    async fn views(&self) -> Views {
        let primary = self.ask(self.endpoint(), NAME).await.unwrap_or_default();
        let mut views = Views::new();
        for host in self.base.topology.hosts() {
            let size = "select variable_value from information_schema.global_status where variable_name = 'wsrep_cluster_size'";
            let size = self.ask(self.direct(host), size).await;
            let size = size.and_then(|size| size.parse::<usize>().ok());
            let members = self.base.topology.hosts().iter().take(size.unwrap_or(0));
            let seen = members.map(|name| {
                let leads = *name == primary;
                let (role, state) =
                    if leads { ("leader", "running") } else { ("replica", "streaming") };
                MemberView { name: name.clone(), role: role.into(), state: state.into() }
            });
            views.insert(host.clone(), size.map(|_| seen.collect()));
        }
        views
    }

    async fn switchover(&self, from: &str, _to: Option<&str>) -> Result<()> {
        haproxy::switchover(&self.base, from).await
    }
}
