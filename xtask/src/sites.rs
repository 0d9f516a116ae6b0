//! `cargo xtask sites`: injects faults into a cluster with a standby site.

pub mod bench;

use crate::{project, tiers::print_status};
use anyhow::Result;
use sempre_lab::{
    engine::Engine,
    load::Report,
    rig::Rig,
    scope,
    sempre::{Cluster, Options},
    sites::faults::Fault,
};
use std::{path::PathBuf, time::Instant};

/// The number of members of each site.
const MEMBERS: usize = 3;

#[derive(clap::Args)]
pub struct Arguments {
    /// A fault by name, or `all`; may be repeated. `list` shows the faults
    #[arg(long = "fault", default_value = "all")]
    faults: Vec<String>,
    /// Number of runs per fault
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Engine: `postgresql`, `mariadb` or `mysql`
    #[arg(long, default_value = "postgresql")]
    engine: Engine,
    #[command(flatten)]
    sempre: Sempre,
}

/// The options of the pair of sempre clusters.
#[derive(clap::Args)]
struct Sempre {
    /// A setting: key=value for the policy of both sites, route.flag=value for the router
    #[arg(long = "set")]
    settings: Vec<String>,
    /// Keep the files of all clusters
    #[arg(long)]
    keep: bool,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

impl Sempre {
    /// Builds the binary if none is given.
    fn options(&self, engine: Engine) -> Result<Options> {
        Ok(Options {
            engine,
            group: false,
            binary: self.binary.clone().map_or_else(project::build_sempre, Ok)?,
            members: MEMBERS,
            settings: self.settings.clone(),
            disks: false,
            zones: false,
            witness: false,
            tie_breaker: None,
        })
    }
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let has = |word: &str| arguments.faults.iter().any(|name| name == word);
    if has("list") {
        Fault::all().for_each(|fault| println!("{}", fault.name));
        return Ok(true);
    }
    let faults: Vec<Fault> = match has("all") {
        true => Fault::all().collect(),
        false => arguments.faults.iter().map(|name| Fault::named(name)).collect::<Result<_>>()?,
    };
    let runs: Vec<_> = faults.iter().flat_map(|fault| vec![*fault; arguments.runs]).collect();
    let options = arguments.sempre.options(arguments.engine)?;
    let failed = scope::run(run_all(&runs, &options, arguments.sempre.keep))?;
    println!("{} passed, {failed} failed, 0 skipped", runs.len() - failed);
    Ok(failed == 0)
}

/// Reuses the sites until a run fails. Returns the number of failed runs.
async fn run_all(runs: &[Fault], options: &Options, keep: bool) -> Result<usize> {
    let (mut failed, mut healthy) = (0, None);
    for (number, fault) in runs.iter().enumerate() {
        let mut cluster = match healthy.take() {
            Some(cluster) => cluster,
            None => Cluster::start_sites(options).await?,
        };
        let began = Instant::now();
        let outcome = fault.run(&mut cluster, number).await;
        cluster.base_mut().keep = keep || outcome.is_err();
        print_status(fault.name, outcome.is_ok(), began);
        match outcome {
            Ok((report, notes)) => {
                eprintln!("    {}", [vec![summary(&report)], notes].concat().join("; "));
                healthy = Some(cluster);
            }
            Err(error) => {
                failed += 1;
                eprintln!("    {error:#}");
                for host in cluster.base().topology.hosts().iter().step_by(MEMBERS) {
                    let status = cluster.sempre(host, &["status"]);
                    eprintln!("{}", status.unwrap_or_else(|error| format!("{error:#}")));
                }
                eprintln!("    files: {}", cluster.base().root.display());
            }
        }
    }
    Ok(failed)
}

fn summary(report: &Report) -> String {
    let Report { stall_ms, errors, retried, sessions_cut, lost, acked, .. } = report;
    format!(
        "stall {stall_ms} ms, {errors} errors, {retried} retried, {sessions_cut} sessions cut, \
         {lost} of {acked} rows lost"
    )
}
