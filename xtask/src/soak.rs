//! `cargo xtask soak`: runs hundreds of random commands and faults on one cluster of each engine
//! and topology.

use crate::{
    backups::figures::table,
    lab::{self, Topology},
};
use anyhow::{Result, ensure};
use clap::value_parser;
use sempre_lab::{engine::Engine, scope, soak};
use std::{
    path::PathBuf,
    time::{SystemTime, UNIX_EPOCH},
};

/// The clusters, and their default numbers of rounds.
const CLUSTERS: [(Engine, Topology, u32); 6] = [
    (Engine::Postgresql, Topology::Standbys, 500),
    (Engine::Mariadb, Topology::Standbys, 100),
    (Engine::Mariadb, Topology::Group, 100),
    (Engine::Mysql, Topology::Standbys, 100),
    (Engine::Mysql, Topology::Group, 100),
    (Engine::Mongodb, Topology::Standbys, 100),
];

#[derive(clap::Args)]
pub struct Arguments {
    /// Engine: `postgresql`, `mariadb`, `mysql` or `mongodb` [default: each]
    #[arg(long)]
    engine: Option<Engine>,
    /// Replication topology [default: each that the engine has]
    #[arg(long, value_enum)]
    topology: Option<Topology>,
    /// Number of rounds [default: 500 with PostgreSQL, or else 100]
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// The seed that selects the commands and faults [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// Run a pair of sites with a shared repository
    #[arg(long)]
    sites: bool,
    /// Use two members, and a bucket as their tie-breaker
    #[arg(long, conflicts_with = "sites")]
    tie_breaker: bool,
    /// Upgrade PostgreSQL to the binaries in this directory in one of the first rounds
    #[arg(long, value_name = "DIR")]
    upgrade_to: Option<String>,
    /// A setting, as for `cargo xtask lab`
    #[arg(long = "set")]
    settings: Vec<String>,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let seed = arguments.seed.unwrap_or(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
    let mut clusters = CLUSTERS.to_vec();
    clusters.retain(|(engine, topology, _)| {
        arguments.engine.is_none_or(|wanted| wanted == *engine)
            && !((arguments.sites || arguments.tie_breaker)
                && (*engine == Engine::Mongodb || *topology == Topology::Group))
            && arguments.topology.is_none_or(|wanted| wanted == *topology)
    });
    ensure!(
        !clusters.is_empty(),
        "only MariaDB and MySQL have groups, and only standbys have pairs of sites or a tie-breaker"
    );
    scope::run(async {
        let mut all_passed = true;
        for (engine, topology, rounds) in clusters {
            let rounds = arguments.rounds.unwrap_or(rounds);
            let name = if topology == Topology::Group { "group" } else { "standbys" };
            let mut options = format!(
                "--engine {} --topology {name} --seed {seed} --rounds {rounds}",
                engine.name()
            );
            options.extend(arguments.tie_breaker.then_some(" --tie-breaker"));
            options.extend(arguments.sites.then_some(" --sites"));
            options.extend(arguments.upgrade_to.iter().map(|dir| format!(" --upgrade-to {dir}")));
            println!("==== {options}");
            match run(arguments, (engine, topology), seed, rounds).await {
                Ok(()) => println!("passed"),
                Err(error) => {
                    println!("FAILED with seed {seed}: {error:#}");
                    println!("replay: cargo xtask soak {options}");
                    all_passed = false;
                }
            }
        }
        Ok(all_passed)
    })
}

async fn run(
    arguments: &Arguments,
    (engine, topology): (Engine, Topology),
    seed: u64,
    rounds: u32,
) -> Result<()> {
    let (binary, settings) = (arguments.binary.clone(), &arguments.settings);
    let options = match arguments.tie_breaker {
        true => crate::tie_breaker::options(engine, binary, settings)?,
        false => lab::sempre_options(engine, topology, binary, settings, 3)?,
    };
    let acceptance = lab::acceptance(engine, topology, settings);
    let upgrade_to = arguments.upgrade_to.as_deref().filter(|_| engine == Engine::Postgresql);
    let plan = soak::Plan { seed, rounds, upgrade_to };
    if arguments.sites {
        return soak::sites::run(&options, plan).await;
    }
    let trends = soak::run(&options, acceptance, plan).await?;
    let mut shown = table(&["resource", "second quarter", "last quarter", "limit"]);
    for soak::Trend { name, early, late, limit } in &trends {
        shown.add_row([name.clone(), early.to_string(), late.to_string(), limit.to_string()]);
    }
    println!("{shown}");
    if (rounds as usize) < soak::ROUNDS_MIN {
        println!("growth is not judged in fewer than {} rounds", soak::ROUNDS_MIN);
    }
    Ok(())
}
