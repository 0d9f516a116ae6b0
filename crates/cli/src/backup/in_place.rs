//! `sempre restore --in-place`: restores the running cluster to an earlier point in time.

use crate::{
    arguments::RestoreArgs,
    backup::{abandoned, location},
    cluster::wait::{Limit, Outcome, Request, SILENCE_TIMEOUT, Wait, too_long},
    connect::GlobalOptions,
    terminal::{self, Progress, fail::Fail},
};
use sempre_api::{
    BackupRequest, Client, Status,
    backup::responses::JobStarted,
    codes,
    status::MemberState,
    units::{show_ms, show_time},
};
use sempre_model::{
    Timeline,
    backup::{RecoveryTarget, TargetPoint},
    engine::Positions,
    legacy::events::is_skipped_trial,
};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The member checks the repository first, which takes a while.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the command looks for abandoned timelines. This host may not reach the repository.
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests the restore, and waits until the cluster serves again.
pub async fn run(
    global: &GlobalOptions,
    how: &RestoreArgs,
    moment: RecoveryTarget,
) -> Result<(), Fail> {
    let client = global.client()?;
    if how.cancel {
        terminal::confirm(how.yes, "Cancel the restore in place?")?;
        let _: Value = client.backups(&BackupRequest::CancelRestore {}, REQUEST_TIMEOUT).await?;
        let text = "the restore was cancelled; the cluster keeps its current data";
        global.print_line(&json!({"cancelled": true}), text);
        return Ok(());
    }
    if moment.goal == TargetPoint::Latest && !how.target_point.to_latest {
        return Err(Fail::usage(
            "nothing was restored",
            "no recovery target was given",
            "Add --to-time, --to-latest, or another target that `sempre restore --help` lists.",
        ));
    }
    let left_out = async {
        let place = location::from_cluster(global, how.repository.clone()).await.ok()?;
        Some(abandoned::notes(&place.open().await.ok()?, &moment).await)
    };
    for note in timeout(LOOK_TIMEOUT, left_out).await.ok().flatten().unwrap_or_default() {
        eprintln!("note: {note}");
    }
    let before = client.status().await?;
    terminal::warn_unreplicated("the restored cluster", &before.unreplicated);
    let question = format!(
        "Restore cluster {} to {}? All later commits, including those made during the restore, are discarded on every member",
        before.cluster,
        describe_target(&moment)
    );
    terminal::confirm(how.yes, &question)?;
    let since = client.events(u64::MAX, Duration::ZERO).await.map_or(0, |log| log.last);
    let (repository, member) = (how.repository.clone(), how.member.clone());
    let request = BackupRequest::RestoreInPlace { repository, member, moment };
    let JobStarted { repository, version, operation, .. } =
        client.backups(&request, REQUEST_TIMEOUT).await?;
    let request = Request { id: operation, version };
    let (status, discarded) = wait(&client, &before, since, &request, &repository).await?;
    print_result(global, &client, &status, &repository, discarded).await
}

/// Returns the status in which the restored member serves, and the timeline that was discarded.
async fn wait(
    client: &Client,
    before: &Status,
    since: u64,
    request: &Request,
    repository: &str,
) -> Result<(Status, Option<Timeline>), Fail> {
    let progress = Progress::start("restoring the cluster in place");
    let (version, mut member_seen) = (request.version, Instant::now());
    let mut discarded = archived_timeline(before, repository);
    let mut may_lack_trial = true;
    let check = async |status: Status| {
        if let Some(order) = status.in_place.as_ref().filter(|order| order.version <= version) {
            // The archiver begins the next timeline while the restored member is promoted.
            if status.has_serving_primary() {
                discarded = archived_timeline(&status, repository).or(discarded);
            }
            let member = status.members.iter().find(|m| m.name == order.member);
            if member
                .is_some_and(|m| !matches!(m.state, MemberState::Silent | MemberState::NeverSeen))
            {
                member_seen = Instant::now();
            } else if member_seen.elapsed() > SILENCE_TIMEOUT {
                let lost = too_long(format!("{}, which is to be restored, is down", order.member));
                return Err(lost.next(
                    "The restore continues when that member returns. To prevent that, run `sempre \
                     restore --in-place --cancel`.",
                ));
            }
            if !order.needs_trial
                && std::mem::take(&mut may_lack_trial)
                && let Ok(log) = client.events(since, Duration::ZERO).await
                && let Some(event) = log.events.into_iter().rfind(is_skipped_trial)
            {
                eprintln!("warning: {}", event.text);
            }
            let trial = order.needs_trial.then(|| "running a trial restore".to_owned());
            let busy = trial.or(member.and_then(|m| m.busy.clone()));
            progress.note(format!(
                "{}: {}",
                order.member,
                busy.unwrap_or(status.phase.to_string())
            ));
            return Ok(None);
        }
        match request.outcome(client).await {
            None => Ok(None),
            Some(Outcome::Failed(why) | Outcome::Cancelled(why)) => {
                Err(Fail::coded(codes::NOT_RESTORED, "the cluster was not restored", why))
            }
            Some(Outcome::Succeeded) => {
                // Without a primary, the restored member is promoted in the current generation.
                let is_replaced = status.generation > before.generation || before.primary.is_none();
                Ok((is_replaced && status.has_serving_primary()).then_some(status))
            }
        }
    };
    let status =
        Wait::new(client, Limit::Silence(SILENCE_TIMEOUT)).until_status(version, check).await?;
    let late = || too_long("no member reports the progress of the restore");
    Ok((status.ok_or_else(late)?, discarded))
}

/// The timeline that a repository's archiver writes. Only for WAL is it that of the history.
fn archived_timeline(status: &Status, repository: &str) -> Option<Timeline> {
    let known = status.repositories.iter().find(|known| known.name == repository)?;
    Some(known.archive.as_ref()?.timeline)
}

async fn print_result(
    global: &GlobalOptions,
    client: &Client,
    status: &Status,
    repository: &str,
    discarded: Option<Timeline>,
) -> Result<(), Fail> {
    let history = client.history().await.unwrap_or_default();
    let entry = history.into_iter().rev().find(|e| e.generation.0 == status.generation);
    let primary = status.primary.as_ref().map_or("no member", |member| member.as_str());
    let position = |lsn| status.engine.position_text(lsn);
    let (timeline, lsn) =
        entry.as_ref().map_or((0, String::new()), |e| (e.timeline.0, position(e.lsn)));
    let stall_ms = entry.map_or(0, |e| e.stall_ms);
    let result = json!({
        "primary": status.primary, "generation": status.generation, "timeline": timeline, "lsn": lsn,
        "stall_ms": stall_ms, "previous_timeline": discarded,
    });
    let start = match status.engine.capabilities().positions {
        Positions::Bytes => format!(", on timeline {timeline} from {lsn}"),
        Positions::Transactions | Positions::Timestamps => String::new(),
    };
    let advice = match discarded {
        Some(timeline) => format!(
            "`sempre restore --timeline {timeline} --repository {repository} --target DIR` restores them"
        ),
        None => "restore them with --timeline; `sempre backup show ID` gives the timeline of an earlier backup".to_owned(),
    };
    let text = format!(
        "{primary} is the primary{start}; the cluster had no primary for {}. The other members follow automatically\n\
         the discarded commits are still in the repository: {advice}",
        show_ms(stall_ms)
    );
    global.print_line(&result, &text);
    Ok(())
}

fn describe_target(moment: &RecoveryTarget) -> String {
    let goal = match &moment.goal {
        TargetPoint::Latest => "the end of the archived log".to_owned(),
        TargetPoint::Backup => "the end of a base backup".to_owned(),
        TargetPoint::Time(at) => show_time(*at),
        TargetPoint::Lsn(lsn) => format!("position {lsn}"),
        TargetPoint::Name(name) => format!("the restore point `{name}`"),
        TargetPoint::Transaction(id) => format!("transaction {id}, inclusive"),
        TargetPoint::BeforeTransaction(id) => format!("before transaction {id}"),
        TargetPoint::Gtid(gtid) => format!("transaction {gtid}, inclusive"),
        TargetPoint::BeforeGtid(gtid) => format!("before transaction {gtid}"),
        TargetPoint::Oplog(seconds, n) => format!("oplog timestamp {seconds}:{n}, inclusive"),
        TargetPoint::BeforeOplog(seconds, n) => format!("before oplog timestamp {seconds}:{n}"),
    };
    match moment.timeline {
        Some(timeline) => format!("{goal} on timeline {timeline}"),
        None => goal,
    }
}
