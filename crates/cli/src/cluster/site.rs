//! `sempre site` and `sempre init --standby-of`: a standby cluster at a second site.

mod replica_set;

use crate::{
    arguments::cluster::SiteTask,
    cluster::{
        archive, protection,
        wait::{Poll, Wait, too_long},
    },
    connect::{self, GlobalOptions},
    engines, member, privileges,
    terminal::{self, Progress, fail::Fail},
};
use sempre_agent::setup::standby_site;
use sempre_api::{
    Client, codes,
    render::clean,
    site::{FailoverPoint, SiteAnswer, SiteRequest, SiteRole, SiteStatus, replica_set::HOW_TO_ADD},
    units::{parse_ms, show_ms},
};
use sempre_member::Config;
use sempre_model::{
    Engine, Lsn, Timeline,
    operation::{Operation, State},
    site::LogPosition,
};
use sempre_net::SiteToken;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout of a request. A member waits up to 13 s for a lost site.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a command waits for the new primary without progress.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a site failover waits for the replay of archived log that makes no progress.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between two checks of that replay.
const REPLAY_POLL: Duration = Duration::from_millis(500);
/// The interval between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a site switchover waits for the other site's confirmation without any report of it.
const CONFIRMATION_TIMEOUT_SECONDS: f64 = 15.0;

const NEXT_AFTER_INIT: &str = "next: `sempre run` here (or `systemctl start sempre`), then `sempre token` here for each further member";

/// `sempre init --standby-of`.
pub fn init(
    global: &GlobalOptions,
    (name, token): (&str, &str),
    engine: Option<Engine>,
    set: &[String],
) -> Result<(), Fail> {
    let what = "no cluster was created";
    let config = global.read_config()?;
    if let Some((scheme, _)) = token.split_once("://") {
        return init_unmanaged(&config, (name, token), (scheme, engine), set);
    }
    let token: SiteToken = token.parse().map_err(|why: String| {
        Fail::coded(codes::TOKEN_UNKNOWN, "the token cannot be used", why)
            .next("`sempre site token` at the primary site prints one. Copy all of it.")
            .typed()
    })?;
    privileges::become_member(&config)?;
    let other = connect::block_on(async {
        let failed = |error| Fail::agent(what, &error);
        let other = standby_site::primary_site(&config, name, &token).await.map_err(failed)?;
        if let Some(engine) = engine.filter(|engine| *engine != other.engine) {
            let (theirs, ours) = (other.engine.name(), engine.name());
            let why = format!("the token belongs to a {theirs} cluster, not to a {ours} cluster");
            let next = "Use a token of the intended cluster, or omit `--engine`.";
            return Err(Fail::coded(codes::ENGINE_CANNOT, what, why).next(next));
        }
        let engine = (engines::driver(other.engine), member::policy(other.engine, set)?);
        standby_site::init(&config, (name, &token), &other, engine).await.map_err(failed)?;
        Ok(clean(&other.name))
    })?;
    eprintln!(
        "created cluster `{name}`, the standby site of `{other}`, with {} as its first member",
        config.name
    );
    eprintln!("{NEXT_AFTER_INIT}");
    Ok(())
}

/// `sempre init --standby-of URI`.
fn init_unmanaged(
    config: &Config,
    (name, uri): (&str, &str),
    (scheme, engine): (&str, Option<Engine>),
    set: &[String],
) -> Result<(), Fail> {
    let what = "no cluster was created";
    let scheme = if scheme == "postgres" { "postgresql" } else { scheme };
    let named = Engine::ALL.into_iter().find(|engine| engine.capabilities().key == scheme);
    let Some(engine) = named.filter(|named| engine.is_none_or(|engine| engine == *named)) else {
        let why = format!("`{}://` is not the scheme of the cluster's engine", clean(scheme));
        return Err(Fail::usage(
            what,
            why,
            "Write ENGINE://USER@HOST:PORT, such as postgresql://postgres@db1:5432.",
        ));
    };
    let engine = (engines::driver(engine), member::policy(engine, set)?);
    privileges::become_member(config)?;
    let notes = connect::block_on(async {
        let notes = standby_site::init_unmanaged(config, (name, uri), engine).await;
        notes.map_err(|error| Fail::agent(what, &error))
    })?;
    eprintln!(
        "created cluster `{name}`, the standby site of an unmanaged server, with {} as its first member",
        config.name
    );
    notes.iter().for_each(|note| eprintln!("  {}", clean(note)));
    eprintln!("{NEXT_AFTER_INIT}");
    Ok(())
}

/// Runs a subcommand of `sempre site`.
pub async fn run(global: &GlobalOptions, task: SiteTask) -> Result<(), Fail> {
    let client = global.client()?;
    match task {
        SiteTask::Token { ttl } => token(global, &client, &ttl).await,
        SiteTask::Status => {
            let status = client.site_status().await?;
            global.print_line(&json!(status), &status_text(&status));
            Ok(())
        }
        SiteTask::Switchover { to, force, yes } => {
            switchover(global, &client, to.as_deref(), force, yes).await
        }
        SiteTask::Failover { yes } => failover(global, &client, yes).await,
        SiteTask::Remove { yes } => {
            let question =
                "Forget the other site? It can then neither follow this site nor take over";
            terminal::confirm(yes, question)?;
            let status = client.site(&SiteRequest::Remove, REQUEST_TIMEOUT).await?.status;
            let text = "the other site was removed\nnext: delete its members, and run `sempre rotate`, \
                 because they have this cluster's secrets";
            global.print_line(&json!(status), text);
            Ok(())
        }
    }
}

async fn token(global: &GlobalOptions, client: &Client, ttl: &str) -> Result<(), Fail> {
    let ttl_seconds = parse_ms(ttl).map(|ms| ms / 1_000).ok_or_else(|| {
        let next = "Give a number with a unit, such as 30min, 1h or 2d.";
        Fail::usage(format!("--ttl {ttl} cannot be used"), "it is not a duration", next)
    })?;
    let answer = client.site(&SiteRequest::Token { ttl_seconds }, REQUEST_TIMEOUT).await?;
    let token = answer.token.ok_or_else(unexpected)?;
    global.print_line(&json!({"token": token}), &token);
    if !global.json {
        eprintln!(
            "next: `sempre init --cluster NAME --standby-of TOKEN` on the first member of the second site"
        );
    }
    Ok(())
}

async fn switchover(
    global: &GlobalOptions,
    client: &Client,
    to: Option<&str>,
    force: bool,
    yes: bool,
) -> Result<(), Fail> {
    let what = "no site switchover was started";
    let before = client.site_status().await?;
    let request = SiteRequest::Switchover { epoch: before.epoch, force };
    let Some(other) = &before.other else {
        // The member explains the refusal.
        return Err(client
            .site(&request, REQUEST_TIMEOUT)
            .await
            .map_or_else(Fail::from, |_| unexpected()));
    };
    let is_standby = before.role == SiteRole::Standby;
    let (old, new) =
        if is_standby { (&other.name, &before.name) } else { (&before.name, &other.name) };
    match to {
        Some(to) if to == old && (before.writable || other.writable) => {
            let text = format!("{} is already the primary site", clean(old));
            global.print_line(&outcome(old, &before, &before), &text);
            return Ok(());
        }
        Some(to) if to != new => {
            let why = format!("the standby site is `{}`, not `{to}`", clean(new));
            return Err(Fail::coded(codes::REFUSED, what, why).next("Check `sempre site status`."));
        }
        _ => {}
    }
    let cluster = client.status().await?;
    let unreplicated = cluster.unreplicated.clone();
    before.lost_by_role_change().inspect(|lost| eprintln!("warning: {lost}"));
    terminal::warn_unreplicated("the new primary site", &unreplicated);
    terminal::confirm(
        yes,
        &format!("Switch over from the site {} to {}?", clean(old), clean(new)),
    )?;
    if before.engine.default_topology().spans_sites() {
        replica_set::switch(client, &before, new).await?;
        let after = SiteStatus { lag_seconds: Some(0.0), ..client.site_status().await? };
        global.print_line(
            &outcome(new, &after, &after),
            &format!("{} is the primary site", clean(new)),
        );
        return protection::wait_for_members(client, &cluster).await;
    }
    let progress = Progress::start(format!("switching over to the site {}", clean(new)));
    let began = Instant::now();
    client.site(&request, REQUEST_TIMEOUT).await?;
    let after = wait_for(client, &progress, "the site switchover has not ended", |now| {
        let other = now.other.as_ref()?;
        let serves = if is_standby { now.writable } else { other.writable };
        let is_cut_off = other.last_contact_seconds > Some(CONFIRMATION_TIMEOUT_SECONDS);
        match now.epoch > before.epoch {
            true if serves
                && other.epoch.max(is_standby.then_some(now.epoch)) > Some(before.epoch) =>
            {
                Some(Ok(()))
            }
            true if is_standby || !is_cut_off => None,
            false if now.switchover || !other.reachable && is_standby && !is_cut_off => None,
            _ => Some(Err(not_completed(now, before.epoch))),
        }
    })
    .await;
    drop(progress);
    // Only the former primary site has the operation.
    let operation = super::change::requested_since(client, &cluster).await;
    let after = match (after, &operation) {
        (Err(fail), Some(Operation { state: State::Failed, why: Some(why), .. })) => {
            eprintln!("{}", clean(why));
            return Err(fail);
        }
        (after, _) => after?,
    };
    let affected = operation.and_then(|it| it.affected);
    let took = show_ms(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
    let mut text = format!(
        "{} is the primary site (epoch {}), after {took}; nothing {}was lost",
        clean(new),
        after.epoch,
        if unreplicated.is_empty() { "" } else { "that is replicated " }
    );
    let nothing_lost = SiteStatus { lag_bytes: Some(0), lag_seconds: Some(0.0), ..after.clone() };
    text.extend(affected.map(|it| format!("\n{}", it.summary())));
    let mut result = outcome(new, &after, &nothing_lost);
    result["affected"] = json!(affected);
    global.print_line(&result, &text);
    protection::wait_for_sites(client, &cluster).await
}

fn not_completed(now: &SiteStatus, epoch: u64) -> Fail {
    let is_reachable = now.other.as_ref().is_some_and(|other| other.reachable);
    let (what, why) = match (now.role, now.epoch > epoch) {
        (SiteRole::Primary, _) => {
            ("the site switchover was aborted", "this site remains the primary site")
        }
        (_, false) if is_reachable => {
            ("the site switchover was aborted", "this site remains the standby site")
        }
        (_, false) => (
            "the outcome of the site switchover is not known",
            "the primary site became unreachable before it handed over",
        ),
        (_, true) => (
            "the outcome of the site switchover is not known",
            "this site has handed over, and the other site became unreachable",
        ),
    };
    let next = "Run `sempre site status` at both sites. `sempre events` at the former primary site gives the cause.";
    Fail::coded(codes::REFUSED, what, why).next(next)
}

/// Checks that the primary site is gone, and waits while this site replays what a repository has.
async fn check_failover(client: &Client) -> Result<SiteAnswer, Fail> {
    let progress = Progress::start("checking that the primary site is gone");
    let (mut position, mut advanced) = (None, Instant::now());
    let mut goal = None;
    loop {
        let checked = client.site(&SiteRequest::CheckFailover, REQUEST_TIMEOUT).await?;
        let Some(log) =
            checked.unreplayed.iter().filter(|log| log.replayable).max_by_key(|log| log.lsn)
        else {
            return Ok(checked);
        };
        if position.is_none() {
            progress.step(format!("{}; waiting for its replay", clean(&log.what)));
        }
        let now = checked.point.as_ref().map(|point| point.lsn);
        // The end moves on while the other site is only cut off.
        let goal = *goal.get_or_insert(log.lsn);
        if log.lsn > goal && now >= Some(goal) {
            eprintln!(
                "warning: the archive is still growing, so the other site runs and accepts writes"
            );
            return Ok(checked);
        }
        if now > position {
            (position, advanced) = (now, Instant::now());
        } else if advanced.elapsed() > REPLAY_TIMEOUT {
            return Ok(checked);
        }
        sleep(REPLAY_POLL).await;
    }
}

async fn failover(global: &GlobalOptions, client: &Client, yes: bool) -> Result<(), Fail> {
    let checked = check_failover(client).await?;
    let (before, point) = (checked.status, checked.point.ok_or_else(unexpected)?);
    let other = before.other.as_ref().map(|other| clean(&other.name)).unwrap_or_default();
    let FailoverPoint { timeline, lsn, .. } = point;
    let position = before.engine.position_text(Lsn(lsn));
    eprintln!(
        "this site has everything up to {position} (timeline {timeline}); what {other} committed later is lost: {}",
        before.lag_text()
    );
    before.lost_by_role_change().inspect(|lost| eprintln!("warning: {lost}"));
    for log in &checked.unreplayed {
        eprintln!("warning: {}", clean(&log.what));
    }
    let status = client.status().await?;
    if !checked.unreplayed.is_empty() {
        let own = LogPosition { timeline: Timeline(timeline), lsn: Lsn(lsn) };
        archive::warn(global, client, &status, "this site", Some(own)).await;
    }
    terminal::warn_unreplicated("this site", &status.unreplicated);
    terminal::confirm(
        yes,
        &format!("Give up the site {other}, and make this site the primary site?"),
    )?;
    let progress = Progress::start("promoting a member of this site");
    client.site(&SiteRequest::Failover(point), REQUEST_TIMEOUT).await?;
    let serves = |now: &SiteStatus| (now.epoch > before.epoch && now.writable).then_some(Ok(()));
    let after = wait_for(
        client,
        &progress,
        "this site is the primary site, but it has no primary yet",
        serves,
    )
    .await?;
    drop(progress);
    let text = format!(
        "{} is the primary site (epoch {}), with everything up to {position}\n\
         until {other} learns of this, clients that reach only that site can still write there",
        clean(&after.name),
        after.epoch
    );
    let text = match after.other {
        Some(_) => text,
        None => format!(
            "{} is the primary now, with everything up to {position}\n\
             sempre cannot fence the source: make sure that it is not started again",
            clean(&after.name)
        ),
    };
    let before = SiteStatus { position: Some(position), ..before };
    global.print_line(&outcome(&after.name, &after, &before), &text);
    Ok(())
}

/// Polls the status until `ended` has a result.
async fn wait_for(
    client: &Client,
    progress: &Progress,
    otherwise: &str,
    ended: impl Fn(&SiteStatus) -> Option<Result<(), Fail>>,
) -> Result<SiteStatus, Fail> {
    let poll = async || match client.site_status().await {
        Ok(status) => Ok(ended(&status).transpose()?.map(|()| status).into()),
        Err(_) => Ok(Poll::Unanswered),
    };
    let wait = Wait::advancing(client, CHANGE_TIMEOUT, Some(progress));
    wait.every(POLL_INTERVAL).until(poll).await?.ok_or_else(|| too_long(otherwise))
}

/// The JSON result of a change of roles. `lost` describes what the change has lost.
fn outcome(site: &str, after: &SiteStatus, lost: &SiteStatus) -> Value {
    json!({
        "site": site,
        "epoch": after.epoch,
        "position": lost.position,
        "lag_bytes": lost.lag_bytes,
        "lag_seconds": lost.lag_seconds,
        "last_contact_seconds": lost.other.as_ref().and_then(|other| other.last_contact_seconds),
    })
}

fn status_text(status: &SiteStatus) -> String {
    let name = clean(&status.name);
    let is_one_set = status.engine.default_topology().spans_sites();
    let Some(other) = &status.other else {
        if is_one_set {
            return format!("{name} has no second site. {HOW_TO_ADD}");
        }
        return format!("{name} is not paired with another site; `sempre site token` begins that");
    };
    let is_standby = status.role == SiteRole::Standby;
    let line =
        |name: &str, is_standby, state: &str, leader: Option<_>, position: &Option<String>| {
            let (role, title) =
                if is_standby { ("standby", "standby leader") } else { ("primary", "primary") };
            let leader = leader.map(|leader| format!(", {title} {leader}")).unwrap_or_default();
            let position = position.as_ref().map(|at| format!(", at {at}")).unwrap_or_default();
            format!("{name}: {role} site, {state}{leader}{position}\n")
        };
    let state = |is_standby, writable| match (writable, is_standby) {
        (true, _) => "writable",
        (false, true) => "read-only",
        (false, false) => "NOT WRITABLE",
    };
    let theirs = match (other.reachable, other.last_contact_seconds) {
        (true, _) => state(!is_standby, other.writable).to_owned(),
        (false, Some(seconds)) => {
            format!("UNREACHABLE for {}", show_ms((seconds * 1_000.0) as u64))
        }
        (false, None) => "UNREACHABLE".to_owned(),
    };
    let own = state(is_standby, status.writable);
    let mut text =
        line(&format!("{name} (here)"), is_standby, own, status.leader.as_ref(), &status.position);
    text +=
        &line(&clean(&other.name), !is_standby, &theirs, other.leader.as_ref(), &other.position);
    text.extend((!is_one_set).then(|| format!("site epoch {}\n", status.epoch)));
    text += &format!("a site failover would lose: {}", status.lag_text());
    text.extend(status.lost_by_role_change().map(|lost| format!("\n{lost}")));
    match &status.not_ready {
        _ if status.switchover => text + "\nthe sites are changing roles",
        Some(why) => format!("{text}\na site switchover is not possible now: {}", clean(why)),
        None => text,
    }
}

fn unexpected() -> Fail {
    Fail::coded(codes::BAD_ANSWER, "the request failed", "the response is unexpected")
}
