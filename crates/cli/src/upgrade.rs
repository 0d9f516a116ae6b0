//! `sempre upgrade`: upgrades PostgreSQL to a new major version.

use crate::{
    change::too_long,
    connect::GlobalOptions,
    fail::Fail,
    show,
    terminal::{self, Progress},
};
use sempre_api::{
    Client,
    units::show_ms,
    upgrade::{UpgradeRequest, UpgradeState},
};
use serde_json::{Value, json};
use std::{path::PathBuf, time::Duration};
use tokio::time::{Instant, sleep};

/// The time limit for the check, which includes a rehearsal.
const CHECK_TIMEOUT: Duration = Duration::from_secs(100);
/// The time limit for a request to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The command gives up if the cluster does not answer or serve for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between two requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The arguments of `sempre upgrade`.
#[derive(Debug, clap::Args)]
pub struct UpgradeArgs {
    /// The directory of the new version's binaries, which is the same on every member
    #[arg(long, value_name = "DIR")]
    bin_dir: PathBuf,
    /// Only check whether the cluster can be upgraded
    #[arg(long)]
    check: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Checks the cluster, upgrades it, and waits until it serves again.
pub async fn run(global: &GlobalOptions, how: UpgradeArgs) -> Result<(), Fail> {
    let client = global.client()?;
    let bin_dir = std::path::absolute(&how.bin_dir).unwrap_or(how.bin_dir).display().to_string();
    let progress = Progress::start("checking the members and rehearsing the upgrade");
    let check = UpgradeRequest::Check { bin_dir: bin_dir.clone() };
    let checked = client.upgrade(&check, CHECK_TIMEOUT).await?;
    drop(progress);
    let UpgradeState::Checked { release, rehearsal_ms } = checked else { return Err(unexpected()) };
    let rehearsal = format!("pg_upgrade took {} on a copy of the schema", show_ms(rehearsal_ms));
    if how.check {
        let text = format!("the cluster can be upgraded to PostgreSQL {release}; {rehearsal}");
        return print(global, &json!({"release": release, "rehearsal_ms": rehearsal_ms}), &text);
    }
    let question = format!(
        "Upgrade to PostgreSQL {release}? Clients are held meanwhile ({rehearsal}). A completed upgrade cannot be undone"
    );
    terminal::confirm(how.yes, &question)?;
    let progress = Progress::start(format!("upgrading to PostgreSQL {release}"));
    let begin = UpgradeRequest::Begin { bin_dir: bin_dir.clone() };
    let begun = client.upgrade(&begin, CHECK_TIMEOUT).await?;
    let UpgradeState::Converting { version } = begun else { return Err(unexpected()) };
    let failure = commit(&client, version).await?;
    let stall_ms = wait_until_serving(&client, version).await;
    drop(progress);
    if let Some(why) = failure {
        let next =
            "`sempre status` shows the cluster. Remove the cause, and run the command again.";
        return Err(Fail::new(
            "the upgrade was aborted, and the cluster keeps its version",
            why,
            next,
        ));
    }
    let stall_ms = stall_ms?;
    let text = format!(
        "the cluster runs PostgreSQL {release}; clients were held for {}\n\
         the statistics are being refreshed, and each repository gets a full backup\n\
         next: change `bin_dir` to {bin_dir} in the config files that set it, and update your extensions",
        show_ms(stall_ms)
    );
    print(global, &json!({"release": release, "stall_ms": stall_ms}), &text)
}

/// Commits the upgrade when the members are ready. Returns the reason if it was aborted.
async fn commit(client: &Client, version: u64) -> Result<Option<String>, Fail> {
    let mut answered = Instant::now();
    while answered.elapsed() < SILENCE_TIMEOUT {
        match client.upgrade(&UpgradeRequest::Commit { version }, COMMIT_TIMEOUT).await {
            Ok(UpgradeState::Committed) => return Ok(None),
            Ok(UpgradeState::Aborted { why }) => return Ok(Some(why)),
            Ok(_) => answered = Instant::now(),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
    Err(too_long("no member reports the outcome of the upgrade"))
}

/// Returns the time without a primary, ms.
async fn wait_until_serving(client: &Client, version: u64) -> Result<u64, Fail> {
    let began = Instant::now();
    while began.elapsed() < SILENCE_TIMEOUT {
        let status = client.status().await;
        if status.is_ok_and(|s| s.record_version > version && s.has_serving_primary()) {
            return Ok(client.history().await?.last().map_or(0, |entry| entry.stall_ms));
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(too_long("the upgrade is committed, but the cluster has no primary yet"))
}

fn unexpected() -> Fail {
    Fail::coded(sempre_api::codes::BAD_ANSWER, "the upgrade failed", "the response is unexpected")
}

fn print(global: &GlobalOptions, value: &Value, text: &str) -> Result<(), Fail> {
    match global.json {
        true => show::print_json(value),
        false => show::print(&format!("{text}\n")),
    }
    Ok(())
}
