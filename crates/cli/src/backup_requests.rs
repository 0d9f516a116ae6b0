//! Sends backup requests to the cluster, and waits for base backups and file backups.

use crate::{connect::GlobalOptions, fail::Fail, show, terminal::Bar};
use sempre_api::{BackupRequest, Client, Status, codes};
use sempre_model::backup::{BackupEnded, BackupProgress, BackupResult};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use std::time::Duration;

/// The request timeout. Listing a repository with many objects takes a while.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the progress of a backup is polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);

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
    match global.json {
        true => show::print_json(&json),
        false => show::print(&format!("{}\n", message(&response))),
    }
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

/// The cluster's policy, or the keys of it that `T` has.
pub async fn policy<T: DeserializeOwned>(client: &Client) -> Result<T, Fail> {
    #[derive(Deserialize)]
    struct Config<T> {
        policy: T,
    }
    let config = Config::<T>::deserialize(client.config().await?)
        .map_err(|why| Fail::new("could not read the cluster's policy", why.to_string(), ""))?;
    Ok(config.policy)
}

/// The state of the backups of a repository or file set.
pub struct RequestState {
    /// The cluster state version of the pending request.
    pub order: Option<u64>,
    /// The progress of that request.
    pub progress: Option<BackupProgress>,
    /// The outcome of the last request.
    pub ended: Option<BackupEnded>,
}

/// Waits with a progress bar for the backup that was requested in this version of the cluster
/// state.
pub async fn made(
    client: &Client,
    version: u64,
    what: String,
    look: impl Fn(Status) -> Result<RequestState, Fail>,
) -> Result<BackupResult, Fail> {
    let bar = Bar::start(what);
    let ended = loop {
        // Keep polling if a member is briefly busy or was replaced.
        if let Ok(status) = client.status().await
            && status.record_version >= version
        {
            let known = look(status)?;
            if known.order != Some(version) {
                break known.ended;
            }
            if let Some(progress) = known.progress {
                bar.at(progress.done_bytes, progress.total_bytes);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let why = match ended.map(|ended| ended.outcome) {
        Some(Ok(made)) => return Ok(made),
        Some(Err(why)) => why,
        None => "the request no longer exists, and no outcome was recorded".to_owned(),
    };
    Err(Fail::coded(codes::NOT_BACKED_UP, "the backup failed", why))
}

/// Prints the notes and the alarms of a new backup to standard error.
pub fn print_findings(made: &BackupResult) {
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
