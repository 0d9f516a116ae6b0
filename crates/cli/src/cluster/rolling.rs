//! `sempre restart --rolling`: restarts the standbys one at a time, then the primary.
//!
//! The command sends ordinary restart and switchover requests. If it is interrupted, the current
//! request completes and no further one is made.

mod plan;
mod registration;

use crate::{
    cluster::{
        act, change,
        wait::{Poll, Wait},
    },
    connect::{GlobalOptions, policy},
    terminal::{fail::Fail, output},
};
use plan::{Plan, Step};
use registration::Registration;
use sempre_api::{Action, Client, Status, codes};
use sempre_model::{
    MemberId,
    drain::{Affected, Patience},
};
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

// Each of these limits is a time without progress.
/// The wait at the start for the effects of an earlier command to end.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// The wait for a restarted member to catch up and to return to the sync set.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The wait for a standby to replay a lowered limit. A delayed standby takes longer.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the command.
pub async fn run(
    global: &GlobalOptions,
    client: &Client,
    pending: bool,
    force: bool,
) -> Result<(), Fail> {
    let refused = |fail: Fail| fail.within("no member was restarted", "");
    let first = client.status().await?;
    if first.paused {
        let why = "no standby would take over if a restarted primary failed";
        return Err(refused(Fail::coded(codes::PAUSED, "the cluster is paused", why)));
    }
    let first = settle(client, &first, START_TIMEOUT).await.map_err(refused)?;
    let mut plan = Plan::new(&first, pending);
    let registration = Registration::begin(client, force).await.map_err(refused)?;
    let last = registration
        .run(roll(client, &registration, &first, &mut plan, force))
        .await
        .map_err(|fail| {
            let next = format!(
                "Restarted so far: {}. Run the command again when `sempre status` has no warning.",
                names(&plan.restarted)
            );
            fail.within("the rolling restart was stopped", &next)
        })?;
    let warnings = plan::warnings(&last);
    let affected = affected(client, &first).await;
    if global.json {
        let restarted = &plan.restarted;
        output::print_json(&json!({
            "restarted": restarted, "primary": last.primary, "warnings": warnings,
            "affected": affected,
        }));
        return Ok(());
    }
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    if let Some(affected) = affected.filter(|_| !plan.restarted.is_empty()) {
        eprintln!("{}", affected.summary());
    }
    let primary = last.primary.map(|name| format!("; {name} is the primary")).unwrap_or_default();
    output::print(&format!("restarted: {}{primary}\n", names(&plan.restarted)));
    Ok(())
}

/// What all steps since the status `first` did to clients, if the members count that.
async fn affected(client: &Client, first: &Status) -> Option<Affected> {
    let topology = first.engine.default_topology();
    if topology.clients_find_primary() || topology.shares_data() {
        return None;
    }
    let all = client.operations().await.ok()?.operations.into_iter();
    let steps = all.filter(|it| it.version > first.record_version).filter_map(|it| it.affected);
    Some(steps.fold(Affected::default(), |sum, step| Affected {
        transactions: sum.transactions + step.transactions,
        sessions: sum.sessions + step.sessions,
        postponed: sum.postponed + step.postponed,
    }))
}

fn names(members: &[MemberId]) -> String {
    let names: Vec<_> = members.iter().map(MemberId::as_str).collect();
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

/// Executes the plan, and returns the final status.
async fn roll(
    client: &Client,
    registration: &Registration<'_>,
    first: &Status,
    plan: &mut Plan,
    force: bool,
) -> Result<Status, Fail> {
    let mut status = first.clone();
    let mut expected = first.clone();
    while let Some(step) = plan.next(&status) {
        registration.renew().await?;
        match step {
            Step::Restart(member) => restart(client, plan, member).await?,
            Step::Switchover(from) => {
                wait_for_target(client).await?;
                crate::terminal::warn_before_promotion(&status);
                if status.switchover.is_some() {
                    eprintln!("warning: this switchover replaces the scheduled one");
                }
                let action = Action::Switchover {
                    to: None,
                    at_unix_ms: None,
                    patience: Patience::of(force),
                };
                let title = format!("switchover from {from}");
                let after = change::request(client, &status, action, &title).await?;
                (expected.generation, expected.primary) = (after.generation, after.primary);
            }
            Step::RestartPrimary(primary, why) => {
                eprintln!("the primary {primary} is restarted without a switchover: {why}");
                restart(client, plan, primary).await?;
            }
            Step::ApplyLimits(standby) => {
                if has_replayed(client, &status, &standby).await? {
                    restart(client, plan, standby).await?;
                }
            }
        }
        status = settle(client, &expected, SETTLE_TIMEOUT).await?;
        // A group or a replica set of one member begins a generation when it restarts.
        expected.generation = status.generation;
    }
    Ok(status)
}

async fn restart(client: &Client, plan: &mut Plan, member: MemberId) -> Result<(), Fail> {
    act::restart(client, member.clone()).await?;
    plan.note_restart(member);
    Ok(())
}

/// Waits until a standby has applied enough of the log to take over. If none does, the switchover
/// is refused with the reason.
async fn wait_for_target(client: &Client) -> Result<(), Fail> {
    let poll = async || {
        let is_late = client.status().await.is_ok_and(|status| plan::all_targets_are_late(&status));
        Ok(if is_late { Poll::Pending } else { Poll::Ready(()) })
    };
    Wait::advancing(client, SETTLE_TIMEOUT, None).until(poll).await.map(drop)
}

/// Waits until `standby` knows the primary's limits. Until then, it would start with the old ones.
async fn has_replayed(client: &Client, status: &Status, standby: &MemberId) -> Result<bool, Fail> {
    let check = async |now: Status| Ok(plan::has_replayed(status, &now, standby).then_some(()));
    let wait = Wait::advancing(client, REPLAY_TIMEOUT, None);
    let replayed = wait.until_status(0, check).await?.is_some();
    if !replayed {
        eprintln!("warning: {standby} keeps its higher limits, because its replay is behind");
    }
    Ok(replayed)
}

/// Waits until the cluster has the primary and the redundancy of `expected`. A member that has
/// just failed still looks healthy, so each must confirm its state with a newer heartbeat.
async fn settle(client: &Client, expected: &Status, limit: Duration) -> Result<Status, Fail> {
    #[derive(serde::Deserialize)]
    struct LagLimit {
        switchover_max_lag_bytes: u64,
    }
    let max_lag_bytes = policy::<LagLimit>(client).await?.switchover_max_lag_bytes;
    let mut reported = BTreeSet::new();
    let mut obstacle = "a member sends no heartbeats".to_owned();
    let refused = |why| {
        Fail::coded(codes::REFUSED, "the cluster cannot spare a member", why)
            .next("`sempre status` shows the cause.")
    };
    let mut ready_since: Option<Instant> = None;
    let poll = async || {
        let ready_for = ready_since.map(|since| since.elapsed());
        let found = match client.status().await {
            Ok(status) => {
                if let Some(why) = plan::failure(expected, &status) {
                    return Err(refused(why));
                }
                plan::obstacle(expected, &status, max_lag_bytes).map_or(Ok(status), Err)
            }
            Err(error) => Err(error.to_string()),
        };
        match found {
            Ok(status) if ready_for.is_some_and(|t| plan::all_reported_within(&status, t)) => {
                return Ok(Poll::Ready(status));
            }
            Ok(_) => ready_since = ready_since.or(Some(Instant::now())),
            Err(why) => {
                ready_since = None;
                if reported.insert(why.clone()) {
                    eprintln!("waiting: {why}");
                }
                obstacle = why;
            }
        }
        Ok(Poll::Pending)
    };
    let settled = Wait::advancing(client, limit, None).until(poll).await?;
    settled.ok_or_else(|| refused(obstacle))
}
