//! `cargo xtask lab`: causes faults in a running cluster, and prints what clients saw.

use crate::project;
use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use sempre_lab::{
    engine::Engine,
    faults::Fault,
    galera::Galera,
    group_replication::GroupReplication,
    patroni::{self, Patroni, Profile},
    probe::Acceptance,
    report,
    rig::{self, Rig},
    runner::{self, Run},
    scope,
    sempre::{self, Cluster},
};
use std::{path::PathBuf, time::Duration};

/// Clusters that may fail to form before the rest is given up: something basic is wrong then.
const FORM_FAILURES_MAX: usize = 2;

#[derive(clap::Args, Clone)]
pub struct Arguments {
    /// A fault by name, several times if wished, or `all`; `list` shows them
    #[arg(long = "fault", default_value = "all")]
    pub faults: Vec<String>,
    /// How many times each
    #[arg(long, default_value_t = 1)]
    pub runs: usize,
    /// Policy of the cluster, as key=value; of PostgreSQL, as postgresql.key=value; of the
    /// application's routing, as route.flag=value
    #[arg(long = "set")]
    pub settings: Vec<String>,
    /// How many members
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// How many clients write at once
    #[arg(long, default_value_t = 4)]
    pub writers: usize,
    /// How long each waits between an acknowledgement and its next insert, ms
    #[arg(long, default_value_t = 10)]
    pub period_ms: u64,
    /// How long each waits in a transaction, before its COMMIT, ms. That is part of every stall
    #[arg(long, default_value_t = 0)]
    pub think_ms: u64,
    /// All clients use transactions, and retry serialization failures in the same session; else half of them do
    #[arg(long)]
    pub transactions: bool,
    /// Leave all files of the clusters
    #[arg(long)]
    pub keep: bool,
    /// Print the runs as JSON, a line each, instead of the table
    #[arg(long)]
    pub json: bool,
    /// This binary, instead of building one
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// What the cluster is made of: `postgresql`, `mariadb` or `mysql`
    #[arg(long, default_value = "postgresql")]
    pub engine: Engine,
    /// How its databases work together
    #[arg(long, value_enum, default_value_t = Topology::Standbys)]
    pub topology: Topology,
    /// What to cause faults in
    #[arg(long, value_enum, default_value_t = Make::Sempre)]
    pub make: Make,
}

/// As `sempre init --topology` takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Topology {
    /// One is written to, the others replicate from it.
    Standbys,
    /// MariaDB Galera, or MySQL Group Replication.
    Group,
}

/// What can be in the lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Make {
    /// This project.
    Sempre,
    /// Patroni, etcd and HAProxy, at their fastest.
    Patroni,
    /// MariaDB Galera with its defaults, and HAProxy.
    Galera,
    /// MySQL Group Replication with its defaults, and MySQL Router.
    GroupReplication,
}

/// The faults meant by names on the command line.
pub fn parse(names: &[String]) -> Result<Vec<Fault>> {
    if names.iter().any(|name| name == "all") {
        return Ok(Fault::all().collect());
    }
    names.iter().map(|name| name.parse().map_err(anyhow::Error::msg)).collect()
}

/// How clusters of one make are started.
pub enum Start {
    Sempre(sempre::Options),
    Patroni(patroni::Options),
    Galera,
    /// By this program of MySQL Router.
    GroupReplication(PathBuf),
}

impl Start {
    /// A running cluster, with disks of its own if `disks`.
    pub async fn start(&self, disks: bool) -> Result<Box<dyn Rig>> {
        Ok(match self {
            Start::Sempre(options) => {
                let options = sempre::Options { disks, ..options.clone() };
                Box::new(Cluster::start(&options).await?)
            }
            Start::Patroni(options) => Box::new(Patroni::start(options).await?),
            Start::Galera => Box::new(Galera::start().await?),
            Start::GroupReplication(router) => {
                Box::new(GroupReplication::start(router.clone()).await?)
            }
        })
    }
}

/// Starts of `sempre` as wished.
pub fn sempre(
    engine: Engine,
    topology: Topology,
    binary: Option<PathBuf>,
    settings: &[String],
    members: usize,
) -> Result<Start> {
    let binary = match binary {
        Some(given) => given,
        None => project::build_sempre()?,
    };
    Ok(Start::Sempre(sempre::Options {
        engine,
        group: topology == Topology::Group,
        binary,
        members,
        settings: settings.to_vec(),
        disks: false,
    }))
}

/// Installs what is compared with, where it is missing. The folder of Patroni's programs.
fn install_peers() -> Result<PathBuf> {
    install("peers.sh", &[])
}

/// Runs one of our scripts that install something. The path it prints.
fn install(script: &str, arguments: &[&str]) -> Result<PathBuf> {
    let said = std::process::Command::new(project::root().join("scripts").join(script))
        .args(arguments)
        .stderr(std::process::Stdio::inherit())
        .output()
        .with_context(|| format!("could not start scripts/{script}"))?;
    if !said.status.success() {
        bail!("scripts/{script} could not install what is compared with");
    }
    Ok(PathBuf::from(String::from_utf8_lossy(&said.stdout).trim()))
}

/// Starts of Galera; installs it where it is missing.
pub fn galera() -> Result<Start> {
    install_peers()?;
    Ok(Start::Galera)
}

/// Starts of MySQL Group Replication; installs it where it is missing.
pub fn group_replication() -> Result<Start> {
    install("mysql.sh", &[])?;
    Ok(Start::GroupReplication(mysql_router()?))
}

/// The program of MySQL Router; installs it where it is missing.
pub fn mysql_router() -> Result<PathBuf> {
    install("mysql.sh", &["router"])
}

/// The newest `PgBouncer` that Debian has; installs it where it is missing.
pub fn pgbouncer() -> Result<PathBuf> {
    install("unstable.sh", &["/var/tmp/sempre-pgbouncer", "pgbouncer", "usr/sbin/pgbouncer"])
}

/// Starts of Patroni; installs it where it is missing.
pub fn patroni(profile: Profile, synchronous: bool) -> Result<Start> {
    let environment = match std::env::var_os("PATRONI_BIN") {
        Some(given) => given.into(),
        None => install_peers()?,
    };
    let postgres_bin = rig::postgres_bin()?;
    Ok(Start::Patroni(patroni::Options { environment, postgres_bin, profile, synchronous }))
}

/// What counts as taking a write under these settings.
pub fn acceptance(topology: Topology, settings: &[String]) -> Acceptance {
    if topology == Topology::Group {
        return Acceptance::Group;
    }
    let fast = settings.iter().any(|s| s.replace(' ', "") == "fast_promotion=true");
    if fast { Acceptance::Durable } else { Acceptance::Local }
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    if arguments.faults.iter().any(|name| name == "list") {
        for fault in Fault::all() {
            let group = (arguments.topology == Topology::Group).then_some(arguments.engine);
            let aim = fault.stall_target_ms(group).map_or("-".into(), |ms| format!("{ms} ms"));
            let why = group.and_then(|_| fault.why_other_in_group());
            let why = why.map(|why| format!(" ({why})")).unwrap_or_default();
            println!("{:16} {aim:>9}  {}{why}", fault.name(), fault.what());
        }
        return Ok(true);
    }
    let faults = parse(&arguments.faults)?;
    let start = match arguments.make {
        Make::Sempre => sempre(
            arguments.engine,
            arguments.topology,
            arguments.binary.clone(),
            &arguments.settings,
            arguments.members,
        )?,
        Make::Galera => galera()?,
        Make::GroupReplication => group_replication()?,
        Make::Patroni => patroni(Profile::Tuned, true)?,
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

/// All runs, in one cluster as long as it stays whole.
pub async fn all(arguments: &Arguments, start: &Start, faults: &[Fault]) -> Result<Vec<Run>> {
    let options = runner::Options {
        acceptance: match arguments.make {
            Make::Galera | Make::GroupReplication => Acceptance::Anywhere,
            _ => acceptance(arguments.topology, &arguments.settings),
        },
        writers: arguments.writers,
        period: Duration::from_millis(arguments.period_ms),
        think: Duration::from_millis(arguments.think_ms),
        transactions: arguments.transactions,
    };
    let mut runs = Vec::new();
    let mut failures = 0;
    let mut cluster: Option<Box<dyn Rig>> = None;
    let times = faults.iter().flat_map(|fault| (0..arguments.runs).map(move |_| *fault));
    for (index, fault) in times.enumerate() {
        let disks = fault == Fault::DiskFull;
        // A warden comes back only with a new guard.
        let no_warden = fault == Fault::WardenKilled && index % arguments.runs > 0;
        if no_warden || disks && cluster.as_ref().is_some_and(|rig| !rig.fill_disk_possible()) {
            cluster = None;
        }
        let rig = match &mut cluster {
            Some(rig) => rig,
            None => match start.start(disks).await {
                Ok(mut rig) => {
                    rig.base_mut().keep = arguments.keep;
                    cluster.insert(rig)
                }
                Err(error) => {
                    failures += 1;
                    if failures >= FORM_FAILURES_MAX {
                        return Err(error);
                    }
                    eprintln!("{error:#}");
                    runs.push(Run::broken(fault, index + 1, &error));
                    continue;
                }
            },
        };
        let run = runner::run(rig.as_mut(), fault, index + 1, options).await;
        eprintln!("{}", report::line(&run));
        if !run.passed() {
            eprintln!("{}", rig.status());
            let base = rig.base_mut();
            base.keep = true;
            eprintln!("    files: {}", base.root.display());
            eprintln!("    replay: {}", replay(arguments, fault));
            // The next fault gets a cluster that nothing is wrong with.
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
        Make::Galera => command += " --make galera",
        Make::GroupReplication => command += " --make group-replication",
    }
    if let Some(binary) = &arguments.binary {
        command += &format!(" --binary {}", binary.display());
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
    for setting in &arguments.settings {
        command += &format!(" --set {setting}");
    }
    command
}
