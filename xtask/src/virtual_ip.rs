//! `cargo xtask virtual-ip`: cuts off the holder of a virtual IP, with sempre and with keepalived.

use crate::{lab, project};
use anyhow::Result;
use sempre_lab::{
    engine::Engine,
    rig::{Base, Rig},
    scope,
    sempre::{Cluster, Options},
    virtual_ip::{ADDRESS, Keepalived, PORT, Sampler, time_to_connect},
};
use std::{path::PathBuf, time::Duration};

/// The time for the cluster to recover before each fault.
const REST: Duration = Duration::from_secs(4);

#[derive(clap::Args)]
pub struct Arguments {
    /// Number of runs per product
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    if !project::succeeds(std::process::Command::new("keepalived").arg("--version")) {
        lab::install("peers.sh", &[])?;
    }
    let options = Options {
        engine: Engine::Postgresql,
        group: false,
        binary: arguments.binary.clone().map_or_else(project::build_sempre, Ok)?,
        members: 3,
        settings: vec![format!("virtual_ips={ADDRESS}/24")],
        disks: false,
        zones: false,
        witness: false,
        tie_breaker: None,
    };
    scope::run(async {
        let runs = arguments.runs;
        let (ours, overlaps) =
            measure("sempre", Cluster::start(&options).await?.base(), runs).await?;
        let (theirs, _) = measure("keepalived", &Keepalived::start()?.base, runs).await?;
        Ok(overlaps == 0 && ours <= theirs)
    })
}

/// Prints the results of one product. Returns the median time without an answer, and the number of
/// runs with two holders.
async fn measure(product: &str, base: &Base, runs: u32) -> Result<(Duration, u32)> {
    let (mut times, mut overlaps) = (Vec::new(), 0);
    let sampler = Sampler::start(&base.topology, ADDRESS)?;
    for run in 0..runs {
        sampler.holder(|_| true).await?;
        // The faults are spread over keepalived's advertisement interval.
        tokio::time::sleep(REST + Duration::from_secs(1) * run / runs).await;
        let holder = sampler.holder(|_| true).await?;
        time_to_connect(base, (ADDRESS, PORT).into()).await?;
        let before = sampler.samples().overlaps;
        base.topology.cut(&holder)?;
        let time = time_to_connect(base, (ADDRESS, PORT).into()).await?;
        eprintln!("{product}: {holder} was cut off, and the address answered after {time:.2?}");
        times.push(time);
        tokio::time::sleep(Duration::from_millis(200)).await;
        overlaps += u32::from(sampler.samples().overlaps > before);
        base.topology.restore(&holder)?;
    }
    times.sort();
    let (least, median, most) = (times[0], times[times.len() / 2], times[times.len() - 1]);
    println!(
        "{product}: no answer for {median:.2?} ({least:.2?} to {most:.2?}); \
         two holders in {overlaps} of {runs} runs"
    );
    Ok((median, overlaps))
}
