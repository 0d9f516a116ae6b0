//! Requests a switchover or failover, waits for it, and reports the write stall.

use crate::{
    cluster::wait::{Limit, Outcome, Request, Wait, too_long},
    connect::GlobalOptions,
    terminal::{Progress, fail::Fail},
};
use sempre_api::{Action, Client, Status, codes, progress::Tracker, status::ClusterPhase, units};
use sempre_model::{drain::Affected, operation::Operation, unreplicated::missing_on};
use serde_json::json;
use std::{sync::Once, time::Duration};

/// How long the command waits for the new primary without progress.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What the command says when it begins to wait for sessions.
const STAYS_PENDING: &str = "the switchover is waiting, and stays requested after Ctrl-C; \
    to cancel it, run `sempre switchover --cancel`";

/// Requests a change of primary and waits until the new primary is serving. A switchover also waits
/// for the other members.
pub async fn ask_and_wait(
    global: &GlobalOptions,
    client: &Client,
    before: &Status,
    action: Action,
    title: &str,
) -> Result<(), Fail> {
    let is_switchover = matches!(action, Action::Switchover { .. });
    let target = match &action {
        Action::Failover { to, .. } => Some(to.clone()),
        _ => None,
    };
    let status = request(client, before, action, title).await?;
    if let Some((to, primary)) = target.zip(status.primary.clone()).filter(|(to, it)| to != it) {
        eprintln!(
            "warning: {primary} became the primary instead of {to}; `sempre history` shows why"
        );
    }
    let history = client.history().await.unwrap_or_default();
    let entry = history.iter().rfind(|entry| entry.generation.0 == status.generation);
    let stall_ms = entry.map(|entry| entry.stall_ms);
    let affected = affected(client, before).await;
    let result = json!({
        "primary": status.primary,
        "generation": status.generation,
        "stall_ms": stall_ms,
        "writable": status.writable,
        "affected": affected,
    });
    let primary = status.primary.as_ref().map_or("(no primary)", |member| member.as_str());
    let mut text = format!("{primary} is the primary of generation {}", status.generation);
    text.extend(stall_ms.map(|ms| format!("; writes stalled for {}", units::show_ms(ms))));
    text.extend(affected.map(|it| format!("\n{}", it.summary())));
    if affected.is_some_and(|it| it.transactions > 0) {
        text += "\nrouters may have replayed these transactions; `sempre history` has the counts";
    }
    if !status.writable {
        text += &format!("\nclients cannot write to {primary}; `sempre status` shows the reason");
    }
    global.print_line(&result, &text);
    match is_switchover {
        true => super::protection::wait_for_members(client, before).await,
        false => Ok(()),
    }
}

/// The first switchover of any kind that was requested after the status `before`.
pub async fn requested_since(client: &Client, before: &Status) -> Option<Operation> {
    let mut all = client.operations().await.ok()?.operations.into_iter();
    all.find(|it| it.kind.is_switchover() && it.version > before.record_version)
}

/// What that switchover did to clients, if it was counted.
async fn affected(client: &Client, before: &Status) -> Option<Affected> {
    requested_since(client, before).await?.affected
}

/// Like [`ask_and_wait`], but returns the status with the new primary instead of printing it.
pub async fn request(
    client: &Client,
    before: &Status,
    action: Action,
    title: &str,
) -> Result<Status, Fail> {
    let done = client.act(&action).await?;
    let request = Request::new(&done);
    // The member's list of unreplicated objects may be newer than the one that the caller has shown.
    let shown = missing_on("the new primary", &before.unreplicated);
    for warning in done.warnings.iter().filter(|warning| shown.as_ref() != Some(*warning)) {
        eprintln!("warning: {warning}");
    }
    let progress = Progress::start(title);
    let hint = Once::new();
    let check = async |status: Status| {
        progress.note(format!("{title}: {}", status.phase));
        if is_waiting(&status) {
            hint.call_once(|| progress.line(STAYS_PENDING));
        }
        if status.generation > before.generation && status.has_serving_primary() {
            return check_primary(before, status, &action, title).map(Some);
        }
        let unchanged = status.generation == before.generation
            && status.phase == ClusterPhase::Serving
            && status.record_version > request.version;
        if unchanged
            && let Some(Outcome::Failed(why) | Outcome::Cancelled(why)) =
                request.outcome(client).await
        {
            return Err(Fail::coded(codes::REFUSED, format!("{title} was aborted"), why));
        }
        Ok(None)
    };
    let tracker = match &action {
        Action::Switchover { to, .. } => Tracker::of_switchover(before, to.as_ref()),
        _ => Tracker::default(),
    };
    let wait = Wait::new(client, Limit::Stall(CHANGE_TIMEOUT, tracker, Some(&progress)));
    let changed = wait.every(POLL_INTERVAL).until_status(request.version, check).await?;
    changed.ok_or_else(|| too_long(format!("{title} is not complete yet")))
}

/// Whether a switchover has not begun, and the primary reports a wait, such as one for sessions.
fn is_waiting(status: &Status) -> bool {
    let mut busy = status.members.iter().filter(|member| member.busy.is_some());
    status.switchover.is_some()
        && status.phase == ClusterPhase::Serving
        && busy.any(|member| status.primary.as_ref() == Some(&member.name))
}

/// Returns the status after a change, if it has the primary that was requested.
fn check_primary(
    before: &Status,
    after: Status,
    action: &Action,
    title: &str,
) -> Result<Status, Fail> {
    let (is_switchover, to) = match action {
        Action::Switchover { to, .. } => (true, to.as_ref()),
        // A member that loses no data is preferred. After a rollback, a group or a replica set
        // continues with the best copy.
        Action::Failover { to, allow_data_loss } => (false, (!allow_data_loss).then_some(to)),
        _ => (false, None),
    };
    let (what, why) = match to.zip(after.primary.as_ref()) {
        _ if is_switchover && after.primary == before.primary => (
            format!("{title} was undone"),
            "no standby was ready with all data, so the old primary serves again".to_owned(),
        ),
        Some((to, primary)) if to != primary => {
            (format!("{title} failed"), format!("{primary} became the primary instead of {to}"))
        }
        _ => return Ok(after),
    };
    let failed = Fail::coded(codes::REFUSED, what, why);
    Err(failed.next("`sempre status` shows the state of the standbys."))
}
