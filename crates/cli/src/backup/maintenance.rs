//! `sempre backup verify` and `sempre backup prune`. Both open the repository in this process.

use crate::{
    arguments::Location,
    backup::{location, restore},
    connect::{self, GlobalOptions},
    privileges,
    terminal::{self, fail::Fail, output},
};
use sempre_api::{
    BackupRequest, Client, Status,
    backup::{
        gap_text,
        responses::{Changed, Forgotten},
    },
    codes,
    units::show_bytes,
};
use sempre_backup::{Progress, Repository};
use sempre_backup_jobs::{
    Error, LiveHistory, MassDeletion, Prune, PrunePlan, PruneReport, RepositoryLocation,
    expected::Expected,
    machine::Writer,
    retention, retention_of_copy,
    verify::{Verification, is_damage},
};
use sempre_member::MemberDir;
use sempre_model::{Engine, Policy, Timeline, backup::SourceId};
use serde_json::json;
use std::{sync::Arc, time::Duration};

/// The timeout for reporting the result to the cluster.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The first advice after damage, because it gives up no backup.
const REPAIR: &str = "If the repository is a copy or has one, run \
    `sempre backup copy --from INTACT --to DAMAGED`, which replaces the objects.";

/// Asks the cluster for the repository and the policy, then switches to the member's user.
fn prepare(
    global: &GlobalOptions,
    repository: Option<String>,
) -> Result<(RepositoryLocation, Policy, Client), Fail> {
    let config = global.read_config()?;
    // This client is for later use, because a client's connections end with the runtime that used
    // them.
    let client = global.client()?;
    let (place, policy) = connect::block_on(async {
        let place = location::from_cluster(global, repository).await?;
        Ok((place, connect::policy(&global.client()?).await?))
    })?;
    privileges::become_member(&config)?;
    Ok((place, policy, client))
}

fn unusable(place: &RepositoryLocation, error: impl std::fmt::Display) -> Fail {
    let what = format!("repository {} is not usable", place.name);
    Fail::coded(codes::REPOSITORY, what, error.to_string())
}

/// Opens a repository for a verification, and raises the warning if damage prevents that.
async fn open_or_report(
    place: &RepositoryLocation,
    client: Option<&Client>,
) -> Result<Repository, Fail> {
    match (place.open().await, client) {
        (Err(error), Some(client)) if is_damage(place, &error).await => {
            report_verified(client, &place.name, Some(error.to_string())).await;
            Err(unusable(place, error).next(REPAIR))
        }
        (opened, _) => opened.map_err(|error| unusable(place, error)),
    }
}

fn failed(error: Error) -> Fail {
    let (what, next) = match error {
        Error::UnknownHistory(_) => (
            "nothing was removed",
            Some(
                "Repeat the command when `sempre status` shows that the log is archived. To free \
                 space before that, first run `sempre backup forget ID` for backups that you do \
                 not need. After a restore in place, keep the backup from which it began. A copy \
                 gets the history with its next run.",
            ),
        ),
        Error::PlanChanged(_) => ("nothing was removed", Some("Repeat the command.")),
        _ => ("the operation on the repository failed", None),
    };
    next.into_iter().fold(Fail::coded(codes::REPOSITORY, what, error.to_string()), Fail::next)
}

/// `sempre backup verify`.
pub fn verify(
    global: &GlobalOptions,
    backup: Option<&str>,
    repository: Option<String>,
    location: &Location,
) -> Result<(), Fail> {
    let (place, client) = match location.read(global)? {
        Some(place) => (place, None),
        None => prepare(global, repository).map(|(place, _, client)| (place, Some(client)))?,
    };
    connect::block_on_threads(async {
        let repository = open_or_report(&place, client.as_ref()).await?;
        let (engine, progress) =
            (location::optional_engine(&repository), Arc::new(Progress::default()));
        let expected = match (&client, backup) {
            (Some(client), None) => expected(client.status().await?, &place.name),
            _ => Expected::default(),
        };
        let work = async {
            let (repository, progress) = (&repository, progress.clone());
            match backup {
                Some(wanted) => Verification::of_backup(engine, repository, wanted, progress).await,
                None => {
                    Verification::of_repository(engine, repository, &place, &expected, progress)
                        .await
                }
            }
        };
        let found = restore::with_progress_bar(place.name.clone(), &progress, work).await;
        let found = found.map_err(failed)?;
        // One intact backup says nothing about the others.
        if let Some(client) =
            client.as_ref().filter(|_| backup.is_none() || found.damage().is_some())
        {
            record(client, &repository, &place.name, &found).await;
        }
        print_verification(global, &place.name, &found);
        expect_intact(&place.name, repository.identity().engine, &found)
    })
}

/// The newest backups that the status shows for a repository or a copy.
fn expected(status: Status, repository: &str) -> Expected {
    if let Some(known) = status.repositories.into_iter().find(|it| it.name == repository) {
        return Expected { newest: known.newest_backups, ..Expected::default() };
    }
    let copied = status.protected.into_iter().filter_map(|source| {
        let copy = source.copies.iter().find(|copy| copy.repository == repository)?;
        Some((source.name, copy.newest_unix_ms))
    });
    Expected { copied: copied.collect(), ..Expected::default() }
}

fn print_verification(global: &GlobalOptions, repository: &str, found: &Verification) {
    let Verification { objects, snapshots, damaged_files, gaps, lost, .. } = found;
    if global.json {
        return output::print_json(&json!({
            "repository": repository,
            "snapshots_of_files": snapshots,
            "damaged_files": Vec::from_iter(damaged_files.iter().chain(lost)),
            "gaps": gaps.iter().map(|((from, to), backups)| json!({
                "from": from.to_string(), "to": to.to_string(), "backups": backups,
            })).collect::<Vec<_>>(),
            "backups": objects.backups,
            "objects": objects.objects,
            "bytes": objects.bytes,
            "damages": objects.damages.iter().map(|damage| json!({
                "object": damage.key, "why": damage.why, "harms": damage.affected,
            })).collect::<Vec<_>>(),
        }));
    }
    let bytes = show_bytes(objects.bytes);
    output::print(&format!(
        "{} backups, {} objects, {bytes} read\n",
        objects.backups, objects.objects
    ));
    if *snapshots > 0 {
        output::print(&format!("{snapshots} file snapshots\n"));
    }
}

/// Fails with all findings, and with the advice for the most serious kind.
fn expect_intact(name: &str, engine: Engine, found: &Verification) -> Result<(), Fail> {
    let Verification { objects, damaged_files, gaps, lost, .. } = found;
    let (what, next) = if !objects.damages.is_empty() {
        (
            format!("{} objects of {name} are damaged", objects.damages.len()),
            format!(
                "Backups that are not listed are intact. Points in time after a damaged log \
                 segment can be restored only from a later backup. {REPAIR} Otherwise run `sempre \
                 backup run --full` (with --images NAME or --files NAME for those), forget the \
                 affected backups, run `sempre backup prune`, and repeat this command."
            ),
        )
    } else if !gaps.is_empty() {
        (
            format!("{} is missing in {name}", engine.capabilities().log_name),
            "These backups restore only up to the gap. Make sure that there is a later one \
             (`sempre backup run`), then forget them when they are no longer needed, and repeat \
             this command."
                .into(),
        )
    } else if !damaged_files.is_empty() {
        (
            format!("files in {name} are damaged"),
            format!(
                "{REPAIR} Otherwise `sempre backup run --files NAME` (or --images NAME, or --full \
                 for the database) stores the lost data again, as far as the files still have \
                 them. Then repeat this command, and forget the snapshots that it still names."
            ),
        )
    } else if !lost.is_empty() {
        (
            format!("backups are missing in {name}"),
            format!("{REPAIR} Otherwise take new backups. Then repeat this command."),
        )
    } else {
        return Ok(());
    };
    let missing = gaps.iter().map(|(gap, backups)| {
        format!("{}, after backup {}", gap_text(engine, *gap), backups.join(", "))
    });
    let mut lines = Vec::from_iter(missing.chain(damaged_files.iter().chain(lost).cloned()));
    for damage in &objects.damages {
        lines.push(format!("{}: {}", damage.key, damage.why));
        for affected in &damage.affected {
            if damage.key.starts_with("images/") {
                lines.push(format!("  affects backup {} of that image", affected.backup));
                continue;
            }
            let files = affected.files.map_or("an unknown number of".to_owned(), |n| n.to_string());
            lines.push(format!("  affects {files} files of {}", affected.backup));
        }
    }
    Err(Fail::coded(codes::REPOSITORY, what, lines.join("\n")).next(next))
}

/// Stores the findings of a verification for later backups, and raises or ends the warning.
async fn record(client: &Client, repository: &Repository, name: &str, found: &Verification) {
    if let Err(error) = found.store(repository).await {
        eprintln!("could not store the result, so take the next backups with --full: {error}");
    }
    let was_damaged = |it: Status| {
        it.repositories.iter().any(|one| one.name == name && one.damage.is_some())
            || it.copies.iter().any(|one| one.name == name && one.damage.is_some())
    };
    let damage = found.damage();
    if damage.is_some() || client.status().await.is_ok_and(was_damaged) {
        report_verified(client, name, damage).await;
    }
}

async fn report_verified(client: &Client, name: &str, damage: Option<String>) {
    let verified = BackupRequest::Verified { repository: name.to_owned(), damage };
    if let Err(error) = client.backups::<Changed>(&verified, REPORT_TIMEOUT).await {
        eprintln!("could not report the result, so `sempre status` does not show it: {error}");
    }
}

/// `sempre backup prune`.
pub fn prune(
    global: &GlobalOptions,
    repository: Option<String>,
    dry_run: bool,
    yes: bool,
) -> Result<(), Fail> {
    // Switching users changes the working directory.
    let dir = MemberDir::new(&global.read_config()?);
    let (place, policy, client) = prepare(global, repository)?;
    connect::block_on_threads(async {
        let repository = place.open().await.map_err(|error| unusable(&place, error))?;

        let repository = repository.with_threads(sempre_backup_jobs::threads(&policy));
        let status = client.status().await?;
        let copy = status.copies.iter().find(|it| it.name == place.name);
        let original = match copy {
            Some(copy) => location::from_cluster(global, Some(copy.from.clone())).await.ok(),
            None => Some(place.clone()),
        };
        if let (Ok(Some(identity)), Some(original)) = (dir.identity(), original) {
            let writer = Writer::new(&original, dir.root(), identity.node);
            writer.expect_original_at(&original).await.map_err(failed)?;
        }
        let is_copy = copy.is_some();
        let rules = |policy: &Policy, source: &SourceId| match is_copy {
            true => retention_of_copy(policy, &place.name),
            false => retention(policy, source, &place.name),
        };
        let primary = primary_timeline(&status);
        let prune = Prune {
            engine: location::optional_engine(&repository),
            repository: &repository,
            location: &place,
            rules: &|source| rules(&policy, source),
            live: LiveHistory::new(primary, &client.history().await?),
        };
        // A dry run is refused too, because an operator could act on its wrong list.
        let listed = prune.plan().await.map_err(failed)?;
        if dry_run {
            global.print(&Vec::from_iter(listed.verdicts()), &plan_text(&listed));
            return Ok(());
        }
        eprint!("{}", plan_text(&listed));
        let going = listed.verdicts().filter(|verdict| !verdict.is_kept()).count();
        terminal::confirm(yes, &format!("Remove {going} backups and all unreferenced objects?"))?;
        // The rules may have changed meanwhile, and the job that prunes a copy uses the current ones.
        let policy: Policy = connect::policy(&client).await?;
        let status = client.status().await?;
        let primary = primary_timeline(&status).or(primary);
        let live = LiveHistory::new(primary, &client.history().await?);
        let prune = Prune { rules: &|source| rules(&policy, source), live, ..prune };
        let plan = prune.plan_within(&listed).await.map_err(failed)?;
        // A collection must not run beside the job that writes to a copy.
        if is_copy {
            return crate::backup::copies::prune(global, &client, place.name.clone()).await;
        }
        forget_expired_newest(&client, &place.name, &plan).await?;
        let on_count = async |source: &SourceId, count: u32| {
            if status.source(source).is_some_and(|it| it.repository == place.name) {
                report_count(&client, source, count).await;
            }
        };
        let report = plan.execute(MassDeletion::Confirmed, on_count).await.map_err(failed)?;
        print_pruned(global, &place.name, &report);
        Ok(())
    })
}

fn primary_timeline(status: &Status) -> Option<Timeline> {
    let primary = status.members.iter().find(|it| status.primary.as_ref() == Some(&it.name))?;
    Some(Timeline(primary.database.as_ref()?.timeline))
}

fn plan_text(plan: &PrunePlan) -> String {
    let mut text = String::new();
    for source in &plan.sources {
        for verdict in &source.verdicts {
            let why: Vec<String> = verdict.reasons.iter().map(ToString::to_string).collect();
            let word = if verdict.is_kept() { "keep  " } else { "remove" };
            let is_old = source.without_window.contains(&verdict.id);
            let log = if is_old { "; restores only to its end" } else { "" };
            text += &format!("{word}  {}  {}{log}\n", verdict.id, why.join(", "));
        }
        text.extend(source.given_up.iter().map(|note| format!("note: {note}\n")));
    }
    text
}

/// Forgets the expired newest backup of each source through the cluster, which would otherwise report
/// it as lost. It expires if it belongs to an abandoned history, and so may the one that takes its
/// place.
async fn forget_expired_newest(
    client: &Client,
    repository: &str,
    plan: &PrunePlan,
) -> Result<(), Fail> {
    let mut forgotten = Vec::new();
    loop {
        let known =
            client.status().await?.repositories.into_iter().find(|it| it.name == repository);
        let mut newest = known.map(|it| it.newest_backups).unwrap_or_default();
        let expired = plan.sources.iter().find_map(|it| {
            let id = newest.remove(&it.source.key_in_repository())?.id;
            (it.removes(&id) && !forgotten.contains(&id)).then_some(id)
        });
        let Some(backup) = expired else { return Ok(()) };
        forgotten.push(backup.clone());
        let forget = BackupRequest::Forget { repository: Some(repository.into()), backup };
        client.backups::<Forgotten>(&forget, REPORT_TIMEOUT).await?;
    }
}

/// Tells the cluster how many backups a source has. Otherwise its next backup would raise an alarm
/// about missing backups.
async fn report_count(client: &Client, source: &SourceId, there: u32) {
    let counted = BackupRequest::Counted { repository: source.key(), there };
    if let Err(error) = client.backups::<Changed>(&counted, REPORT_TIMEOUT).await {
        eprintln!(
            "could not report the removal to the cluster, which may raise an alarm about missing backups: {error}"
        );
    }
}

fn print_pruned(global: &GlobalOptions, repository: &str, report: &PruneReport) {
    let (mut backups, mut snapshots, mut of_images) = (Vec::new(), Vec::new(), Vec::new());
    for (source, id) in &report.forgotten {
        match source {
            SourceId::Database(_) => backups.push(id),
            SourceId::Files(_) => snapshots.push(id),
            SourceId::Image(_) => of_images.push(id),
        }
    }
    let objects = &report.objects;
    if global.json {
        return output::print_json(&json!({
            "repository": repository,
            "backups": backups,
            "backups_of_images": of_images,
            "snapshots_of_files": snapshots,
            "bytes": objects.bytes,
            "wal_segments": objects.wal_segments,
            "too_early": objects.too_early,
            "blocked": objects.blocked,
        }));
    }
    output::print(&format!(
        "{} backups, {} file snapshots, {} and {} log segments removed\n",
        backups.len() + of_images.len(),
        snapshots.len(),
        show_bytes(objects.bytes),
        objects.wal_segments
    ));
    if let count @ 1.. = objects.too_early {
        output::print(&format!(
            "{count} more objects will be removed when their immutability period ends\n"
        ));
    }
    for why in &objects.blocked {
        output::print(&format!("possibly unreferenced objects were kept: {why}\n"));
    }
}
