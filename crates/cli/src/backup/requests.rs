//! Sends backup requests to the cluster, and waits for backups.

use crate::{
    cluster::wait::{Limit, Wait},
    connect::GlobalOptions,
    terminal::{Bar, fail::Fail},
};
use sempre_api::{
    BackupRequest, Client, ClientError, Status,
    backup::{FilesRequest, ImagesRequest, responses::JobStarted},
    codes,
    units::{show_bytes, show_ms},
};
use sempre_model::{
    Condition,
    backup::{BackupResult, SourceId},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use std::time::Duration;

/// The request timeout. Listing a repository with many objects takes a while.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the progress of a backup is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Sends a request. With `--json` it prints the response as it came, so that the keys of a later
/// release are not lost. Otherwise it prints `message`.
pub async fn send<T: DeserializeOwned>(
    global: &GlobalOptions,
    client: &Client,
    request: &BackupRequest,
    message: impl FnOnce(&T) -> String,
) -> Result<T, Fail> {
    let json: Value = client.backups(request, REQUEST_TIMEOUT).await?;
    let response = T::deserialize(&json).map_err(|why| {
        Fail::coded(codes::BAD_ANSWER, "cannot parse the response of the member", why.to_string())
    })?;
    global.print_line(&json, &message(&response));
    Ok(response)
}

/// The same, if only the warnings of the response matter.
pub async fn ask(
    global: &GlobalOptions,
    client: &Client,
    request: &BackupRequest,
    message: &str,
) -> Result<(), Fail> {
    #[derive(Deserialize)]
    struct Warnings {
        #[serde(default)]
        warnings: Vec<String>,
    }
    let response: Warnings = send(global, client, request, |_| message.to_owned()).await?;
    response.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

/// Warns if this release cannot restore the backups of the cluster's database.
pub async fn warn_if_unrestorable(client: &Client) {
    let Ok(status) = client.status().await else { return };
    if status.oddities.iter().any(|warning| warning.is(Condition::UntestedVersion)) {
        eprintln!(
            "warning: this release of sempre cannot restore backups of an untested version of \
             PostgreSQL; also take backups with another tool, such as pg_basebackup"
        );
    }
}

/// `sempre backup run` for a file set or an image, or for the database with the default member.
pub async fn back_up(
    global: &GlobalOptions,
    client: &Client,
    source: SourceId,
    full: bool,
) -> Result<(), Fail> {
    let request = match source.clone() {
        SourceId::Database(name) => {
            BackupRequest::Run { repository: Some(name), member: None, full }
        }
        SourceId::Files(name) => BackupRequest::Files(FilesRequest::Run { name, full }),
        SourceId::Image(name) => BackupRequest::Images(ImagesRequest::Run { name, full }),
    };
    // The schedule may start a backup at any time, and does so right after the setup.
    let is_busy = async || {
        let status = client.status().await;
        status.is_ok_and(|it| it.sources().any(|it| !it.id.is_database() && it.request.is_some()))
    };
    let mut started = client.backups(&request, REQUEST_TIMEOUT).await;
    if matches!(&started, Err(ClientError::Refused(error)) if error.code == codes::REFUSED)
        && !source.is_database()
        && is_busy().await
    {
        eprintln!("waiting for a backup that is already running");
        while is_busy().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        started = client.backups(&request, REQUEST_TIMEOUT).await;
    }
    follow(global, client, &source, started?).await
}

/// Waits with a progress bar for a backup that has started, and prints its result.
pub async fn follow(
    global: &GlobalOptions,
    client: &Client,
    source: &SourceId,
    JobStarted { member, version, .. }: JobStarted,
) -> Result<(), Fail> {
    let failed = |code, why: String| Fail::coded(code, "the backup failed", why);
    let bar = Bar::start(match source {
        SourceId::Database(name) => format!("{member} → {name}"),
        SourceId::Files(name) => format!("{name} of {member}"),
        SourceId::Image(_) => source.to_string(),
    });
    let check = async |status: Status| {
        let known = status.source(source).ok_or_else(|| match source.is_database() {
            true => failed(codes::UNKNOWN_REPOSITORY, format!("{source} was detached")),
            false => {
                let why = format!("the {} was removed during the backup", source.noun());
                failed(codes::NOT_BACKED_UP, why)
            }
        })?;
        if known.request != Some(version) {
            return Ok(Some((known.ended.map(|it| it.outcome.clone()), known.notes.to_vec())));
        }
        known.progress.into_iter().for_each(|it| bar.at(it.done_bytes, it.total_bytes));
        Ok(None)
    };
    let wait = Wait::new(client, Limit::None).every(POLL_INTERVAL);
    let (outcome, notes) = wait.until_status(version, check).await?.unwrap_or_default();
    drop(bar);
    let lost = || Err("the request no longer exists, and no outcome was recorded".to_owned());
    let made = outcome.unwrap_or_else(lost).map_err(|why| failed(codes::NOT_BACKED_UP, why))?;
    let subject = match source {
        SourceId::Database(name) => format!("backup {} of {member} in {name}", made.id),
        SourceId::Files(name) => format!("snapshot {} of {name}", short_id(&made.id)),
        SourceId::Image(_) => format!("backup {} of {source}", made.id),
    };
    let text = format!(
        "{subject}: {} in {}, {} stored\n",
        show_bytes(made.bytes),
        show_ms(made.took_ms),
        show_bytes(made.stored_bytes)
    );
    global.print(&made, &text);
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    print_findings(&made);
    if source.is_database() {
        warn_if_unrestorable(client).await;
    }
    Ok(())
}

/// Abbreviates a snapshot ID as `restic` does.
pub fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// Prints the notes and the alarms of a new backup to standard error.
fn print_findings(made: &BackupResult) {
    made.notes.iter().for_each(|note| eprintln!("note: {note}"));
    made.alarms.iter().chain(&made.kept_from).for_each(|words| eprintln!("alarm: {words}"));
    if let Some(alarm) = &made.earlier_alarm {
        let (id, words) = (&alarm.backup, alarm.words.join("; "));
        eprintln!("note: retention removes nothing until `sempre backup accept {id}`: {words}");
    }
}

/// The named member, or else the only one.
pub async fn member_or_only(
    client: &Client,
    named: Option<sempre_model::MemberId>,
) -> Result<sempre_model::MemberId, Fail> {
    if let Some(named) = named {
        return Ok(named);
    }
    match &client.status().await?.members[..] {
        [only] => Ok(only.name.clone()),
        _ => Err(Fail::usage(
            "nothing was added",
            "the cluster has several members",
            "Name one with --member.",
        )),
    }
}
