//! `sempre backup copy`, and the other commands that change a copy.

use crate::{
    arguments::copies::CopyArgs,
    backup::requests::{REQUEST_TIMEOUT, ask},
    cluster::wait::{Limit, Wait},
    connect::GlobalOptions,
    terminal::{Bar, fail::Fail},
};
use sempre_api::{
    BackupRequest, Client, Status,
    backup::{copies::CopyRequest, responses::CopyStarted},
    codes,
    units::show_bytes,
};
use sempre_model::{
    MemberId,
    backup::{BackupKey, StoreAt},
};

const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);
/// The default pause of a continuous copy.
const EVERY_MS: u64 = 300_000;

/// `sempre backup init --copy-of`, and with a key `sempre backup attach --copy-of`.
pub async fn add(
    global: &GlobalOptions,
    client: &Client,
    (name, from): (String, String),
    (store, key): (StoreAt, Option<BackupKey>),
    members: Vec<MemberId>,
) -> Result<(), Fail> {
    let message = format!("{name} in {store} is a copy of {from}");
    let next = format!(
        "next: `sempre backup copy --from {from} --to {name} --continuous` fills it. It has a key \
         of its own: store the output of `sempre --json backup key --repository {name}` off-site"
    );
    let request = BackupRequest::Copy(CopyRequest::Add { name, from, store, key, members });
    ask(global, client, &request, &message).await?;
    eprintln!("{next}");
    Ok(())
}

/// `sempre backup copy`.
pub async fn run(global: &GlobalOptions, client: &Client, how: CopyArgs) -> Result<(), Fail> {
    let every_ms = how.every.or(how.continuous.then_some(EVERY_MS)).or(how.stop.then_some(0));
    let request =
        CopyRequest::Run { from: how.from, to: how.to, every_ms, max_bytes_per_s: how.max_rate };
    match how.stop {
        true => ask(global, client, &BackupRequest::Copy(request), "the copy is stopped").await,
        false => follow(global, client, request).await,
    }
}

/// `sempre backup prune` for a copy.
pub async fn prune(global: &GlobalOptions, client: &Client, name: String) -> Result<(), Fail> {
    follow(global, client, CopyRequest::Prune { name }).await
}

/// Starts a job, and waits for its result.
async fn follow(global: &GlobalOptions, client: &Client, request: CopyRequest) -> Result<(), Fail> {
    let begun: CopyStarted = client.backups(&BackupRequest::Copy(request), REQUEST_TIMEOUT).await?;
    let (name, version) = (begun.copy.as_str(), begun.version.unwrap_or(0));
    let lost = || {
        Fail::coded(
            codes::NOT_BACKED_UP,
            "the job has no result",
            "it was stopped, or another job has replaced it",
        )
        .next("Read `sempre status`.")
    };
    let bar = Bar::start(name);
    let check = async |status: Status| {
        let copy = status.copies.into_iter().find(|it| it.name == name).ok_or_else(lost)?;
        if copy.jobs.running.is_none_or(|it| it.version != version) {
            let own = copy.jobs.transfer.filter(|it| it.job.version == version);
            return own.map(Some).ok_or_else(lost);
        }
        copy.progress.into_iter().for_each(|it| bar.at(it.done_bytes, it.total_bytes));
        Ok(None)
    };
    let wait = Wait::new(client, Limit::None).every(POLL_INTERVAL);
    let ended = wait.until_status(version, check).await?.ok_or_else(lost)?;
    drop(bar);
    let (work, report) = (ended.job.work.describe(name), ended.report);
    if report.is_absent {
        let why = format!("the disk of {name} is not mounted");
        return Err(Fail::coded(codes::NOT_BACKED_UP, format!("{work} did not run"), why)
            .next("Mount it, and repeat the command."));
    }
    if let Some(why) = report.error.as_ref().or(report.damage.as_ref()) {
        let next = "Fix the cause, and repeat the command; it continues where it ended. `sempre backup verify` lists all damage.";
        return Err(
            Fail::coded(codes::NOT_BACKED_UP, format!("{work} is incomplete"), why).next(next)
        );
    }
    let text = format!(
        "{work} is complete: {} objects, {} sent\n",
        report.objects,
        show_bytes(report.bytes)
    );
    global.print(
        &serde_json::json!({"copy": name, "objects": report.objects, "bytes": report.bytes}),
        &text,
    );
    Ok(())
}
