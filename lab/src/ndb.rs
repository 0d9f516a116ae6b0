//! A comparison rig: MySQL NDB Cluster with its default settings behind HAProxy. Two hosts each have
//! a data node and an SQL node, and the third has the management node. It uses only network a.

use crate::{
    client::Target,
    engine::Engine,
    haproxy, process,
    rig::{self, Base, DATABASE_PORT, MemberView, ROLE, Rig, Views},
    shell,
    topology::Net,
};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use rustix::process::Signal;
use std::{fs, net::Ipv4Addr, path::PathBuf, time::Duration};

const DATA_HOSTS: [&str; 2] = ["h1", "h2"];
const WITNESS: &str = "h3";
const START_DEADLINE: Duration = Duration::from_secs(180);
/// Counts the data nodes that serve and are connected to the arbitrator.
const READY: &str = "select count(*) from ndbinfo.nodes join ndbinfo.membership using (node_id) where status = \
     _binary 'STARTED' and arb_connected = _binary 'Yes'";

/// The directory of the NDB programs: `SEMPRE_NDB_BIN`, or else that of `scripts/ndb.sh`.
pub fn bin() -> Result<PathBuf> {
    let found =
        std::env::var_os("SEMPRE_NDB_BIN").map_or("/var/tmp/sempre-ndb/bin".into(), PathBuf::from);
    ensure!(found.join("ndbmtd").is_file(), "no NDB Cluster found; `scripts/ndb.sh` builds it");
    Ok(found)
}

/// Sends a signal to the data node of a host. A frozen one may have been killed meanwhile.
pub(crate) fn signal_data_node(base: &Base, host: &str, signal: Signal) -> Result<()> {
    match base.topology.processes(host).into_iter().find(|it| it.name == "ndbmtd") {
        None if signal == Signal::CONT => Ok(()),
        found => process::signal(found.context("no data node runs")?.pid, signal),
    }
}

/// A running rig. Dropping it removes all its processes and files.
#[derive(Debug)]
pub struct PlainNdb {
    base: Base,
}

impl PlainNdb {
    /// Starts the rig and waits until it is healthy.
    pub async fn start() -> Result<Self> {
        let mut rig = Self { base: Base::new(3, Engine::Ndb)? };
        rig.base.witness = Some(WITNESS.into());
        let formed = rig.form().await;
        rig::formed(rig, formed)
    }

    async fn form(&mut self) -> Result<()> {
        let (base, user) = (&self.base, Engine::Ndb.user());
        let section = |kind: &str, host: &str| -> Result<String> {
            let (address, dir) = (base.topology.address(host, Net::A), base.folder(host, user)?);
            Ok(format!(
                "[{kind}]\nHostName={address}\nDataDir={}\n[mysqld]\nHostName={address}\n",
                dir.display()
            ))
        };
        let mut config =
            format!("[ndbd default]\nNoOfReplicas=2\n{}", section("ndb_mgmd", WITNESS)?);
        let accounts = base.root.join("accounts.sql");
        fs::write(
            &accounts,
            format!("create database lab;\ncreate user {ROLE};\ngrant all on *.* to {ROLE};\n"),
        )?;
        for host in DATA_HOSTS {
            config += &section("ndbd", host)?;
            let mut initialize =
                base.topology.command(host, Some(user), rig::mysql_bin()?.join("mysqld"));
            initialize.args(self.sql_options(host)).arg("--initialize-insecure");
            shell::run(initialize.arg(format!("--init-file={}", accounts.display())))?;
        }
        fs::write(base.root.join("config.ini"), config)?;
        for host in [WITNESS].into_iter().chain(DATA_HOSTS) {
            self.start_host(host).await?;
        }
        haproxy::start(&mut self.base)?;
        rig::wait_whole(self, START_DEADLINE).await.map(drop)
    }

    fn sql_options(&self, host: &str) -> Vec<String> {
        let dir = self.base.root.join(host).display().to_string();
        let fixed =
            ["--no-defaults", "--secure-file-priv=NULL", "--skip-name-resolve", "--mysqlx=0"]
                .map(String::from);
        [
            &fixed[..],
            &[
                format!("--datadir={dir}/sql"),
                format!("--socket={dir}/socket"),
                format!("--tmpdir={dir}"),
            ],
        ]
        .concat()
    }

    async fn ask(&self, target: Target, statement: &'static str) -> Option<String> {
        self.base.ask(target, statement).await?.pop()?.pop()?
    }
}

#[async_trait(?Send)]
impl Rig for PlainNdb {
    fn make(&self) -> &'static str {
        "ndb"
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
        let (log, manager) = (
            format!("{host}.log"),
            format!("--ndb-connectstring={}", self.base.topology.address(WITNESS, Net::A)),
        );
        if host == WITNESS {
            let mut node = self.base.restarting(host, bin()?.join("ndb_mgmd"), "");
            node.args(["--no-defaults", "--nodaemon", "--skip-config-cache", "-f"])
                .arg(self.base.root.join("config.ini"));
            return self.base.spawn(host, &log, &mut node).map(drop);
        }
        let mut node = self.base.restarting(host, bin()?.join("ndbmtd"), "");
        self.base.spawn(host, &log, node.args(["--no-defaults", "--foreground", &manager]))?;
        let mut sql = self.base.restarting(host, rig::mysql_bin()?.join("mysqld"), "");
        sql.args(self.sql_options(host)).args([
            "--ndbcluster",
            "--default-storage-engine=NDBCLUSTER",
            &manager,
        ]);
        sql.args([format!("--port={DATABASE_PORT}"), format!("--report-host={host}")]);
        self.base.spawn(host, &log, &mut sql).map(drop)
    }

    /// HAProxy returns to the first host when it is healthy.
    async fn views(&self) -> Views {
        let is_first = self.ask(self.endpoint(), "select @@report_host").await.as_deref()
            == Some(DATA_HOSTS[0]);
        let roles = DATA_HOSTS.into_iter().zip([("leader", "running"), ("replica", "streaming")]);
        let members = Vec::from_iter(roles.map(|(name, (role, state))| MemberView {
            name: name.into(),
            role: role.into(),
            state: state.into(),
        }));
        let mut views = Views::new();
        for host in DATA_HOSTS {
            let is_ready =
                is_first && self.ask(self.direct(host), READY).await.as_deref() == Some("2");
            views.insert(host.into(), is_ready.then(|| members.clone()));
        }
        views
    }

    async fn switchover(&self, from: &str, _to: Option<&str>) -> Result<()> {
        haproxy::switchover(&self.base, from).await
    }
}
