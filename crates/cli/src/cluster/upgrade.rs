//! `sempre upgrade`: upgrades PostgreSQL to a new major version.

use crate::{
    arguments::cluster::UpgradeArgs,
    cluster::wait::{Limit, Poll, SILENCE_TIMEOUT, Wait, too_long},
    connect::GlobalOptions,
    terminal::{self, Progress, fail::Fail},
};
use sempre_api::{
    Client, Status, codes,
    render::clean,
    units::show_ms,
    upgrade::{UpgradeRequest, UpgradeState},
};
use serde_json::json;
use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

/// The time limit for a request to check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(100);
/// The time limit for a request to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the cluster, upgrades it, and waits until it serves again.
pub async fn run(global: &GlobalOptions, how: UpgradeArgs) -> Result<(), Fail> {
    let client = global.client()?;
    let bin_dir = std::path::absolute(&how.bin_dir).unwrap_or(how.bin_dir).display().to_string();
    let progress = Progress::start("checking the members and rehearsing the upgrade");
    let check = |id| UpgradeRequest::Check { bin_dir: bin_dir.clone(), id };
    let checked = poll(&client, &progress, check).await?;
    drop(progress);
    let UpgradeState::Checked { release, rehearsal_ms, delayed, warnings } = checked else {
        return Err(unexpected());
    };
    warnings.iter().for_each(|warning| eprintln!("warning: {}", clean(warning)));
    for name in delayed.iter().map(|name| clean(name)) {
        eprintln!(
            "warning: the delayed standby {name} replays everything for the upgrade, and its delay then begins again"
        );
    }
    let rehearsal = format!("pg_upgrade took {} on a copy of the schema", show_ms(rehearsal_ms));
    if how.check {
        let text = format!("the cluster can be upgraded to PostgreSQL {release}; {rehearsal}");
        global.print_line(&json!({"release": release, "rehearsal_ms": rehearsal_ms}), &text);
        return Ok(());
    }
    let question = format!(
        "Upgrade to PostgreSQL {release}? Clients are held meanwhile ({rehearsal}). A completed upgrade cannot be undone"
    );
    terminal::confirm(how.yes, &question)?;
    let progress = Progress::start(format!("upgrading to PostgreSQL {release}"));
    let begin = |id| UpgradeRequest::Begin { bin_dir: bin_dir.clone(), id };
    let begun = poll(&client, &progress, begin).await?;
    let UpgradeState::Converting { version } = begun else { return Err(unexpected()) };
    progress.step("converting the data while clients are held");
    let failure = commit(&client, version).await?;
    let stall_ms = wait_until_serving(&client, &progress, version).await;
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
    global.print_line(&json!({"release": release, "stall_ms": stall_ms}), &text);
    Ok(())
}

/// Repeats a request while the members work on it. They stop when the command does.
async fn poll(
    client: &Client,
    progress: &Progress,
    request: impl Fn(Option<u64>) -> UpgradeRequest,
) -> Result<UpgradeState, Fail> {
    let (id, mut shown) = (Some(RandomState::new().hash_one(0)), String::new());
    loop {
        match client.upgrade(&request(id), CHECK_TIMEOUT).await {
            Ok(UpgradeState::Checking { progress: now }) if now == shown => {}
            Ok(UpgradeState::Checking { progress: now }) => {
                progress.step(clean(&now));
                shown = now;
            }
            result => return Ok(result?),
        }
    }
}

/// Commits the upgrade when the members are ready. Returns the reason if it was aborted.
async fn commit(client: &Client, version: u64) -> Result<Option<String>, Fail> {
    let poll = async || {
        Ok(match client.upgrade(&UpgradeRequest::Commit { version }, COMMIT_TIMEOUT).await {
            Ok(UpgradeState::Committed) => Poll::Ready(None),
            Ok(UpgradeState::Aborted { why }) => Poll::Ready(Some(why)),
            Ok(_) => Poll::Again,
            Err(_) => Poll::Unanswered,
        })
    };
    let ended = Wait::new(client, Limit::Silence(SILENCE_TIMEOUT)).until(poll).await?;
    ended.ok_or_else(|| too_long("no member reports the outcome of the upgrade"))
}

/// Returns the time without a primary, ms.
async fn wait_until_serving(
    client: &Client,
    progress: &Progress,
    version: u64,
) -> Result<u64, Fail> {
    let serves = async |status: Status| Ok(status.has_serving_primary().then_some(()));
    Wait::advancing(client, SILENCE_TIMEOUT, Some(progress))
        .until_status(version + 1, serves)
        .await?
        .ok_or_else(|| too_long("the upgrade is committed, but the cluster has no primary yet"))?;
    Ok(client.history().await?.last().map_or(0, |entry| entry.stall_ms))
}

fn unexpected() -> Fail {
    Fail::coded(codes::BAD_ANSWER, "the upgrade failed", "the response is unexpected")
}
