//! `cargo xtask bench`: runs the same faults under the same load against sempre and a comparison
//! product (Patroni, Galera, Group Replication or plain MongoDB).

use crate::{
    lab::{self, Start, Topology},
    mongodb, overhead,
};
use anyhow::{Context, Result, ensure};
use sempre_lab::{
    engine::Engine,
    faults::Fault,
    mongodb::replica_set,
    patroni::Profile,
    probe::Acceptance,
    report,
    runner::{self, Run},
    scope,
};
use std::{collections::BTreeSet, path::PathBuf, time::Duration};

/// The faults that all products support.
const FAULTS: [Fault; 5] =
    [Fault::Switchover, Fault::DatabaseKilled, Fault::HostLost, Fault::CutOff, Fault::Hung];

/// The policy keys that the group topology rejects.
const NOT_IN_GROUPS: [&str; 4] = ["durability", "strict", "fast_promotion", "on_crash"];

#[derive(clap::Args)]
pub struct Arguments {
    /// Engine: `postgresql` (compared with Patroni), `mariadb` (with Galera) or `mysql` (with Group
    /// Replication). The last two run both with standbys and as a group. `mongodb` is compared
    /// with a plain replica set, with default and with tuned settings, and `ndb` with NDB Cluster
    /// behind HAProxy
    #[arg(long, default_value = "postgresql")]
    engine: Engine,
    /// A fault by name; may be repeated
    #[arg(long = "fault")]
    faults: Vec<String>,
    /// Number of runs per fault
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Use Patroni's default timeouts instead of the shortest it allows
    #[arg(long)]
    patroni_default: bool,
    /// Use Patroni's default asynchronous replication instead of waiting for a standby
    #[arg(long)]
    patroni_async: bool,
    /// A sempre policy setting as key=value
    #[arg(long = "set")]
    settings: Vec<String>,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Run only this product
    #[arg(long, value_enum)]
    only: Option<lab::Make>,
    /// Measure the resource use of an idle cluster instead of injecting faults
    #[arg(long)]
    idle: bool,
    /// Compare commits per second with plain PostgreSQL instead of injecting faults. With MongoDB,
    /// measure only the command rate of routing and the memory of a member
    #[arg(long, conflicts_with = "idle")]
    throughput: bool,
    /// Print one JSON line per run instead of the tables
    #[arg(long)]
    json: bool,
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let is_mongodb = arguments.engine == Engine::Mongodb;
    ensure!(
        !arguments.throughput || is_mongodb || arguments.engine == Engine::Postgresql,
        "--throughput is available for PostgreSQL and MongoDB only"
    );
    let faults = match arguments.faults.as_slice() {
        [] if is_mongodb => mongodb::FAULTS.to_vec(),
        [] if arguments.engine == Engine::Ndb => {
            [&FAULTS[..], &[Fault::DataNodeKilled, Fault::DataNodeFrozen]].concat()
        }
        [] => FAULTS.to_vec(),
        names => lab::parse(names, arguments.engine)?,
    };
    let makes = makes(arguments)?;
    if arguments.idle {
        let starts: Vec<Start> = makes.into_iter().map(|(start, _)| start).collect();
        return overhead::idle(&starts, arguments.json);
    }
    let sempre = makes.iter().map(|(start, _)| start).find(|s| matches!(s, Start::Sempre(_)));
    if arguments.throughput && is_mongodb {
        let sempre = sempre.context("--throughput measures sempre, which --only leaves out")?;
        return mongodb::overhead(sempre, arguments.runs, arguments.json).map(|()| true);
    }
    if arguments.throughput {
        let starts: Vec<Start> = makes.into_iter().map(|(start, _)| start).collect();
        return overhead::throughput(&starts, arguments.runs, arguments.json);
    }
    let rest = if is_mongodb { mongodb::REST } else { Duration::ZERO };
    let runs = scope::run(all(&makes, &faults, arguments.runs, rest))?;
    if arguments.json {
        for run in &runs {
            println!("{}", serde_json::to_string(run)?);
        }
    } else if is_mongodb {
        println!("{}\n{}", report::table(&runs), mongodb::ratios(&runs));
    } else {
        println!("{}", report::table(&runs));
        let ours = runs.iter().filter(|run| run.is_ours()).map(|run| run.make);
        let theirs = runs.iter().find(|run| !run.is_ours()).map(|run| run.make);
        if let Some(theirs) = theirs {
            for ours in ours.collect::<BTreeSet<_>>() {
                println!("{}", report::ratios(&runs, ours, theirs));
            }
        }
    }
    if let Some(sempre) = sempre.filter(|_| is_mongodb && arguments.faults.is_empty()) {
        mongodb::overhead(sempre, arguments.runs, arguments.json)?;
    }
    // Failures of a comparison product do not fail the command.
    Ok(runs.iter().filter(|run| run.is_ours()).all(Run::passed))
}

/// The products to compare.
fn makes(arguments: &Arguments) -> Result<Vec<(Start, Acceptance)>> {
    let engine = arguments.engine;
    let mut makes = Vec::new();
    let wanted = |make| arguments.only.is_none_or(|only| only == make);
    let topologies = match engine {
        Engine::Postgresql | Engine::Mongodb | Engine::Ndb => &[Topology::Standbys][..],
        Engine::Mariadb | Engine::Mysql => &[Topology::Standbys, Topology::Group],
    };
    for topology in topologies.iter().filter(|_| wanted(lab::Make::Sempre)) {
        if *topology == Topology::Group
            && let Some(setting) = arguments.settings.iter().find(|setting| not_in_groups(setting))
        {
            eprintln!("skipping the group topology, which rejects `{setting}`");
            continue;
        }
        let (binary, settings) = (arguments.binary.clone(), &arguments.settings);
        let start = lab::sempre(engine, *topology, binary, settings, 3)?;
        makes.push((start, lab::acceptance(engine, *topology, settings)));
    }
    match engine {
        Engine::Postgresql if wanted(lab::Make::Patroni) => {
            let profile = if arguments.patroni_default { Profile::Default } else { Profile::Tuned };
            let start = lab::patroni(profile, !arguments.patroni_async)?;
            makes.push((start, Acceptance::Durable));
        }
        Engine::Mariadb if wanted(lab::Make::Galera) => {
            makes.push((lab::galera()?, Acceptance::Anywhere));
        }
        Engine::Mysql if wanted(lab::Make::GroupReplication) => {
            makes.push((lab::group_replication()?, Acceptance::Anywhere));
        }
        Engine::Ndb if wanted(lab::Make::Ndb) => makes.push((lab::ndb()?, Acceptance::Anywhere)),
        Engine::Mongodb => {
            let plain = [
                (lab::Make::Mongodb, replica_set::Profile::Default),
                (lab::Make::MongodbTuned, replica_set::Profile::Tuned),
            ];
            for (_, profile) in plain.into_iter().filter(|(make, _)| wanted(*make)) {
                makes.push((lab::mongodb(profile)?, Acceptance::Anywhere));
            }
        }
        _ => {}
    }
    Ok(makes)
}

fn not_in_groups(setting: &str) -> bool {
    let name = setting.split('=').next().unwrap_or_default();
    NOT_IN_GROUPS.contains(&name.trim())
}

/// In each round, a new cluster of each product runs all faults. The products alternate, so that a
/// drift in the machine's speed affects all alike. Each fault follows a pause of `rest`.
async fn all(
    makes: &[(Start, Acceptance)],
    faults: &[Fault],
    rounds: usize,
    rest: Duration,
) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for _ in 0..rounds {
        for (start, acceptance) in makes {
            let mut cluster = Some(start.start(false).await?);
            for fault in faults {
                let rig = match &mut cluster {
                    Some(rig) => rig,
                    None => cluster.insert(start.start(false).await?),
                };
                tokio::time::sleep(rest).await;
                let options = runner::Options::new(*acceptance);
                let run = runner::run(rig.as_mut(), *fault, runs.len() + 1, options).await;
                eprintln!("{}", report::line(&run));
                if !run.passed() {
                    rig.base_mut().keep = true;
                    eprintln!("    files: {}", rig.base().root.display());
                    cluster = None;
                }
                runs.push(run);
            }
        }
    }
    Ok(runs)
}
