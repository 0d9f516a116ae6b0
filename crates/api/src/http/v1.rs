//! Handlers of sempre's own endpoints under `/v1/`. The route table describes their parameters.

use super::{Context, POLL_MAX, POLLS_MAX, Permit, auth, response};
use crate::{
    Snapshot,
    action::{Action, ConfigChange, Done},
    apply_policy_changes,
    codes::{self, ActionError},
    responses::{
        CommitStatus, Config, ConfirmedReplay, Events, History, PrimaryCheck, ReservedValue,
        SyncWait,
    },
    status as views,
    support::MemberFiles,
};
use axum::body::Body;
use http::{HeaderMap, Uri};
use response::{Handled, Query, Response, bad_parameter, overloaded};
use sempre_model::{
    Generation,
    replay::{Claim, Declaration, SequenceValue},
};
use std::time::Duration;

/// How often a long poll checks for new events.
const EVENTS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a request waits for this member to apply a committed change.
const APPLY_TIME: Duration = Duration::from_secs(3);

pub(crate) async fn status(shared: Context) -> Response {
    response::json(200, &views::status(&shared.backend.snapshot()))
}

pub(crate) async fn rotation(shared: Context) -> Response {
    response::json(200, &crate::rotation::RotationStatus::of(&shared.backend.snapshot()))
}

pub(crate) async fn operations(shared: Context) -> Response {
    response::json(200, &crate::operations::OperationList::of(&shared.backend.snapshot()))
}

pub(crate) async fn removal_effects(shared: Context, uri: Uri) -> Handled {
    let (record, query) = (shared.backend.snapshot().record, Query::of(&uri));
    let member = record.members.keys().find(|name| Some(name.as_str()) == query.get("member"));
    let member = member.ok_or_else(|| bad_parameter("member", "the name of a member"))?;
    let effects = sempre_decide::removal::effects(&record, member);
    Ok(response::json(200, &serde_json::json!({ "effects": effects })))
}

pub(crate) async fn history(shared: Context) -> Response {
    response::json(200, &History { history: shared.backend.snapshot().record.history.clone() })
}

pub(crate) async fn replays(shared: Context, uri: Uri) -> Handled {
    let since_unix_ms = Query::of(&uri).number("since_unix_ms", 0)?;
    Ok(response::json(200, &shared.backend.replays(since_unix_ms).await))
}

/// Returns the events after `after`, and waits up to `wait_ms` if there are none.
pub(crate) async fn events(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    let after = query.number("after", 0)?;
    let until = tokio::time::Instant::now() + wait(&query)?;
    let _permit = poll_permit(&shared)?;
    loop {
        let record = shared.backend.snapshot().record;
        let newer: Vec<_> = record.events.iter().filter(|e| e.seq > after).cloned().collect();
        let now = tokio::time::Instant::now();
        if !newer.is_empty() || now >= until {
            let last = record.events.last().map_or(0, |event| event.seq);
            return Ok(response::json(200, &Events { events: newer, last }));
        }
        tokio::time::sleep(EVENTS_POLL_INTERVAL.min(until - now)).await;
    }
}

fn wait(query: &Query) -> Result<Duration, ActionError> {
    Ok(Duration::from_millis(query.number("wait_ms", 0)?).min(POLL_MAX))
}

fn poll_permit(shared: &Permit) -> Result<tokio::sync::SemaphorePermit<'_>, ActionError> {
    shared.polls.try_acquire().map_err(|_| overloaded("long polls", POLLS_MAX))
}

pub(crate) async fn get_config(shared: Context) -> Response {
    response::json(200, &config_document(&shared.visible_configuration()))
}

/// The cluster configuration and the pending restarts.
fn config_document(snapshot: &Snapshot) -> Config {
    let record = &snapshot.record;
    let by_member = |names: fn(&sempre_model::observation::Database) -> &Vec<String>| {
        let seen = snapshot.seen.iter();
        seen.filter_map(|(name, seen)| {
            Some((name.clone(), names(seen.observation.database.as_ref()?).clone()))
        })
        .filter(|(_, names)| !names.is_empty())
        .collect()
    };
    Config {
        record_version: record.version,
        policy: crate::policy_edit::as_map(&record.policy).into_iter().collect(),
        parameters: record.parameters.clone(),
        hba: record.hba.clone(),
        pending_restart: by_member(|database| &database.pending_restart),
        member_parameters: by_member(|database| &database.member_parameters),
        message: None,
    }
}

pub(crate) async fn patch_config(shared: Context, body: Body) -> Handled {
    let mut body = response::read_json(body).await?;
    // The document of `GET /v1/config` can be written back.
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|key, _| {
            !["record_version", "pending_restart", "member_parameters", "message"]
                .contains(&key.as_str())
        });
    }
    let mut change: ConfigChange = serde_json::from_value(body).map_err(|why| {
        codes::BAD_REQUEST.error("the configuration was not changed", why.to_string())
    })?;
    change
        .hba
        .take_if(|rules| rules.is_empty() && !shared.backend.snapshot().record.capabilities().hba);
    let actions = change.actions()?;
    if actions.is_empty() {
        return Err(codes::BAD_REQUEST
            .error("the configuration was not changed", "the request contains no change")
            .next("Set at least one of `policy`, `parameters` and `hba`.")
            .into());
    }
    let message = Some(do_all(&shared, actions).await?);
    Ok(response::json(200, &Config { message, ..config_document(&shared.visible_configuration()) }))
}

/// Applies several configuration changes atomically, and returns a description of the result.
pub(crate) async fn do_all(shared: &Permit, actions: Vec<Action>) -> Result<String, ActionError> {
    let snapshot = shared.backend.snapshot();
    for action in &actions {
        precheck(&snapshot, action)?;
    }
    let all = match <[Action; 1]>::try_from(actions) {
        Ok([only]) => only,
        Err(none) if none.is_empty() => return Ok(String::new()),
        Err(several) => Action::Together(several),
    };
    Ok(apply(shared, all).await?.message)
}

/// Executes an action, and waits briefly until this member has applied it.
pub(crate) async fn apply(shared: &Permit, action: Action) -> Result<Done, ActionError> {
    let done = shared.act(action).await?;
    wait_for_version(shared, done.version).await;
    Ok(done)
}

fn precheck(snapshot: &Snapshot, action: &Action) -> Result<(), ActionError> {
    match action {
        Action::SetPolicy(changes) => apply_policy_changes(&snapshot.record.policy, changes)
            .map(|_| ())
            .map_err(ActionError::from),
        Action::Restart { member }
        | Action::ScheduleRestart { member, .. }
        | Action::CancelRestart { member }
        | Action::Reinit { member, .. }
        | Action::Remove { member, .. }
        | Action::Failover { to: member, .. }
        | Action::Switchover { to: Some(member), .. }
            if snapshot.record.member(member).is_none() =>
        {
            let known: Vec<_> = snapshot.record.members.keys().map(|name| name.as_str()).collect();
            Err(codes::UNKNOWN_MEMBER.error(
                format!("member `{member}` does not exist"),
                format!("the members are: {}", known.join(", ")),
            ))
        }
        _ => Ok(()),
    }
}

/// Waits briefly until this member has applied `version`, so that a later read shows the change.
pub(crate) async fn wait_for_version(shared: &Permit, version: u64) {
    let until = tokio::time::Instant::now() + APPLY_TIME;
    while shared.backend.snapshot().record.version < version && tokio::time::Instant::now() < until
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// `POST /v1/NAME`.
pub(crate) async fn act(shared: Context, uri: Uri, body: Body) -> Handled {
    let name = uri.path().strip_prefix("/v1/").unwrap_or_default();
    check_and_apply(&shared, Action::from_request(name, response::read_json(body).await?)?).await
}

async fn check_and_apply(shared: &Permit, action: Action) -> Handled {
    precheck(&shared.backend.snapshot(), &action)?;
    Ok(response::json(200, &apply(shared, action).await?))
}

pub(crate) async fn cancel_switchover(shared: Context) -> Handled {
    Ok(response::json(200, &shared.act(Action::CancelSwitchover).await?))
}

pub(crate) async fn cancel_restart(shared: Context, body: Body) -> Handled {
    check_and_apply(&shared, Action::from_cancel_restart(response::read_json(body).await?)?).await
}

pub(crate) async fn openapi() -> Response {
    response::with_type(200, "application/json", include_bytes!("../../openapi.json").to_vec())
}

/// Returns the routing table when its version exceeds `after`.
pub(crate) async fn route(shared: Context, uri: Uri, headers: HeaderMap) -> Handled {
    let query = Query::of(&uri);
    let (after, wait) = (query.number("after", 0)?, wait(&query)?);
    let warming = query.get("warming") == Some("true");
    let router = query.number("router", 0)?;
    if router != 0 {
        // A report that cannot be read must not cost the router its table.
        let closed = query.get("closed").and_then(|text| serde_json::from_str(text).ok());
        // The route is public, so its permit has no caller.
        let has_token = auth::token(&headers).is_some_and(|token| {
            shared.gateway.permit(&shared.connection, Some(&token)).caller().is_some()
        });
        shared.backend.note_closed_ports(router, has_token, closed.unwrap_or_default());
    }
    let _permit = poll_permit(&shared)?;
    Ok(response::json(200, &shared.backend.route(after, wait, warming, router).await))
}

/// Responds with 200 if this member is the serving primary of `generation`, and otherwise with 503.
pub(crate) async fn verify_route(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    if query.get("generation").is_none() {
        return Err(bad_parameter("generation", "a non-negative integer").into());
    }
    let generation = query.number("generation", 0)?;
    let holds = match query.get("replay") {
        Some("true") => shared.backend.verify_route(generation),
        _ => shared.backend.admits_client(generation).await,
    };
    // The response names the member, because an address may have moved to another member.
    let member = shared.backend.snapshot().me;
    let check = PrimaryCheck { member, generation, holds };
    Ok(response::json(if holds { 200 } else { 503 }, &check))
}

/// Looks up the outcome of a transaction whose COMMIT got no response.
pub(crate) async fn committed(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    let trace = query.get("trace").and_then(|trace| u128::from_str_radix(trace, 16).ok());
    let trace = trace.ok_or_else(|| bad_parameter("trace", "a hexadecimal number"))?;
    let age = Duration::from_millis(query.number("age_ms", 0)?);
    let _permit = poll_permit(&shared)?;
    let backend = &shared.backend;
    let committed = backend.has_committed(trace, query.number("generation", 0)?, age).await;
    Ok(response::json(200, &CommitStatus { member: backend.snapshot().me, committed }))
}

/// Reports whether a cancel request would interrupt a wait for synchronous standbys.
pub(crate) async fn waiting(shared: Context, uri: Uri) -> Handled {
    let process = Query::of(&uri).get("process").and_then(|process| process.parse().ok());
    let process = process.ok_or_else(|| bad_parameter("process", "a process ID"))?;
    let _permit = poll_permit(&shared)?;
    let waiting = shared.backend.waits_for_standbys(process).await;
    Ok(response::json(200, &SyncWait { member: shared.backend.snapshot().me, waiting }))
}

fn integer<T: std::str::FromStr>(query: &Query, key: &str) -> Result<T, ActionError> {
    let number = query.get(key).and_then(|text| text.parse().ok());
    number.ok_or_else(|| bad_parameter(key, "an integer"))
}

fn optional_integer(query: &Query, key: &str) -> Result<Option<u64>, ActionError> {
    query.get(key).map(|_| integer(query, key)).transpose()
}

/// Takes a router's notice that it has transactions to replay, or has finished.
pub(crate) async fn declare(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    shared.backend.declare_replays(Declaration {
        router: integer(&query, "router")?,
        serial: integer(&query, "serial")?,
        lost: optional_integer(&query, "lost")?.map(Generation),
    });
    Ok(response::json(200, &serde_json::json!({})))
}

/// Reports whether a replay came before all other work on this primary.
pub(crate) async fn confirmed(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    let lost = Generation(integer(&query, "lost")?);
    let claim = Claim { lost, transaction: optional_integer(&query, "transaction")? };
    let _permit = poll_permit(&shared)?;
    let confirmed = shared.backend.confirms_replay(&claim).await;
    Ok(response::json(200, &ConfirmedReplay { member: shared.backend.snapshot().me, confirmed }))
}

/// Reports whether a replayed transaction may keep a value of a sequence.
pub(crate) async fn reserved(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    let reserved = shared.backend.is_reserved(&SequenceValue {
        generation: Generation(integer(&query, "generation")?),
        database: integer(&query, "database")?,
        sequence: integer(&query, "sequence")?,
        value: integer(&query, "value")?,
    });
    Ok(response::json(200, &ReservedValue { member: shared.backend.snapshot().me, reserved }))
}

/// Returns the `pg_hba.conf` rules for one login, or all rules if `user` is absent.
pub(crate) async fn access(shared: Context, uri: Uri) -> Handled {
    let query = Query::of(&uri);
    let (database, replication) = (query.get("database"), query.get("replication"));
    let login = |user| (user, database.unwrap_or(user), replication == Some("true"));
    let _permit = poll_permit(&shared)?;
    Ok(response::json(200, &shared.backend.access(query.get("user").map(login)).await))
}

/// Lists the routed clients. Their names and addresses are not public, so the token is required.
pub(crate) async fn clients(shared: Context) -> Response {
    let member = Some(shared.backend.snapshot().me);
    response::json(200, &crate::Clients { member, clients: shared.backend.clients() })
}

pub(crate) async fn tokens(shared: Context) -> Response {
    let snapshot = shared.backend.snapshot();
    response::json(200, &crate::access::TokenList::of(&snapshot.record, snapshot.now_unix_ms))
}

pub(crate) async fn audit(shared: Context) -> Response {
    response::json(200, &*shared.backend.audit_log())
}

pub(crate) async fn support(shared: Context) -> Handled {
    let (local, snapshot) = (shared.backend.support_files().await, shared.backend.snapshot());
    // The search for secrets must not delay the heartbeats.
    let files = tokio::task::spawn_blocking(move || MemberFiles::of(&snapshot, local)).await;
    let failed = |error| codes::INTERNAL.error("the files were not collected", format!("{error}"));
    Ok(response::json(200, &files.map_err(failed)?))
}

pub(crate) async fn undo(shared: Context) -> Response {
    response::json(200, &shared.backend.undo_state())
}

pub(crate) async fn connection_strings(shared: Context) -> Response {
    let state = shared.backend.snapshot().record;
    response::json(200, &crate::application::ConnectionStrings::of(&state))
}
