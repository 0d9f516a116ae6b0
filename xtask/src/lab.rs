//! `cargo xtask lab`: injects faults into a running cluster, and reports their effect on clients.

use crate::{project, tiers::print_status};
use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use sempre_lab::{
    disk_faults::Volume,
    engine::Engine,
    faults::Fault,
    galera::Galera,
    group_replication::GroupReplication,
    mongodb::{
        installed,
        replica_set::{self, ReplicaSet},
    },
    patroni::{self, Patroni, Profile},
    probe::Acceptance,
    report,
    rig::{self, Rig},
    runner::{self, Run},
    scope,
    sempre::{self, Cluster},
};
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

/// The command gives up after this many clusters fail to form, which indicates a basic problem.
const FORM_FAILURES_MAX: usize = 2;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    /// A fault by name, or `all`; may be repeated. `list` shows the faults
    #[arg(long = "fault", default_value = "all")]
    pub faults: Vec<String>,
    /// Number of runs per fault
    #[arg(long, default_value_t = 1)]
    pub runs: usize,
    /// A setting: key=value for the policy, postgresql.key=value or mongodb.key=value for the
    /// database, route.flag=value for the application's router
    #[arg(long = "set")]
    pub settings: Vec<String>,
    /// Number of members
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// Use two members, and a bucket as their tie-breaker
    #[arg(long, conflicts_with_all = ["members", "make", "topology"])]
    pub tie_breaker: bool,
    /// Number of concurrent writers
    #[arg(long, default_value_t = 4)]
    pub writers: usize,
    /// Pause between an acknowledgement and the next insert, in ms
    #[arg(long, default_value_t = 10)]
    pub period_ms: u64,
    /// Pause before each COMMIT, in ms; it adds to every stall
    #[arg(long, default_value_t = 0)]
    pub think_ms: u64,
    /// Make all writers use transactions and retry serialization failures in the same session
    /// (default: half of them)
    #[arg(long)]
    pub transactions: bool,
    /// Fail a run whose stall is far above its target; use it on an idle machine
    #[arg(long)]
    pub limit_stall: bool,
    /// Keep the files of all clusters
    #[arg(long)]
    pub keep: bool,
    /// Print one JSON line per run instead of the table
    #[arg(long)]
    pub json: bool,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// Engine: `postgresql`, `mariadb`, `mysql`, `mongodb` or `ndb`
    #[arg(long, default_value = "postgresql")]
    pub engine: Engine,
    /// Replication topology
    #[arg(long, value_enum, default_value_t = Topology::Standbys)]
    pub topology: Topology,
    /// Product to test
    #[arg(long, value_enum, default_value_t = Make::Sempre)]
    pub make: Make,
}

/// The values of `sempre init --topology`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Topology {
    /// One primary with standbys.
    Standbys,
    /// MariaDB Galera, or MySQL Group Replication.
    Group,
}

/// A product that the lab can test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Make {
    /// sempre itself.
    Sempre,
    /// Patroni, etcd and HAProxy with their shortest timeouts.
    Patroni,
    /// MariaDB Galera with its defaults, and HAProxy.
    Galera,
    /// MySQL Group Replication with its defaults, and MySQL Router.
    GroupReplication,
    /// MySQL NDB Cluster with its defaults, and HAProxy.
    Ndb,
    /// A MongoDB replica set and its driver, both with their defaults.
    Mongodb,
    /// A MongoDB replica set and its driver, both with short timeouts.
    MongodbTuned,
}

/// Parses the fault names of the command line.
pub fn parse(names: &[String], engine: Engine) -> Result<Vec<Fault>> {
    if names.iter().any(|name| name == "all") {
        return Ok(Fault::all().filter(|f| f.applies_to(engine) && !f.needs_zones()).collect());
    }
    names.iter().map(|name| name.parse().map_err(anyhow::Error::msg)).collect()
}

/// The recipe for starting clusters of one product.
pub enum Start {
    Sempre(sempre::Options),
    Patroni(patroni::Options),
    Galera,
    /// With this MySQL Router binary.
    GroupReplication(PathBuf),
    Mongodb(replica_set::Profile),
    Ndb,
}

impl Start {
    /// Starts a cluster, with dedicated disks if `disks` is set.
    pub async fn start(&self, disks: bool) -> Result<Box<dyn Rig>> {
        self.start_with(disks, false).await
    }

    /// Like [`Start::start`], in zones if `zones` is set.
    async fn start_with(&self, disks: bool, zones: bool) -> Result<Box<dyn Rig>> {
        Ok(match self {
            Start::Sempre(options) => {
                let options = sempre::Options { disks, zones, ..options.clone() };
                Box::new(Cluster::start(&options).await?)
            }
            Start::Patroni(options) => Box::new(Patroni::start(options).await?),
            Start::Ndb => Box::new(sempre_lab::ndb::PlainNdb::start().await?),
            Start::Galera => Box::new(Galera::start().await?),
            Start::GroupReplication(router) => {
                Box::new(GroupReplication::start(router.clone()).await?)
            }
            Start::Mongodb(profile) => Box::new(ReplicaSet::start(*profile).await?),
        })
    }
}

/// The recipe for sempre. Builds the binary if none is given.
pub fn sempre(
    engine: Engine,
    topology: Topology,
    binary: Option<PathBuf>,
    settings: &[String],
    members: usize,
) -> Result<Start> {
    sempre_options(engine, topology, binary, settings, members).map(Start::Sempre)
}

/// The options of a sempre cluster. Builds the binary if none is given.
pub fn sempre_options(
    engine: Engine,
    topology: Topology,
    binary: Option<PathBuf>,
    settings: &[String],
    members: usize,
) -> Result<sempre::Options> {
    if engine == Engine::Mongodb {
        install_mongodb()?;
    }
    if engine == Engine::Ndb {
        install_ndb()?;
    }
    let binary = match binary {
        Some(given) => given,
        None => project::build_sempre()?,
    };
    Ok(sempre::Options {
        engine,
        group: topology == Topology::Group || engine == Engine::Ndb,
        binary,
        members,
        settings: settings.to_vec(),
        disks: false,
        zones: false,
        witness: engine == Engine::Ndb,
        tie_breaker: None,
    })
}

/// Installs missing comparison products, and returns Patroni's binary directory.
fn install_peers() -> Result<PathBuf> {
    install("peers.sh", &[])
}

/// Installs MongoDB and PyMongo if they are missing.
fn install_mongodb() -> Result<()> {
    if installed::bin().is_err() {
        install("mongodb.sh", &[])?;
    }
    if installed::python().is_err() {
        install("drivers.sh", &[])?;
    }
    installed::bin().and(installed::python()).map(drop)
}

/// The recipe for MongoDB without sempre, which is installed if it is missing.
pub fn mongodb(profile: replica_set::Profile) -> Result<Start> {
    install_mongodb()?;
    Ok(Start::Mongodb(profile))
}

/// Runs an installation script, and returns the path that it prints.
pub fn install(script: &str, arguments: &[&str]) -> Result<PathBuf> {
    let said = std::process::Command::new(project::root().join("scripts").join(script))
        .args(arguments)
        .stderr(std::process::Stdio::inherit())
        .output()
        .with_context(|| format!("could not start scripts/{script}"))?;
    if !said.status.success() {
        bail!("scripts/{script} could not install the required software");
    }
    Ok(PathBuf::from(String::from_utf8_lossy(&said.stdout).trim()))
}

fn install_ndb() -> Result<()> {
    rig::mysql_bin().or_else(|_| install("mysql.sh", &[]))?;
    sempre_lab::ndb::bin().or_else(|_| install("ndb.sh", &[])).map(drop)
}

/// The recipe for NDB Cluster without sempre, which is built if it is missing.
pub fn ndb() -> Result<Start> {
    install_peers()?;
    install_ndb().map(|()| Start::Ndb)
}

/// The recipe for Galera, which is installed if it is missing.
pub fn galera() -> Result<Start> {
    install_peers()?;
    Ok(Start::Galera)
}

/// The recipe for Group Replication, which is installed if it is missing.
pub fn group_replication() -> Result<Start> {
    install("mysql.sh", &[])?;
    Ok(Start::GroupReplication(mysql_router()?))
}

/// The MySQL Router binary, which is installed if it is missing.
pub fn mysql_router() -> Result<PathBuf> {
    install("mysql.sh", &["router"])
}

/// Debian's newest `PgBouncer`, which is installed if it is missing.
pub fn pgbouncer() -> Result<PathBuf> {
    install("unstable.sh", &["/var/tmp/sempre-pgbouncer", "pgbouncer", "usr/sbin/pgbouncer"])
}

/// The recipe for Patroni, which is installed if it is missing.
pub fn patroni(profile: Profile, synchronous: bool) -> Result<Start> {
    patroni_options(profile, synchronous).map(Start::Patroni)
}

/// The options of Patroni, which is installed if it is missing.
pub fn patroni_options(profile: Profile, synchronous: bool) -> Result<patroni::Options> {
    let environment = match std::env::var_os("PATRONI_BIN") {
        Some(given) => given.into(),
        None => install_peers()?,
    };
    let postgres_bin = rig::postgres_bin()?;
    Ok(patroni::Options { environment, postgres_bin, profile, synchronous, max_connections: 100 })
}

/// The probe's definition of an accepted write under these settings.
pub fn acceptance(engine: Engine, topology: Topology, settings: &[String]) -> Acceptance {
    if engine == Engine::Mongodb {
        return Acceptance::Anywhere;
    }
    if topology == Topology::Group || engine == Engine::Ndb {
        return Acceptance::Group;
    }
    let fast = settings.iter().any(|s| s.replace(' ', "") == "fast_promotion=true");
    if fast { Acceptance::Durable } else { Acceptance::Local }
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    if arguments.faults.iter().any(|name| name == "list") {
        let (engine, group) = (arguments.engine, arguments.topology == Topology::Group);
        for fault in Fault::all().filter(|fault| fault.applies_to(engine)) {
            let aim =
                fault.stall_target_ms(engine, group).map_or("-".into(), |ms| format!("{ms} ms"));
            let why = fault.why_other_in_group().filter(|_| group);
            let why = why.map(|why| format!(" ({why})")).unwrap_or_default();
            println!("{:21} {aim:>9}  {}{why}", fault.name(), fault.what());
        }
        return Ok(true);
    }
    let faults = parse(&arguments.faults, arguments.engine)?;
    let start = match arguments.make {
        Make::Sempre if arguments.tie_breaker => Start::Sempre(crate::tie_breaker::options(
            arguments.engine,
            arguments.binary.clone(),
            &arguments.settings,
        )?),
        Make::Sempre => sempre(
            arguments.engine,
            arguments.topology,
            arguments.binary.clone(),
            &arguments.settings,
            arguments.members,
        )?,
        Make::Galera => galera()?,
        Make::Ndb => ndb()?,
        Make::GroupReplication => group_replication()?,
        Make::Patroni => patroni(Profile::Tuned, true)?,
        Make::Mongodb => mongodb(replica_set::Profile::Default)?,
        Make::MongodbTuned => mongodb(replica_set::Profile::Tuned)?,
    };
    let runs = scope::run(all(arguments, &start, &faults))?;
    if arguments.json {
        for run in &runs {
            println!("{}", serde_json::to_string(run)?);
        }
    } else {
        println!("{}", report::table(&runs));
    }
    let skipped = runs.iter().filter(|run| run.skipped.is_some()).count();
    let failed = runs.iter().filter(|run| !run.passed()).count();
    let passed = runs.len() - skipped - failed;
    if !arguments.json {
        println!("{passed} passed, {failed} failed, {skipped} skipped");
    }
    Ok(failed == 0)
}

/// Runs all faults, reusing the cluster until a run fails.
pub async fn all(arguments: &Arguments, start: &Start, faults: &[Fault]) -> Result<Vec<Run>> {
    let options = runner::Options {
        acceptance: match arguments.make {
            Make::Sempre => acceptance(arguments.engine, arguments.topology, &arguments.settings),
            Make::Patroni => {
                acceptance(Engine::Postgresql, arguments.topology, &arguments.settings)
            }
            _ => Acceptance::Anywhere,
        },
        writers: arguments.writers,
        period: Duration::from_millis(arguments.period_ms),
        think: Duration::from_millis(arguments.think_ms),
        transactions: arguments.transactions,
        limits_stall: arguments.limit_stall,
    };
    let mut runs = Vec::new();
    let mut failures = 0;
    let mut cluster: Option<Box<dyn Rig>> = None;
    let times = faults.iter().flat_map(|fault| (0..arguments.runs).map(move |_| *fault));
    for (index, fault) in times.enumerate() {
        let began = Instant::now();
        let disks = fault.needs_disks() && matches!(start, Start::Sempre(_));
        // The guard's supervisor returns only with a new guard.
        let no_warden = fault == Fault::WardenKilled && index % arguments.runs > 0;
        let zones = fault.needs_zones();
        let has_zones = cluster.as_ref().map(|rig| rig.base().topology.distance().is_ok());
        if no_warden
            || has_zones != Some(zones)
            || disks && cluster.as_ref().is_some_and(|rig| rig.disk("h1", Volume::Data).is_none())
        {
            cluster = None;
        }
        let rig = match &mut cluster {
            Some(rig) => rig,
            None => match start.start_with(disks, zones).await {
                Ok(mut rig) => {
                    rig.base_mut().keep = arguments.keep;
                    cluster.insert(rig)
                }
                Err(error) => {
                    failures += 1;
                    print_status(fault.name(), false, began);
                    if failures >= FORM_FAILURES_MAX {
                        return Err(error);
                    }
                    eprintln!("{error:#}");
                    runs.push(Run::broken(fault, index + 1, &error));
                    continue;
                }
            },
        };
        let mut run = runner::run(rig.as_mut(), fault, index + 1, options).await;
        run.compare_with_hung_database(&runs);
        eprintln!("{}", report::line(&run));
        if run.skipped.is_none() {
            print_status(fault.name(), run.passed(), began);
        }
        if !run.passed() {
            eprintln!("{}", rig.status());
            let base = rig.base_mut();
            base.keep = true;
            eprintln!("    files: {}", base.root.display());
            eprintln!("    replay: {}", replay(arguments, fault));
            // The next fault gets a new cluster.
            cluster = None;
        }
        runs.push(run);
    }
    Ok(runs)
}

fn replay(arguments: &Arguments, fault: Fault) -> String {
    let mut command = format!("cargo xtask lab --fault {} --keep", fault.name());
    if arguments.engine != Engine::default() {
        command += &format!(" --engine {}", arguments.engine.name());
    }
    if arguments.topology == Topology::Group {
        command += " --topology group";
    }
    match arguments.make {
        Make::Sempre => {}
        Make::Patroni => command += " --make patroni",
        Make::Ndb => command += " --make ndb",
        Make::Galera => command += " --make galera",
        Make::GroupReplication => command += " --make group-replication",
        Make::Mongodb => command += " --make mongodb",
        Make::MongodbTuned => command += " --make mongodb-tuned",
    }
    if let Some(binary) = &arguments.binary {
        command += &format!(" --binary {}", binary.display());
    }
    if arguments.tie_breaker {
        command += " --tie-breaker";
    }
    if arguments.members != 3 {
        command += &format!(" --members {}", arguments.members);
    }
    if arguments.writers != 4 {
        command += &format!(" --writers {}", arguments.writers);
    }
    if arguments.period_ms != 10 {
        command += &format!(" --period-ms {}", arguments.period_ms);
    }
    if arguments.think_ms != 0 {
        command += &format!(" --think-ms {}", arguments.think_ms);
    }
    if arguments.transactions {
        command += " --transactions";
    }
    if arguments.limit_stall {
        command += " --limit-stall";
    }
    for setting in &arguments.settings {
        command += &format!(" --set {setting}");
    }
    command
}
