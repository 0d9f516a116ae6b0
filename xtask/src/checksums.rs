//! `cargo xtask bench-compare`: measures `sempre compare` and `pt-table-checksum` on one MariaDB
//! cluster of three members.
//!
//! The tools alternate on the idle cluster. Then the writers' rate is measured before, during and
//! after a throttled comparison. A first round has a tenth of the rows, to show whether the agents'
//! memory depends on the size.

use crate::backups::{
    figures::{median, table},
    watch::largest_peak_mb,
};
use anyhow::{Context, Result, ensure};
use sempre_lab::{
    engine::Engine,
    load::{self, Load},
    rig::{DATABASE_PORT, Rig},
    scope,
    sempre::{Cluster, Options},
    shell,
    topology::{APP, Net},
};
use std::{
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

const PEER: &str = "pt-table-checksum";
const ROWS_PER_INSERT: u64 = 10_000;
const SETUP: &str = "CREATE USER peer IDENTIFIED BY 'peer'; GRANT ALL ON *.* TO peer; \
    CREATE DATABASE bench; \
    CREATE TABLE bench.t (id INT PRIMARY KEY, k INT, c CHAR(120), pad CHAR(60)) CHARSET latin1";
/// The duration of each measurement of the undisturbed rate.
const BASELINE: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub struct Arguments {
    /// Number of runs of each tool; medians are shown
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Number of rows at the full size
    #[arg(long, default_value_t = 5_000_000)]
    rows: u64,
    /// The `--duty` of the throttled comparison, instead of its default
    #[arg(long)]
    duty: Option<String>,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    shell::run(Command::new(PEER).arg("--version"))
        .context("install the package percona-toolkit")?;
    let options = Options {
        engine: Engine::Mariadb,
        group: false,
        binary: arguments.binary.clone().map_or_else(crate::project::build_sempre, Ok)?,
        members: 3,
        settings: Vec::new(),
        disks: false,
        zones: false,
        witness: false,
        tie_breaker: None,
    };
    scope::run(async { measure(&Cluster::start(&options).await?, arguments).await })?;
    Ok(true)
}

async fn measure(cluster: &Cluster, arguments: &Arguments) -> Result<()> {
    let hosts = cluster.base().topology.hosts();
    let primary = &hosts[0];
    cluster.administer(primary, SETUP)?;
    let mut results =
        table(&["rows", "sempre s", "peer s", "throttled: % of rate", "agent peak MB"]);
    for (from, rows) in [(0, arguments.rows / 10), (arguments.rows / 10, arguments.rows)] {
        for first in (from..rows).step_by(ROWS_PER_INSERT as usize) {
            let last = rows.min(first + ROWS_PER_INSERT) - 1;
            let values = "seq, RAND() * 1e6, HEX(RANDOM_BYTES(40)), CONCAT('row ', seq)";
            let insert = format!("INSERT INTO bench.t SELECT {values} FROM seq_{first}_to_{last}");
            cluster.administer(primary, &insert)?;
        }
        let own = || cluster.sempre(primary, &["compare", "--database", "bench", "--duty", "100"]);
        // This run waits for the standbys, and fills the caches.
        own()?;
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..arguments.runs {
            theirs.push(seconds(|| peer(cluster, primary, rows))?);
            ours.push(seconds(own)?);
        }
        let share = share_of_rate(cluster, primary, rows, arguments.duty.as_deref()).await?;
        let mut peak_mb = 0.0;
        for host in hosts {
            peak_mb = largest_peak_mb(cluster.agent(host)?.pid, "sempre").max(peak_mb);
        }
        results.add_row([
            rows.to_string(),
            format!("{:.2}", median(ours)),
            format!("{:.2}", median(theirs)),
            format!("{:.0}", share * 100.0),
            format!("{peak_mb:.0}"),
        ]);
    }
    println!("{results}\nThe peer is `{PEER}`.");
    Ok(())
}

fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let began = Instant::now();
    work().map(|_| began.elapsed().as_secs_f64())
}

/// The peer exits with an error if it finds no standby.
fn peer(cluster: &Cluster, primary: &str, rows: u64) -> Result<()> {
    let topology = &cluster.base().topology;
    let mut command = topology.command(APP, None, PEER);
    command.args(["--no-version-check", "--no-check-binlog-format", "--databases=bench"]);
    command.arg(format!("h={},P={DATABASE_PORT},u=peer,p=peer", topology.address(primary, Net::A)));
    let printed = shell::run(command.arg("--recursion-method=processlist"))?;
    ensure!(printed.contains(&format!(" {rows} ")), "{PEER} did not read all rows: {printed}");
    Ok(())
}

/// The writers' rate during a throttled comparison, relative to that before and after it.
async fn share_of_rate(
    cluster: &Cluster,
    primary: &str,
    rows: u64,
    duty: Option<&str>,
) -> Result<f64> {
    let options = load::Options::new(cluster.endpoint(), format!("writes_{rows}"));
    let options = load::Options { period: Duration::ZERO, ..options };
    let load = Load::start(&cluster.base().app, options).await?;
    let rate = |work: &dyn Fn() -> Result<()>| {
        let before = load.fewest_acks();
        seconds(work).map(|seconds| (load.fewest_acks() - before) as f64 / seconds)
    };
    let idle = || {
        std::thread::sleep(BASELINE);
        Ok(())
    };
    let before = rate(&idle)?;
    let mut command = vec!["compare", "--database", "bench"];
    command.extend(duty.into_iter().flat_map(|duty| ["--duty", duty]));
    let during = rate(&|| cluster.sempre(primary, &command).map(drop))?;
    let after = rate(&idle)?;
    load.finish().await?;
    Ok(2.0 * during / (before + after))
}
