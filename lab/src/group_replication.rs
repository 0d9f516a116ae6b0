//! A comparison rig: MySQL Group Replication with default settings behind MySQL Router.
//!
//! `scripts/mysql.sh` installs both. The router reads the members from metadata tables that MySQL
//! Shell normally creates. There is no package of MySQL Shell, so this module creates them. It uses
//! only network a.

use crate::{
    client::Target,
    engine::Engine,
    probe::TABLE,
    rig::{self, Base, DATABASE_PORT, MemberView, ROLE, Rig, Views},
    shell,
    topology::{APP, Net},
};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use std::{fs, net::Ipv4Addr, path::PathBuf, process::Command, time::Duration};

/// The group's name: any UUID.
const GROUP: &str = "1ab1ab1a-0000-4000-8000-000000000001";
/// The group communication port, as in MySQL's manual.
const GROUP_PORT: u16 = 33_061;
const ROUTER_PORT: u16 = 6446;
const START_DEADLINE: Duration = Duration::from_secs(120);

/// The router's metadata schema and account.
const METADATA: &str = "create user router@'%' identified by 'lab'; grant all on *.* to router@'%'; \
    create database mysql_innodb_cluster_metadata; use mysql_innodb_cluster_metadata; \
    create table schema_version (major int primary key, minor int, patch int); \
    insert into schema_version values (2, 2, 0); \
    create view v2_this_instance as select 'lab' as cluster_id, 'gr' as cluster_type; \
    create table v2_cs_members (cluster_id varchar(36) primary key, clusterset_id varchar(36)); \
    create table v2_router_options (router_id int primary key, router_options json); \
    insert into v2_router_options values (1, '{}'); \
    create table v2_routers (router_id int primary key, router_name text, address text, version \
    text, last_check_in timestamp null, attributes json, options json); \
    insert into v2_routers values (1, 'lab', 'app', '', null, '{}', '{}'); \
    create table v2_gr_clusters (cluster_id varchar(36) primary key, cluster_name text, group_name text); \
    insert into v2_gr_clusters values ('lab', 'lab', @@group_replication_group_name); \
    create table v2_instances (mysql_server_uuid varchar(36) primary key, cluster_id varchar(36), \
    endpoint text, xendpoint text, attributes json, label text); \
    insert into v2_instances select member_id, 'lab', concat(member_host, ':', member_port), null, \
    '{}', member_host from performance_schema.replication_group_members;";

/// A running rig. Dropping it removes all its processes and files.
#[derive(Debug)]
pub struct GroupReplication {
    base: Base,
    mysqld: PathBuf,
    router: PathBuf,
}

impl GroupReplication {
    /// Starts the rig and waits until it is healthy. `router` is the MySQL Router binary.
    pub async fn start(router: PathBuf) -> Result<Self> {
        let mysqld = rig::mysql_bin()?.join("mysqld");
        let mut rig = Self { base: Base::new(3, Engine::Mysql)?, mysqld, router };
        let formed = rig.form().await;
        rig::formed(rig, formed)
    }

    async fn form(&mut self) -> Result<()> {
        let hosts = self.base.topology.hosts().to_vec();
        for host in &hosts {
            self.base.folder(host, Engine::Mysql.user())?;
        }
        self.make_data(&hosts).await?;
        for host in &hosts {
            self.run(host, host == "h1")?;
            let this = &*self;
            rig::wait_until(&format!("{host} is in the group"), START_DEADLINE, async || {
                this.members(host).await.is_some_and(|all| {
                    all.iter().any(|m| m.name == *host && m.state != "recovering")
                })
            })
            .await?;
        }
        let database = Engine::Mysql.database();
        self.administer(&format!(
            "create table {database}.{TABLE} (at timestamp(6) default current_timestamp(6){key}); {METADATA}",
            key = Engine::Mysql.key(),
        ))?;
        self.start_router()?;
        rig::wait_reachable(&self.base, self.endpoint(), START_DEADLINE).await?;
        rig::wait_whole(self, START_DEADLINE).await.map(drop)
    }

    /// Gives all members the same data, including the account for distributed recovery.
    async fn make_data(&mut self, hosts: &[String]) -> Result<()> {
        let mut make = self.server("h1");
        shell::run(make.arg("--initialize-insecure"))?;
        let mut first = self.server("h1");
        self.base.spawn("h1", "h1.log", &mut first)?;
        let database = Engine::Mysql.database();
        let statements = format!(
            "set sql_log_bin = 0; create user {ROLE}@'%'; create database {database}; \
             grant all on {database}.* to {ROLE}@'%'; grant select on performance_schema.* to {ROLE}@'%'; \
             create user copy@'%' identified by 'lab'; \
             grant replication slave, backup_admin, connection_admin, group_replication_stream on *.* to copy@'%'; \
             change replication source to source_user = 'copy', source_password = 'lab' for channel 'group_replication_recovery'; \
             shutdown;"
        );
        let this = &*self;
        rig::wait_until("the first server answers", START_DEADLINE, async || {
            this.administer("select 1").is_ok()
        })
        .await?;
        self.administer(&statements)?;
        let this = &*self;
        rig::wait_until("the first server is down", START_DEADLINE, async || {
            this.base.topology.processes("h1").is_empty()
        })
        .await?;
        let data = self.base.root.join("h1/data");
        // Each server then generates its own UUID.
        fs::remove_file(data.join("auto.cnf"))?;
        for host in &hosts[1..] {
            let to = self.base.root.join(host).join("data");
            shell::run(Command::new("cp").arg("-a").arg(&data).arg(to))?;
        }
        Ok(())
    }

    /// The command for a server outside the group.
    fn server(&self, host: &str) -> Command {
        let dir = self.base.root.join(host);
        let mut command =
            self.base.topology.command(host, Some(Engine::Mysql.user()), &self.mysqld);
        command.args(["--no-defaults", "--mysqlx=0", "--secure-file-priv=NULL"]);
        command.arg(format!("--datadir={}", dir.join("data").display()));
        command.arg(format!("--socket={}", dir.join("socket").display()));
        command.arg(format!("--pid-file={}", dir.join("pid").display()));
        command.arg(format!("--port={DATABASE_PORT}"));
        command.args(["--gtid-mode=ON", "--enforce-gtid-consistency=ON", "--relay-log=relay"]);
        command.arg(format!("--server-id={}", host.trim_start_matches('h')));
        command.arg(format!("--report-host={}", self.base.topology.address(host, Net::A)));
        command
    }

    /// Starts a member's server in a restart loop.
    fn run(&mut self, host: &str, founds: bool) -> Result<()> {
        let topology = &self.base.topology;
        let at = |host: &str| format!("{}:{GROUP_PORT}", topology.address(host, Net::A));
        let all: Vec<String> = topology.hosts().iter().map(|host| at(host)).collect();
        let first = if founds { "--group-replication-bootstrap-group=ON" } else { "" };
        let mut command = self.base.restarting(host, &self.mysqld, first);
        let server = self.server(host);
        let own = server.get_args().skip_while(|argument| *argument != "--no-defaults");
        command.args(own);
        command.arg("--plugin-load-add=group_replication.so");
        command.arg(format!("--loose-group-replication-group-name={GROUP}"));
        command.arg(format!("--loose-group-replication-local-address={}", at(host)));
        command.arg(format!("--loose-group-replication-group-seeds={}", all.join(",")));
        command.arg("--loose-group-replication-recovery-get-public-key=ON");
        self.base.spawn(host, &format!("{host}.log"), &mut command).map(drop)
    }

    /// Runs statements as root on the first member.
    fn administer(&self, statements: &str) -> Result<()> {
        let mut client = self.base.topology.command("h1", None, "mariadb");
        client.args(["--no-defaults", "-uroot", "--socket"]).arg(self.base.root.join("h1/socket"));
        shell::run(client.args(["-e", statements])).map(drop)
    }

    /// Starts the router with the configuration that `mysqlrouter --bootstrap` would write.
    fn start_router(&mut self) -> Result<()> {
        let user = Engine::Mysql.user();
        let dir = self.base.folder("router", user)?;
        let at = |file: &str| dir.join(file).display().to_string();
        let (keyring, master) = (at("keyring"), format!("--master-key-file={}", at("master.key")));
        let bin = self.router.parent().context("the router's path has no parent directory")?;
        for arguments in [&["init", &keyring][..], &["set", &keyring, "router", "password", "lab"]]
        {
            let mut tool =
                self.base.topology.command(APP, Some(user), bin.join("mysqlrouter_keyring"));
            shell::run(tool.args(arguments).arg(&master))?;
        }
        let members = self.base.topology.hosts().iter().map(|host| {
            format!("\"mysql://{}:{DATABASE_PORT}\"", self.base.topology.address(host, Net::A))
        });
        let members = members.collect::<Vec<_>>().join(",");
        let state = format!(
            "{{\"metadata-cache\":{{\"group-replication-id\":\"{GROUP}\",\"cluster-metadata-servers\":[{members}]}},\"version\":\"1.0.0\"}}"
        );
        fs::write(at("state.json"), state)?;
        rig::own(&dir.join("state.json"), user)?;
        let plugins = bin.join("../lib/mysqlrouter/plugin");
        let config = format!(
            "[DEFAULT]\nplugin_folder={plugins}\nlogging_folder=\nruntime_folder={dir}\ndata_folder={dir}\n\
             dynamic_state={state}\nkeyring_path={keyring}\nmaster_key_path={key}\n\
             [metadata_cache:lab]\ncluster_type=gr\nrouter_id=1\nuser=router\nmetadata_cluster=lab\nttl=0.5\n\
             [routing:rw]\nbind_address=127.0.0.1\nbind_port={ROUTER_PORT}\nprotocol=classic\n\
             destinations=metadata-cache://lab/?role=PRIMARY\nrouting_strategy=first-available\n",
            plugins = plugins.display(),
            dir = dir.display(),
            state = at("state.json"),
            key = at("master.key"),
        );
        fs::write(at("router.conf"), config)?;
        let mut command = self.base.topology.command(APP, Some(user), &self.router);
        command.args(["-c", &at("router.conf")]);
        self.base.spawn(APP, "router.log", &mut command).map(drop)
    }

    /// A member's view of the group; `None` if it does not answer.
    async fn members(&self, host: &str) -> Option<Vec<MemberView>> {
        let members = "select member_host, member_state, member_role from performance_schema.replication_group_members";
        let rows = self.base.ask(self.direct(host), members).await?;
        let seen = rows.iter().filter_map(|row| {
            let [Some(address), Some(state), Some(role)] = row.as_slice() else { return None };
            let hosts = self.base.topology.hosts().iter();
            let name = hosts
                .into_iter()
                .find(|host| self.base.topology.address(host, Net::A).to_string() == *address)?;
            let (role, well) = match role.as_str() {
                "PRIMARY" => ("leader", "running"),
                _ => ("replica", "streaming"),
            };
            let state = if state == "ONLINE" { well.to_owned() } else { state.to_lowercase() };
            Some(MemberView { name: name.clone(), role: role.into(), state })
        });
        Some(seen.collect())
    }
}

#[async_trait(?Send)]
impl Rig for GroupReplication {
    fn make(&self) -> &'static str {
        "group-replication"
    }

    fn base(&self) -> &Base {
        &self.base
    }

    fn base_mut(&mut self) -> &mut Base {
        &mut self.base
    }

    fn endpoint(&self) -> Target {
        self.base.target((Ipv4Addr::LOCALHOST, ROUTER_PORT).into())
    }

    async fn start_host(&mut self, host: &str) -> Result<()> {
        self.run(host, false)
    }

    async fn views(&self) -> Views {
        let mut views = Views::new();
        for host in self.base.topology.hosts() {
            views.insert(host.clone(), self.members(host).await);
        }
        views
    }

    async fn switchover(&self, from: &str, _to: Option<&str>) -> Result<()> {
        let mut client = self.base.topology.command(from, None, "mariadb");
        client.args(["--no-defaults", "-uroot", "--socket"]);
        client.arg(self.base.root.join(from).join("socket"));
        let statement = "set @next = (select member_id from performance_schema.replication_group_members where \
             member_id <> @@server_uuid limit 1); select group_replication_set_as_primary(@next)";
        let mut client = tokio::process::Command::from(client);
        let printed = client.args(["-e", statement]).output().await?;
        let error = String::from_utf8_lossy(&printed.stderr);
        ensure!(printed.status.success(), "could not change the primary: {}", error.trim());
        Ok(())
    }
}
