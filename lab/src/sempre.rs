//! The sempre rig, set up as an operator would: `init` on the first host, `token` and `join` for
//! the others, `run` on each, and `route run` on the application host.

mod backups;
mod compare;
mod disks;
mod members;
mod ndb;
mod readiness;
mod scrub;
mod sites;
mod tie_breaker;

pub use scrub::Scrubbed;

use crate::{
    client::Target,
    disk::{self, Disk},
    disk_faults::Volume,
    engine::Engine,
    mongodb::{
        self,
        client::{Client, Request},
    },
    object_store::ObjectStore,
    probe::TABLE,
    process::{self, Process},
    rig::{self, Base, DATABASE_PORT, REST_PORT, ROLE, Rig},
    shell,
    topology::{APP, Net, Topology},
};
use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use sempre_test_support::process::in_own_session;
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// The prefix of sempre's product names in reports.
pub const MAKE: &str = "sempre";
/// The product name with the group topology.
pub const GROUP_MAKE: &str = "sempre-group";
/// The member that creates the cluster.
pub const FIRST: &str = "h1";
/// The role with which the router reads password verifiers.
const READER: &str = "routing";
const PASSWORD: &str = "lab";
/// Where `sempre route run` listens on host `app`.
pub(crate) const ROUTE_PORT: u16 = 6432;
/// From `init` to the first primary, and from all `run` to all streaming.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The prefixes of database parameters.
const DATABASE_SETTINGS: [&str; 2] = ["postgresql.", "mongodb."];
/// The prefix of settings for the application's router.
const ROUTE_SETTING: &str = "route.";

/// The timing profile for distant sites in `docs/guides/zones.md`.
pub const DISTANT_PROFILE: [&str; 7] = [
    "heartbeat_ms=250ms",
    "detect_ms=2s",
    "path_detect_ms=1500ms",
    "lease_ttl_ms=5s",
    "election_min_ms=2s",
    "election_max_ms=3s",
    "sync_timeout_ms=5s",
];

/// The options of the rig.
#[derive(Clone, Debug)]
pub struct Options {
    /// The database engine.
    pub engine: Engine,
    /// Use the group topology.
    pub group: bool,
    /// The `sempre` binary. It is copied, so that a concurrent build has no effect.
    pub binary: PathBuf,
    /// The number of members.
    pub members: usize,
    /// Settings: `key=value` for the policy, `postgresql.key=value` or `mongodb.key=value` for the
    /// database, and `route.flag=value` for `route run`.
    pub settings: Vec<String>,
    /// Give each member small file systems of its own for its data, its log and its directory.
    pub disks: bool,
    /// Place the members in three zones, and use the policy for distant sites.
    pub zones: bool,
    /// Make the last member a witness.
    pub witness: bool,
    /// The SeaweedFS binary, if two members are to have a bucket as their tie-breaker.
    pub tie_breaker: Option<PathBuf>,
}

/// A running cluster. Dropping it removes all its processes and files.
#[derive(Debug)]
pub struct Cluster {
    // Processes must exit before their files are removed.
    store: Option<ObjectStore>,
    base: Base,
    disks: BTreeMap<(String, Volume), Disk>,
    /// The library that makes a disk slow, if there are dedicated disks.
    preload: Option<PathBuf>,
    binary: PathBuf,
    agents: BTreeMap<String, u32>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.disks.values().for_each(Disk::thaw);
        // No process may use the disks when they are unmounted.
        self.base.topology.kill_all();
        for disk in self.disks.values_mut() {
            disk.keep = self.base.keep;
        }
        self.disks.clear();
    }
}

impl Cluster {
    /// Forms a cluster and waits until it is healthy. On failure, keeps its files and names them in
    /// the error.
    pub async fn start(options: &Options) -> Result<Self> {
        let topology = match options.zones {
            true => Topology::in_zones(options.members)?,
            false => Topology::new(options.members)?,
        };
        let mut cluster = Self::on(topology, options)?;
        let formed = cluster.form(options).await;
        rig::formed(cluster, formed)
    }

    fn on(topology: Topology, options: &Options) -> Result<Self> {
        let mut base = Base::on(topology, options.engine)?;
        base.sync_standbys = sync_standbys(options);
        base.group = options.group;
        base.witness = base.topology.hosts().last().filter(|_| options.witness).cloned();
        let binary = base.root.join("sempre");
        fs::copy(&options.binary, &binary)
            .with_context(|| format!("no sempre at {}", options.binary.display()))?;
        let preload = options.disks.then(|| disk::build_slow_sync(&base.root)).transpose()?;
        let (disks, agents) = (BTreeMap::new(), BTreeMap::new());
        Ok(Self { base, store: None, disks, preload, binary, agents })
    }

    async fn form(&mut self, options: &Options) -> Result<()> {
        self.form_first(options).await?;
        let hosts = self.base.topology.hosts().to_vec();
        for host in &hosts[1..] {
            self.join(host).await?;
        }
        // The clones share the machine.
        let pairs = u32::try_from(hosts.len() / 2)?.max(1);
        // The data nodes, the first SQL node and the other SQL nodes start in turn.
        let pairs = if options.engine == Engine::Ndb { 3 * pairs } else { pairs };
        let primary = rig::wait_whole(self, START_DEADLINE * pairs).await?;
        if let Some(weed) = &options.tie_breaker {
            self.set_tie_breaker(weed).await?;
        }
        self.admit_application(&primary, &options.settings).await
    }

    /// Prepares all hosts, and creates the cluster on the first.
    async fn form_first(&mut self, options: &Options) -> Result<()> {
        for host in self.base.topology.hosts().to_vec() {
            self.prepare(&host, options.disks)?;
        }
        let first = FIRST;
        let mut init = vec!["init", "--cluster", "lab", "--engine", options.engine.database_name()];
        let is_ndb = options.engine == Engine::Ndb;
        init.extend(
            options
                .group
                .then_some(["--topology", if is_ndb { "ndb" } else { "group" }])
                .into_iter()
                .flatten(),
        );
        // Database parameters can be set only in an existing cluster.
        let (database, policy): (Vec<_>, Vec<_>) = options
            .settings
            .iter()
            .filter(|setting| !setting.starts_with(ROUTE_SETTING))
            .partition(|setting| {
                DATABASE_SETTINGS.iter().any(|prefix| setting.starts_with(prefix))
            });
        if options.zones {
            let has_sync_set = !options.group && options.engine != Engine::Mongodb;
            let across = has_sync_set.then_some("sync_across_zones=true");
            init.extend(DISTANT_PROFILE.into_iter().chain(across).flat_map(|s| ["--set", s]));
        }
        init.extend(policy.iter().flat_map(|s| ["--set", s.as_str()]));
        self.sempre(first, &init)?;
        self.start_agent(first).await?;
        if is_ndb {
            return self.wait_for_quorum().await;
        }
        let this = &*self;
        rig::wait_until("the first member leads", START_DEADLINE, async || {
            rig::leader(this).await.as_deref() == Some(first)
        })
        .await?;
        if !database.is_empty() {
            let mut set = vec!["config", "set"];
            set.extend(database.iter().map(|setting| setting.as_str()));
            self.sempre(first, &set)?;
            // Some parameters take effect only after a restart.
            self.sempre(first, &["restart", first])?;
        }
        Ok(())
    }

    /// Creates the application's user, starts the router, and waits until the user can log in.
    async fn admit_application(&mut self, primary: &str, settings: &[String]) -> Result<()> {
        if self.base.engine == Engine::Mongodb {
            return self.admit_mongodb_application(primary, settings).await;
        }
        self.make_role(primary)?;
        self.reset_probe(primary)?;
        self.start_route(ROUTE_PORT, settings)?;
        rig::wait_reachable(&self.base, self.endpoint(), START_DEADLINE).await
    }

    async fn admit_mongodb_application(
        &mut self,
        primary: &str,
        settings: &[String],
    ) -> Result<()> {
        let path = self.base.root.join(primary).join("mongodb/admin.password");
        let password = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let server = mongodb::address(&self.base, primary);
        let admin = self.uri_with_tls(("sempre", password.trim()), server, "admin");
        let (engine, client) = (self.base.engine, Client::start(&self.base)?);
        let create = Request::new(engine.database(), "createUser", json!(ROLE))
            .with(json!({"pwd": engine.password(), "roles": ["readWrite"]}));
        client.run(&admin, &create)?;
        self.start_route(ROUTE_PORT, settings)?;
        let routed = self.mongodb_uri(None)?;
        rig::wait_until("the application can log in through routing", START_DEADLINE, async || {
            client.run(&routed, &Request::admin("ping")).is_ok()
        })
        .await
    }

    /// A MongoDB connection string that verifies the server's certificate.
    fn uri_with_tls(&self, login: (&str, &str), server: SocketAddr, database: &str) -> String {
        let escape = |text: &str| text.bytes().map(|b| format!("%{b:02X}")).collect::<String>();
        let (user, password) = (login.0, escape(login.1));
        let authority = self.base.root.join(&self.base.topology.hosts()[0]).join("tls/ca.pem");
        let options = format!("directConnection=true&tls=true&tlsCAFile={}", authority.display());
        format!("mongodb://{user}:{password}@{server}/{database}?{options}")
    }

    /// Creates the directory and the configuration of one member.
    fn prepare(&mut self, host: &str, disk: bool) -> Result<()> {
        let engine = self.base.engine;
        let user = engine.user();
        let dir = self.base.folder(host, user)?;
        let mut config = format!(
            "name = \"{host}\"\ndir = \"{}\"\naddresses = [\"{}\", \"{}\"]\nuser = \"{user}\"\n",
            dir.display(),
            self.base.topology.address(host, Net::A),
            self.base.topology.address(host, Net::B),
        );
        if let Some(zone) = self.base.topology.zone(host) {
            config += &format!("zone = \"{zone}\"\n");
        }
        let is_witness = self.base.witness.as_deref() == Some(host);
        if is_witness {
            config += "kind = \"witness\"\n";
        }
        config += match engine {
            Engine::Postgresql => "[postgres]\n",
            Engine::Mariadb => "[mariadb]\n",
            Engine::Mysql | Engine::Ndb => "[mysql]\n",
            Engine::Mongodb => "[mongodb]\n",
        };
        let bin_dir = match engine {
            Engine::Postgresql | Engine::Mariadb => None,
            Engine::Mysql | Engine::Ndb if is_witness => None,
            Engine::Mysql | Engine::Ndb => Some(rig::mysql_bin()?),
            Engine::Mongodb => Some(mongodb::installed::bin()?),
        };
        if let Some(bin_dir) = bin_dir {
            config += &format!("bin_dir = \"{}\"\n", bin_dir.display());
        }
        if engine == Engine::Ndb {
            config += &format!("ndb_bin_dir = {:?}\n", crate::ndb::bin()?);
        }
        if disk && !is_witness {
            self.mount_disks(host)?;
            config += &format!("data_dir = \"{}\"\n", self.data_dir(host).display());
        }
        let path = self.config(host);
        fs::write(&path, config).with_context(|| format!("could not write {}", path.display()))
    }

    /// The copy of the binary that all members run.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    fn config(&self, host: &str) -> PathBuf {
        self.base.root.join(format!("{host}.toml"))
    }

    fn command(&self, host: &str, arguments: &[&str]) -> Command {
        let mut command = self.base.topology.command(host, None, &self.binary);
        command.arg("--config").arg(self.config(host)).args(arguments);
        command
    }

    /// Runs `sempre --config HOST.toml ARGUMENTS` on `host`, and returns its output.
    pub fn sempre(&self, host: &str, arguments: &[&str]) -> Result<String> {
        shell::run(&mut self.command(host, arguments))
    }

    /// Creates the roles of the application and the router, and the probe table.
    fn make_role(&self, primary: &str) -> Result<()> {
        let engine = self.base.engine;
        let (database, password, key) = (engine.database(), engine.password(), engine.key());
        // The probe's writes bypass the binary log: see `Engine::commit_alone`.
        let right = match engine {
            Engine::Mysql | Engine::Ndb => "session_variables_admin",
            _ => "binlog admin",
        };
        let statements = match engine {
            Engine::Postgresql => format!(
                "create role {ROLE} login password '{password}'; \
                 grant all on schema public to {ROLE}; \
                 create table {TABLE} (at timestamptz default clock_timestamp()); \
                 alter table {TABLE} owner to {ROLE}; \
                 create role {READER} login password '{PASSWORD}'; \
                 grant select on pg_catalog.pg_authid to {READER};"
            ),
            _ => format!(
                "create database {database}; \
                 create user {ROLE}@'%' identified by '{password}'; \
                 grant all on {database}.* to {ROLE}@'%'; \
                 grant {right} on *.* to {ROLE}@'%'; \
                 create table {database}.{TABLE} (at timestamp(6) default current_timestamp(6){key}); \
                 create user {READER}@'%' identified by '{PASSWORD}'; \
                 grant select on mysql.user to {READER}@'%';"
            ),
        };
        self.run_as_administrator(primary, &statements)
            .context("could not create the application's role")
    }

    /// Runs SQL statements as the database's administrator.
    pub(crate) fn run_as_administrator(&self, primary: &str, statements: &str) -> Result<()> {
        let (engine, run) = (self.base.engine, self.base.root.join(primary).join("run"));
        let on = |user, program: &str| self.base.topology.command(primary, user, program);
        let mut client = match engine {
            Engine::Postgresql => {
                let mut psql = on(Some(engine.user()), "psql");
                psql.arg("-h").arg(run).args(["-p", &DATABASE_PORT.to_string(), "-U", "postgres"]);
                psql.args(["-d", "postgres", "-qX", "-v", "ON_ERROR_STOP=1", "-c"]);
                psql
            }
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => {
                let mut mariadb = on(None, "mariadb");
                let socket = run.join(format!("{}.sock", engine.database_name()));
                mariadb.args(["--no-defaults", "--socket"]).arg(socket).arg("-e");
                mariadb
            }
            Engine::Mongodb => bail!("MongoDB has no SQL roles"),
        };
        shell::run(client.arg(statements)).map(drop)
    }

    /// The guard and its parent, the supervisor. Their process name is not `sempre`, because the
    /// agent executes its own running binary, even if the file was replaced.
    fn guards(&self, host: &str) -> Vec<Process> {
        let mut found = self.base.topology.processes(host);
        found.retain(|p| {
            p.arguments.split(' ').any(|word| word == "guard") && !p.arguments.contains("run/ndb")
        });
        found
    }

    /// Starts a router on host `app` that listens on `port` and the next one. Returns its process ID.
    pub(crate) fn start_route(&mut self, port: u16, settings: &[String]) -> Result<u32> {
        let topology = &self.base.topology;
        let members: Vec<String> = Net::ALL
            .iter()
            .flat_map(|net| topology.hosts().iter().map(|host| topology.address(host, *net)))
            .map(|address| format!("{address}:{REST_PORT}"))
            .collect();
        let mut command = topology.command(APP, None, &self.binary);
        command.args(["route", "run", "--engine", self.base.engine.database_name()]);
        command.args(["--members", &members.join(",")]);
        command.args(["--read-write", &format!("127.0.0.1:{port}")]);
        command.args(["--read-only", &format!("127.0.0.1:{}", port + 1)]);
        if matches!(self.base.engine, Engine::Postgresql | Engine::Mariadb) {
            let password = self.base.root.join("routing.password");
            fs::write(&password, PASSWORD).context("could not write the router's password")?;
            command.args(["--auth-user", READER, "--auth-password-file"]).arg(password);
        }
        for setting in settings.iter().filter_map(|setting| setting.strip_prefix(ROUTE_SETTING)) {
            match setting.split_once('=') {
                Some((flag, "true")) => command.arg(format!("--{flag}")),
                Some((flag, value)) => command.arg(format!("--{flag}")).arg(value),
                None => command.arg(format!("--{setting}")),
            };
        }
        self.base.spawn(APP, "route.log", &mut command)
    }
}

/// The size of the sync set under the default policy: one standby and one spare. With other
/// settings it is 0, which disables the check.
fn sync_standbys(options: &Options) -> usize {
    let changed =
        options.settings.iter().any(|s| s.starts_with("sync_") || s.starts_with("durability"));
    if changed || options.engine == Engine::Ndb {
        0
    } else {
        2.min(options.members.saturating_sub(1 + usize::from(options.witness)))
    }
}

/// The path of the release build of `sempre`.
pub fn default_binary(target_dir: &Path) -> PathBuf {
    target_dir.join("release").join("sempre")
}

#[async_trait(?Send)]
impl Rig for Cluster {
    fn make(&self) -> &'static str {
        if self.base.group && self.base.engine != Engine::Ndb { GROUP_MAKE } else { MAKE }
    }

    fn base(&self) -> &Base {
        &self.base
    }

    fn base_mut(&mut self) -> &mut Base {
        &mut self.base
    }

    fn endpoint(&self) -> Target {
        self.base.target((Ipv4Addr::LOCALHOST, ROUTE_PORT).into())
    }

    fn mongodb_uri(&self, member: Option<&str>) -> Result<String> {
        let target = member.map_or_else(|| self.endpoint(), |host| self.direct(host));
        let login = (target.user.as_str(), target.password.as_str());
        Ok(self.uri_with_tls(login, target.address, target.engine.database()))
    }

    async fn start_host(&mut self, host: &str) -> Result<()> {
        self.start_agent(host).await
    }

    async fn start_agent(&mut self, host: &str) -> Result<()> {
        let mut command = self.command(host, &["run"]);
        command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        in_own_session(&mut command);
        let pid = self.base.spawn(host, &format!("{host}.log"), &mut command)?;
        // This is the priority of the systemd unit. A kernel without autogroups needs none.
        let _ = fs::write(format!("/proc/{pid}/autogroup"), "-10");
        self.agents.insert(host.to_owned(), pid);
        Ok(())
    }

    fn agent(&self, host: &str) -> Result<Process> {
        let pid = self.agents.get(host).with_context(|| format!("no agent started on {host}"))?;
        process::describe(*pid).with_context(|| format!("the agent of {host} is gone"))
    }

    fn guard(&self, host: &str) -> Option<Process> {
        let both = self.guards(host);
        both.iter().find(|guard| both.iter().any(|p| p.pid == guard.parent)).cloned()
    }

    fn warden(&self, host: &str) -> Option<Process> {
        let both = self.guards(host);
        both.iter().find(|warden| both.iter().any(|p| p.parent == warden.pid)).cloned()
    }

    fn disk(&self, host: &str, volume: Volume) -> Option<&Disk> {
        self.disk_of(host, volume)
    }

    fn log_link(&self, host: &str) -> Option<PathBuf> {
        self.log_link_of(host)
    }

    async fn separate_logs(&mut self) -> Result<()> {
        self.move_logs().await
    }

    fn generation(&self, host: &str) -> Option<u64> {
        let status = self.sempre(host, &["status", "--json"]).ok()?;
        serde_json::from_str::<serde_json::Value>(&status).ok()?["generation"].as_u64()
    }

    fn status(&self) -> String {
        let mut last = String::new();
        for host in self.base.topology.hosts() {
            match self.sempre(host, &["status"]) {
                Ok(printed) => return printed,
                Err(error) => last = format!("{error:#}"),
            }
        }
        last
    }

    async fn unready(&self) -> Option<String> {
        self.not_ready().await
    }

    async fn compare(&self) -> Result<()> {
        if self.base.engine == Engine::Ndb {
            return Ok(());
        }
        self.compare_members().await
    }

    async fn switchover(&self, from: &str, to: Option<&str>) -> Result<()> {
        let mut arguments = vec!["switchover", "--yes"];
        arguments.extend(to.into_iter().flat_map(|to| ["--to", to]));
        let mut command = tokio::process::Command::from(self.command(from, &arguments));
        let output = command.output().await?;
        let printed = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "switchover refused: {}", printed.trim());
        Ok(())
    }
}
