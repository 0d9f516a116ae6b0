//! Cuts each combination of the three links between two members and their tie-breaker, and compares
//! such a cluster with one of three members.

use crate::{
    faults::Fault,
    object_store::HOST,
    probe::Acceptance,
    report::median,
    rig::{self, Rig},
    runner,
    sempre::{Cluster, Options},
};
use anyhow::{Context, Result, anyhow, ensure};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Only a recovery that hangs takes this long.
const DEADLINE: Duration = Duration::from_secs(120);
/// Longer than a lease and a claim.
const CUT_FOR: Duration = Duration::from_secs(4);
const RATE_FOR: Duration = Duration::from_secs(5);

/// Runs the seven combinations. The application reaches both members throughout.
pub async fn cut_links(options: &Options) -> Result<()> {
    let mut cluster = Cluster::start(options).await?;
    for combination in 1..8 {
        cut(&cluster, combination).await.map_err(|error| {
            cluster.base_mut().keep = true;
            anyhow!("{error:#}\n{}\nfiles: {}", cluster.status(), cluster.base().root.display())
        })?;
    }
    Ok(())
}

async fn cut(cluster: &Cluster, combination: u8) -> Result<()> {
    let (topology, primary) =
        (&cluster.base().topology, &*rig::wait_whole(cluster, DEADLINE).await?);
    let standby =
        &**topology.hosts().iter().find(|host| *host != primary).context("there is no standby")?;
    let all = [(primary, standby), (primary, HOST), (standby, HOST)];
    let is_cut = [1, 2, 4].map(|bit| combination & bit != 0);
    let links = Vec::from_iter(
        all.into_iter().zip(is_cut).filter_map(|(link, is_cut)| is_cut.then_some(link)),
    );
    let expected = match is_cut {
        [false, ..] | [true, false, _] => Some(primary),
        [true, true, false] => Some(standby),
        [true, true, true] => None,
    };
    println!("primary {primary}, cut {links:?}: {} must serve", expected.unwrap_or("none"));
    let (table, database) =
        (format!("lab_acks_{combination}"), rig::database_pid(cluster.base(), primary));
    let load = runner::start_load(cluster, &table, runner::Options::new(Acceptance::Local)).await?;
    let probe = runner::start_probe(cluster, Acceptance::Local);
    runner::wait_written(&load, Instant::now()).await?;
    topology.links().separate(&links)?;
    sleep(CUT_FOR).await;
    if expected.is_some() {
        runner::wait_written(&load, Instant::now()).await?;
    }
    // From now on the tie-breaker is not needed.
    topology.links().separate(&all[1..])?;
    let during = runner::start_probe(cluster, Acceptance::Local);
    sleep(CUT_FOR).await;
    let mut writers =
        Vec::from_iter(during.finish().await?.spans.into_iter().map(|span| span.member));
    writers.dedup();
    ensure!(writers.iter().eq(expected), "{writers:?} accepted writes");
    if expected.is_some() {
        runner::wait_written(&load, Instant::now()).await?;
    }
    let has_restarted = rig::database_pid(cluster.base(), primary) != database;
    ensure!(expected != Some(primary) || !has_restarted, "the primary's database was restarted");
    topology.links().restore()?;
    rig::wait_whole(cluster, DEADLINE).await?;
    runner::wait_written(&load, Instant::now()).await?;
    let report = load.finish().await?;
    let mut failures =
        runner::probe_failures(cluster, Acceptance::Local, probe.finish().await?).await;
    failures.extend(runner::row_failures(&report));
    failures.extend(
        (report.sessions_cut > 0).then(|| format!("sessions were lost: {:?}", report.first_errors)),
    );
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    println!("  {} rows, longest stall {} ms", report.acked, report.stall_ms);
    runner::converged(cluster, &table).await
}

/// Prints the medians of alternating runs.
pub async fn compare(options: &Options, runs: usize) -> Result<()> {
    let usual = runner::Options::new(Acceptance::Local);
    let two = Cluster::start(options).await?;
    let mut rates = [Vec::new(), Vec::new()];
    for run in 0..2 * runs {
        // The order is without, with, with, without, and so on, which cancels a trend.
        let has_it = run.div_ceil(2) % 2;
        two.operate(if has_it == 1 {
            &["tie-breaker", "set", "main"]
        } else {
            &["tie-breaker", "remove"]
        })
        .await?;
        let load = runner::start_load(
            &two,
            &format!("lab_rate_{run}"),
            runner::Options { period: Duration::ZERO, ..usual },
        )
        .await?;
        sleep(RATE_FOR).await;
        let report = load.finish().await?;
        rates[has_it].push(report.acked as u64 * 1_000 / report.duration_ms);
    }
    println!(
        "commits/s without and with the tie-breaker: {:?} of {rates:?}",
        rates.clone().map(median)
    );
    two.operate(&["tie-breaker", "set", "main"]).await?;
    let mut clusters =
        [Cluster::start(&Options { members: 3, tie_breaker: None, ..options.clone() }).await?, two];
    for (first, fault) in [(0, Fault::HostLost), (runs, Fault::StandbyLost)] {
        let mut stalls = [Vec::new(), Vec::new()];
        for number in first..first + runs {
            for (cluster, stalls) in clusters.iter_mut().zip(&mut stalls) {
                let run = runner::run(cluster, fault, number, usual).await;
                ensure!(run.passed(), "{}", run.failures.join("; "));
                stalls.extend(run.load.map(|load| load.stall_ms));
            }
        }
        println!(
            "{}, ms of stall with three members and with two: {:?} of {stalls:?}",
            fault.name(),
            stalls.clone().map(median)
        );
    }
    Ok(())
}
