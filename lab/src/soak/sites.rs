//! The soak test of a pair of sites with a shared repository.

use super::{Plan, action::pick};
use crate::{
    dataset::hash,
    rig::Rig,
    sempre::{Cluster, Options},
    sites::{Roles, faults::Fault, trial::Trial, wait_paired},
};
use anyhow::{Context, Result, anyhow};
use std::fs;

/// The commands at the primary site.
const AT_PRIMARY_SITE: [&str; 8] = [
    "site switchover --yes",
    "switchover --yes",
    "restart --rolling",
    "restart HOST",
    "rotate --yes",
    "backup run",
    "backup key --rotate",
    "backup verify",
];
/// The commands at the standby site.
const AT_STANDBY_SITE: [&str; 4] =
    ["site switchover --yes", "restart --rolling", "restart HOST", "reinit --yes HOST"];
/// One round in so many is a fault.
const FAULT_EVERY: u64 = 4;

/// Runs the rounds. After a failure, the files of the sites are kept.
pub async fn run(options: &Options, plan: Plan<'_>) -> Result<()> {
    let mut cluster = Cluster::start_sites(options).await?;
    soak(&mut cluster, plan).await.map_err(|error| {
        cluster.base_mut().keep = true;
        anyhow!("{error:#}\n{}\nfiles: {}", cluster.status(), cluster.base().root.display())
    })
}

async fn soak(cluster: &mut Cluster, plan: Plan<'_>) -> Result<()> {
    share_repository(cluster).await?;
    for number in 1..=plan.rounds {
        let played = play(cluster, plan, number).await;
        eprintln!("round {number}: {}", played.with_context(|| format!("round {number}"))?);
    }
    let primary = wait_paired(cluster).await?.primary;
    cluster.operate_at(&primary, &["backup", "run"]).await?;
    cluster.operate_at(&primary, &["backup", "verify"]).await.map(drop)
}

async fn share_repository(cluster: &Cluster) -> Result<()> {
    cluster.back_up_to_new_repository().await?;
    let (dir, key) = (cluster.repository(), cluster.base().root.join("repository.key"));
    fs::write(&key, cluster.operate(&["backup", "key"]).await?)?;
    let (dir, key) = (dir.to_string_lossy(), key.to_string_lossy());
    let attach = ["backup", "attach", "main", "--dir", &dir, "--key-file", &key];
    cluster.operate_at(&wait_paired(cluster).await?.leader, &attach).await.map(drop)
}

/// Performs one round under writes, and checks the rows of all members. Returns what it did.
async fn play(cluster: &mut Cluster, plan: Plan<'_>, number: u32) -> Result<String> {
    let (random, upgrade) = (|what| hash((plan.seed, number, what)), plan.upgrade_in(number));
    if upgrade.is_none() && random("kind").is_multiple_of(FAULT_EVERY) {
        let fault = pick(Fault::all().collect(), random("fault"));
        fault.run(cluster, number as usize).await.context(fault.name)?;
        return Ok(fault.name.into());
    }
    let Roles { primary, leader } = &wait_paired(cluster).await?;
    let trial = Trial::start(cluster, number as usize).await?;
    let commands = AT_PRIMARY_SITE.map(|line| (primary, line)).into_iter();
    let commands = commands.chain(AT_STANDBY_SITE.map(|line| (leader, line)));
    let (host, line) = pick(commands.collect(), random("command"));
    let done = if let Some(bin_dir) = upgrade {
        cluster.upgrade(primary, bin_dir).await.map(|()| "upgrade".to_owned())?
    } else {
        let line = line.replace("HOST", host);
        cluster.operate_at(host, &Vec::from_iter(line.split(' '))).await?;
        format!("{line} on {host}")
    };
    trial.settle(cluster).await.context(done.clone())?;
    trial.finish(cluster).await.context(done.clone())?;
    Ok(done)
}
