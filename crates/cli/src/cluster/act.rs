//! Commands that change the cluster. Each sends an action to a member, and some wait for its
//! result.

use crate::{
    arguments::{Task, WebhookTask, parse_time},
    cluster::{
        archive, change, removal,
        wait::{Limit, Outcome, Request, Wait, too_long},
    },
    connect::GlobalOptions,
    terminal::{self, Progress, fail::Fail, output},
};
use sempre_api::{
    Action, Client, Done, Status, codes,
    progress::Tracker,
    status::{MemberState, MemberStatus},
    units,
    webhook::WebhookRequest,
};
use sempre_model::{
    Condition, MemberId,
    drain::Patience,
    operation::Kind,
    restart::{RestartConditions, ScheduledRestart},
    webhook::Url,
};
use std::{
    io::{self, IsTerminal},
    time::Duration,
};

/// How long `sempre restart` and `sempre reinit` wait without progress.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs the command.
pub async fn run(global: &GlobalOptions, task: Task) -> Result<(), Fail> {
    let client = global.client()?;
    match task {
        Task::Token { ttl } => token(global, &client, &ttl).await,
        Task::Switchover { cancel: true, yes, .. } => {
            terminal::confirm(yes, "Cancel the scheduled switchover?")?;
            simple(global, &client, Action::CancelSwitchover).await
        }
        Task::Switchover { to, at, force, yes, .. } => {
            switchover(global, &client, to, at.as_deref(), Patience::of(force), yes).await
        }
        Task::Failover { to, allow_data_loss, yes } => {
            let loss = if allow_data_loss { ", even if acknowledged commits are lost" } else { "" };
            if let Ok(status) = client.status().await {
                terminal::warn_before_promotion(&status);
                if allow_data_loss {
                    let own = archive::position(&status, &to);
                    archive::warn(global, &client, &status, to.as_str(), own).await;
                }
            }
            terminal::confirm(yes, &format!("Force a failover to {to}{loss}?"))?;
            let before = client.status().await?;
            let action = Action::Failover { to: to.clone(), allow_data_loss };
            change::ask_and_wait(global, &client, &before, action, &format!("failover to {to}"))
                .await
        }
        Task::TieBreaker { task } => simple(global, &client, task.into()).await,
        Task::Pause => simple(global, &client, Action::Pause).await,
        Task::Resume => simple(global, &client, Action::Resume).await,
        Task::Maintenance { mode, force } => {
            simple(global, &client, Action::Maintenance { on: mode == "on", force }).await
        }
        Task::Restart { member: None, pending, force, .. } => {
            crate::cluster::rolling::run(global, &client, pending, force).await
        }
        Task::Restart { member: Some(member), cancel: true, .. } => {
            simple(global, &client, Action::CancelRestart { member }).await
        }
        Task::Restart { member: Some(member), at: Some(at), .. } => {
            let (only_if, timeout_seconds) = (RestartConditions::default(), None);
            let request =
                ScheduledRestart { at_unix_ms: parse_time(&at, "--at")?, only_if, timeout_seconds };
            simple(global, &client, Action::ScheduleRestart { member, wish: request }).await
        }
        Task::Restart { member: Some(member), .. } => {
            say(global, &restart(&client, member).await?);
            Ok(())
        }
        Task::Webhook { task } => simple(global, &client, Action::Webhook(webhook(task)?)).await,
        Task::Reload => simple(global, &client, Action::Reload).await,
        Task::Reinit { member, from_backup, yes, .. } => {
            warn_if_different(&client, &member).await;
            let question = format!("Discard the data of {member} and clone it again?");
            terminal::confirm(yes, &question)?;
            let action = Action::Reinit { member: member.clone(), from_backup };
            let done = client.act(&action).await?;
            wait_for_clone(&client, &member, &done).await?;
            say(global, &Done { message: format!("{member} was cloned again"), ..done });
            Ok(())
        }
        Task::Remove { member, force, yes } => {
            warn_if_different(&client, &member).await;
            // With `--yes`, the result has the same warnings.
            if !yes && let Ok(effects) = client.removal_effects(&member).await {
                effects.iter().for_each(|effect| eprintln!("warning: {effect}"));
            }
            terminal::confirm(yes, &format!("Remove {member} from the cluster?"))?;
            say(global, &removal::remove(&client, &member, force).await?);
            Ok(())
        }
        // `main` dispatches the other commands.
        _ => Ok(()),
    }
}

/// A scrub does not find a truncated file, so a member that differs can have the only good copy.
async fn warn_if_different(client: &Client, member: &MemberId) {
    let Ok(status) = client.status().await else { return };
    let own = status.oddities.iter().filter(|it| it.subject == member.as_str());
    for warning in own.filter(|it| it.is(Condition::DataDiffers)) {
        let why = sempre_api::render::clean(&warning.why);
        eprintln!("warning: {member} may have the only correct copy, because {why}");
    }
}

async fn simple(global: &GlobalOptions, client: &Client, action: Action) -> Result<(), Fail> {
    let done = client.act(&action).await?;
    say(global, &done);
    Ok(())
}

/// Prints the result of an action.
pub fn say(global: &GlobalOptions, done: &Done) {
    global.print_line(done, &done.message);
}

/// A person ends the input with Enter, and a program by closing it.
fn first_input_line() -> io::Result<String> {
    match io::stdin().is_terminal() {
        true => io::stdin().lines().next().unwrap_or(Ok(String::new())),
        false => Ok(sempre_fs_util::read_standard_input()?.lines().take(1).collect()),
    }
}

fn webhook(task: WebhookTask) -> Result<WebhookRequest, Fail> {
    Ok(match task {
        WebhookTask::Add { name, mut url } => {
            if url == "-" {
                url = first_input_line().map_err(|error| {
                    Fail::usage("the URL cannot be read from standard input", error.to_string(), "")
                })?;
            }
            WebhookRequest::Add { name, url: Url(url.trim().to_owned()) }
        }
        WebhookTask::List => WebhookRequest::List,
        WebhookTask::Test { name } => WebhookRequest::Test { name },
        WebhookTask::Remove { name } => WebhookRequest::Remove { name },
    })
}

async fn token(global: &GlobalOptions, client: &Client, ttl: &str) -> Result<(), Fail> {
    let ttl_seconds =
        units::parse_ms(ttl).map(|ms| ms / 1_000).filter(|s| *s > 0).ok_or_else(|| {
            Fail::usage(
                format!("`{ttl}` cannot be used as --ttl"),
                "expected a duration of at least one second",
                "Use a value such as 30min, 1h or 2d.",
            )
        })?;
    let done = client.act(&Action::IssueToken { ttl_seconds }).await?;
    match done.token() {
        _ if global.json => output::print_json(&done.data),
        Some(token) => output::print(&format!("{token}\n")),
        None => {
            return Err(Fail::new(
                "no token was issued",
                "the member's response contains no token",
                "",
            ));
        }
    }
    Ok(())
}

async fn switchover(
    global: &GlobalOptions,
    client: &Client,
    to: Option<MemberId>,
    at: Option<&str>,
    patience: Patience,
    yes: bool,
) -> Result<(), Fail> {
    let at_unix_ms = at.map(|at| parse_time(at, "--at")).transpose()?;
    let before = client.status().await?;
    let target = to.as_ref().map_or("the best standby", |member| member.as_str());
    let when = at.map(|at| format!(" at {at}")).unwrap_or_default();
    let from = before.primary.as_ref().map_or("(no primary)", |member| member.as_str());
    let title = format!("switchover from {from} to {target}");
    terminal::warn_before_promotion(&before);
    terminal::confirm(yes, &format!("Switch over from {from} to {target}{when}?"))?;
    let action = Action::Switchover { to, at_unix_ms, patience };
    if at_unix_ms.is_some() {
        return simple(global, client, action).await;
    }
    change::ask_and_wait(global, client, &before, action, &title).await
}

/// A wait that gives up when the work of `member` makes no progress.
fn wait_for<'a>(client: &'a Client, member: &MemberId, progress: &'a Progress) -> Wait<'a> {
    Wait::new(client, Limit::Stall(RESTART_TIMEOUT, Tracker::of([member.clone()]), Some(progress)))
}

/// Whether the database of a member in this state runs as it should.
fn runs(state: MemberState) -> bool {
    use MemberState::{Delayed, Running, Streaming, Voting};
    matches!(state, Running | Streaming | Delayed | Voting)
}

/// The error for a cancelled restart or reinitialization, which in the status looks like its end.
fn cancelled(kind: Kind, member: &MemberId, why: String) -> Fail {
    Fail::coded(codes::REFUSED, format!("the {} of {member} was cancelled", kind.name()), why)
}

/// Waits until the member runs with the requested clone.
async fn wait_for_clone(client: &Client, member: &MemberId, done: &Done) -> Result<(), Fail> {
    let request = Request::new(done);
    let progress = Progress::start(format!("cloning {member}"));
    let mut last: Option<MemberStatus> = None;
    let check = async |status: Status| {
        let Some(seen) = status.members.iter().find(|m| m.name == *member) else {
            let why = "it was removed from the cluster";
            return Err(Fail::coded(codes::REFUSED, format!("{member} was not cloned"), why));
        };
        if !seen.reinit_requested {
            match request.outcome(client).await {
                Some(Outcome::Cancelled(why)) => return Err(cancelled(Kind::Reinit, member, why)),
                Some(Outcome::Failed(why)) => {
                    let what = format!("the reinitialization of {member} failed");
                    return Err(Fail::coded(codes::REFUSED, what, why));
                }
                // The member may also run with its old data.
                None if runs(seen.state) => return Ok(None),
                Some(Outcome::Succeeded) | None => {}
            }
            if seen.busy.is_none() && runs(seen.state) {
                return Ok(Some(()));
            }
        }
        progress.note(format!("{member}: {}", seen.busy.clone().unwrap_or(seen.state.to_string())));
        last = Some(seen.clone());
        Ok(None)
    };
    let cloned = wait_for(client, member, &progress).until_status(done.version, check).await?;
    cloned.ok_or_else(|| {
        let why = last
            .map(|seen| [vec![format!("its state is \"{}\"", seen.state)], seen.notes].concat());
        let what = format!("{member} has not been cloned yet");
        let late = Fail::coded(codes::TIMED_OUT, what, why.unwrap_or_default().join("; "));
        late.next("The member keeps trying. `sempre status` shows the cause.")
    })
}

fn not_started(member: &MemberId, why: Option<&String>) -> Fail {
    let why = why.map_or("the member reported no reason", String::as_str);
    let what = format!("the database of {member} was stopped and failed to start");
    Fail::coded(codes::DATABASE_DOES_NOT_START, what, why)
}

/// Restarts the database of a member, and waits until it runs again.
pub async fn restart(client: &Client, member: MemberId) -> Result<Done, Fail> {
    let pid = |m: &MemberStatus| m.server().and_then(|server| server.pid);
    let before = client.status().await?.members.into_iter().find(|m| m.name == member);
    let before = before.as_ref().and_then(pid);
    let last_event = client.events(u64::MAX, Duration::ZERO).await?.last;
    let done = client.act(&Action::Restart { member: member.clone() }).await?;
    let progress = Progress::start(format!("restarting the database of {member}"));
    let request = Request::new(&done);
    let check = async |status: Status| {
        let seen = status.members.iter().find(|m| m.name == member);
        let Some(seen) = seen.filter(|seen| !seen.restart_requested) else { return Ok(None) };
        let data_node =
            status.ndb.iter().flat_map(|it| it.missing()).find(|it| it.member == member);
        if let Some(why) = data_node.and_then(|it| it.failure.clone()) {
            return Err(not_started(&member, Some(&why)));
        }
        // The reported state may predate the restart, so compare the process ids.
        let is_new = before.is_none() || pid(seen) != before;
        match request.outcome(client).await {
            Some(Outcome::Cancelled(why)) => return Err(cancelled(Kind::Restart, &member, why)),
            Some(Outcome::Failed(why)) if !is_new && runs(seen.state) => {
                return Err(Fail::coded(
                    codes::REFUSED,
                    format!("{member} was not restarted"),
                    why,
                ));
            }
            _ => {}
        }
        match seen.state {
            MemberState::NoData if seen.tags.spare => {
                let what = format!("{member} was not restarted");
                Err(Fail::coded(codes::REFUSED, what, "it is a spare without data"))
            }
            MemberState::DoesNotStart => {
                let failure = status.oddities.iter().find(|it| {
                    use Condition::{DatabaseDoesNotStart, DatabaseDown};
                    matches!(it.condition(), Some(DatabaseDoesNotStart | DatabaseDown))
                        && it.subject == member.as_str()
                });
                Err(not_started(&member, failure.map(|it| &it.why).or(seen.notes.first())))
            }
            state => Ok((runs(state) && is_new && data_node.is_none()).then_some(())),
        }
    };
    let restarted = wait_for(client, &member, &progress).until_status(done.version, check).await?;
    restarted.ok_or_else(|| too_long(format!("the database of {member} has not restarted yet")))?;
    drop(progress);
    match client.events(last_event, Duration::ZERO).await {
        Ok(log) => (log.events.iter().filter(|event| event.rule == sempre_engine::FORCED_STOP))
            .for_each(|event| eprintln!("warning: {}", event.text)),
        Err(error) => eprintln!("warning: it is unknown whether the shutdown was clean: {error}"),
    }
    Ok(Done { message: format!("the database of {member} was restarted"), ..done })
}
