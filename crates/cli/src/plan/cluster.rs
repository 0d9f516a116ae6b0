//! The steps that move a primary in production.
//!
//! Each step looks at the cluster first, and requests nothing if its goal is reached. A switchover
//! without `to` notes its starting point, so that a second attempt does not switch back.

use super::child::{self, options, sempre};
use crate::cluster::wait::while_advancing;
use sempre_api::{Client, Status, status::ClusterPhase};
use sempre_model::{MemberId, cluster_state::Cause, policy::Durability};
use sempre_plan::{Attempt, Change, Failure, Outcome, wait};
use serde::Deserialize;
use serde_json::json;
use std::{path::Path, time::Duration};

/// How long a step waits without progress for the end of a change, or for a writable primary.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const UNCHANGED: &str = "no change was requested";

/// The output of `sempre --json site status`.
#[derive(Debug, Deserialize)]
pub struct Site {
    pub role: String,
    pub name: Option<String>,
    pub writable: bool,
    pub lag_seconds: Option<f64>,
    pub other: Option<OtherSite>,
}

#[derive(Debug, Deserialize)]
pub struct OtherSite {
    pub name: String,
    pub writable: bool,
}

impl Site {
    pub async fn of(config: &Path) -> Result<Self, Failure> {
        let site: Self =
            serde_json::from_value(child::ask(sempre(config, &["site", "status"])?).await?)?;
        match site.role.as_str() {
            "unpaired" => Err(Failure("the cluster is not paired with another site".into())),
            _ => Ok(site),
        }
    }

    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    pub fn other_name(&self) -> &str {
        self.other.as_ref().map_or("", |other| &other.name)
    }

    pub fn is_primary(&self) -> bool {
        self.role == "primary"
    }

    fn has_primary(&self, name: &str) -> bool {
        if self.is_primary() { self.name() == name } else { self.other_name() == name }
    }

    fn accepts_writes(&self, name: &str) -> bool {
        let other = self.other.as_ref().is_some_and(|other| other.writable);
        self.has_primary(name) && if self.is_primary() { self.writable } else { other }
    }
}

fn milliseconds(seconds: f64) -> u64 {
    (seconds * 1_000.0).ceil() as u64
}

/// For a test: what the step would lose now, if it is a site failover and the lag is known.
pub async fn expected_loss_ms(change: &Change, config: &Path) -> Option<u64> {
    if *change != Change::SiteFailover {
        return None;
    }
    Site::of(config).await.ok()?.lag_seconds.map(milliseconds)
}

/// Executes the step.
pub async fn change(
    change: &Change,
    config: &Path,
    attempt: &mut Attempt<'_>,
) -> Result<Outcome, Failure> {
    match change {
        Change::SiteFailover => site_failover(config, attempt).await,
        Change::SiteSwitchover { to } => site_switchover(config, to.as_deref(), attempt).await,
        Change::Failover { to, allow_data_loss } => {
            failover(config, to, *allow_data_loss, attempt).await
        }
        Change::Switchover { to } => switchover(config, to.as_ref(), attempt).await,
    }
}

async fn settle<T>(
    client: &Client,
    goal: &str,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = || Failure(format!("{goal} within {} s", SETTLE_TIMEOUT.as_secs()));
    while_advancing(client, SETTLE_TIMEOUT, work).await.ok_or_else(late)?
}

async fn until_site_is_writable(config: &Path, name: &str) -> Result<(), Failure> {
    let probe = async || {
        Ok(match Site::of(config).await {
            Ok(site) if site.accepts_writes(name) => Ok(()),
            Ok(_) => Err(format!("site {name} does not accept writes")),
            Err(Failure(why)) => Err(why),
        })
    };
    let client = options(config).client()?;
    settle(&client, &format!("site {name} did not accept writes"), wait::until(probe)).await
}

async fn site_failover(config: &Path, attempt: &Attempt<'_>) -> Result<Outcome, Failure> {
    let site = Site::of(config).await?;
    let name = site.name();
    if site.is_primary() {
        until_site_is_writable(config, name).await?;
        return Ok(Outcome::passed(format!(
            "site {name} is already the primary site; {UNCHANGED}"
        )));
    }
    let done = child::run(sempre(config, &["site", "failover", "--yes"])?, attempt).await?;
    let rpo_ms = done["lag_seconds"].as_f64().map(milliseconds);
    let position = done["position"].as_str().unwrap_or("unknown");
    let detail = format!(
        "site {name} is the primary site of epoch {}, from position {position}",
        done["epoch"]
    );
    Ok(Outcome::Passed { detail, rpo_ms })
}

async fn site_switchover(
    config: &Path,
    to: Option<&str>,
    attempt: &mut Attempt<'_>,
) -> Result<Outcome, Failure> {
    let site = Site::of(config).await?;
    let standby = if site.is_primary() { site.other_name() } else { site.name() };
    let to = to.or(attempt.memo().as_str()).unwrap_or(standby).to_owned();
    if site.has_primary(&to) {
        until_site_is_writable(config, &to).await?;
        return Ok(Outcome::passed(format!("site {to} is already the primary site; {UNCHANGED}")));
    }
    attempt.remember(json!(to))?;
    let command = sempre(config, &["site", "switchover", "--yes", &format!("--to={to}")])?;
    let done = child::run(command, attempt).await?;
    let detail = format!("site {to} is the primary site of epoch {}", done["epoch"]);
    Ok(Outcome::Passed { detail, rpo_ms: Some(0) })
}

/// Waits for a serving primary and for the end of a switchover that is due.
async fn until_serving(client: &Client) -> Result<Status, Failure> {
    let probe = async || {
        Ok(match client.status().await {
            Ok(status) if status.switchover.as_ref().is_some_and(|s| s.at_unix_ms.is_none()) => {
                Err("a switchover is in progress".into())
            }
            Ok(status) if status.has_serving_primary() => Ok(status),
            Ok(status) => Err(format!("no primary is serving; the phase is `{}`", status.phase)),
            Err(error) => Err(error.to_string()),
        })
    };
    settle(client, "no primary was serving", wait::until(probe)).await
}

/// Whether all changes of primary after this generation were switchovers, which lose nothing.
async fn only_switched_over(client: &Client, generation: u64) -> bool {
    let mut changes = client.history().await.unwrap_or_default();
    changes.retain(|change| change.generation.0 > generation);
    !changes.is_empty() && changes.iter().all(|change| change.cause == Cause::Switchover)
}

/// The result for the primary that serves now, which must be `to` if that is set.
fn reached(
    status: &Status,
    to: Option<&MemberId>,
    was_requested: bool,
    is_lossless: bool,
) -> Result<Outcome, Failure> {
    let primary = status.primary.as_ref().map_or("no member", MemberId::as_str);
    if let Some(to) = to.filter(|to| to.as_str() != primary) {
        return Err(Failure(format!("{primary} became the primary instead of {to}")));
    }
    let detail = match was_requested {
        true => format!("{primary} is the primary of generation {}", status.generation),
        false => format!("{primary} is already the primary; {UNCHANGED}"),
    };
    Ok(Outcome::Passed { detail, rpo_ms: is_lossless.then_some(0) })
}

async fn switchover(
    config: &Path,
    to: Option<&MemberId>,
    attempt: &mut Attempt<'_>,
) -> Result<Outcome, Failure> {
    let client = options(config).client()?;
    let mut status = until_serving(&client).await?;
    if attempt.memo().is_null() {
        attempt.remember(json!({"primary": status.primary, "generation": status.generation}))?;
    }
    let is_needed = match to {
        Some(to) => status.primary.as_ref() != Some(to),
        None => attempt.memo()["primary"] == json!(status.primary),
    };
    if is_needed {
        let mut command = sempre(config, &["switchover", "--yes"])?;
        command.args(to.map(|to| format!("--to={to}")));
        child::run(command, attempt).await?;
        status = until_serving(&client).await?;
    }
    let generation = attempt.memo()["generation"].as_u64().unwrap_or(u64::MAX);
    reached(&status, to, is_needed, only_switched_over(&client, generation).await)
}

async fn failover(
    config: &Path,
    to: &MemberId,
    allow_data_loss: bool,
    attempt: &Attempt<'_>,
) -> Result<Outcome, Failure> {
    let client = options(config).client()?;
    let before = client.status().await?;
    // The former primary of a lost group is the usual member to bootstrap it again.
    let mut is_needed =
        before.primary.as_ref() != Some(to) || (allow_data_loss && is_lost_group(&before));
    if is_needed {
        let mut command = sempre(config, &["failover", "--yes", &format!("--to={to}")])?;
        command.args(allow_data_loss.then_some("--allow-data-loss"));
        if let Err(failure) = child::run(command, attempt).await {
            // An automatic failover may have been faster.
            if !client.status().await.is_ok_and(|now| now.primary.as_ref() == Some(to)) {
                return Err(failure);
            }
            is_needed = false;
        }
    }
    let status = until_serving(&client).await?;
    let is_guaranteed =
        is_needed && !allow_data_loss && before.sync.durability != Durability::Async;
    let is_lossless = is_guaranteed || only_switched_over(&client, before.generation).await;
    reached(&status, Some(to), is_needed, is_lossless)
}

fn is_lost_group(status: &Status) -> bool {
    status.phase == ClusterPhase::Serving && !status.has_serving_primary()
}
