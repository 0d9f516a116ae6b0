//! `sempre backup verify` and `sempre backup prune`. Both open the repository in this process.

use crate::{
    arguments::Location,
    connect::{self, GlobalOptions},
    damage::lost_backups,
    fail::Fail,
    files, images, location, privileges, prune_checks, restore, show, terminal,
};
use sempre_api::{BackupRequest, Client, backup::gap_text, codes, units::show_bytes};
use sempre_backup::{KnownDamage, Progress, Repository, VerifyOptions};
use sempre_backup_jobs::{
    MassDeletion, RepositoryLocation,
    files::{Checked, FileBackups},
    plan_prune, prune as do_prune, retention,
};
use sempre_model::Policy;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

/// The timeout for reporting the result to the cluster.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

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
        let config = global.client()?.config().await?;
        let policy = serde_json::from_value(config["policy"].clone());
        Ok((
            place,
            policy
                .map_err(|e| Fail::new("could not read the cluster's policy", e.to_string(), ""))?,
        ))
    })?;
    privileges::become_member(&config)?;
    Ok((place, policy, client))
}

async fn open(place: &RepositoryLocation) -> Result<Repository, Fail> {
    place.open().await.map_err(|error| unusable(place, error))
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
        (Err(error), Some(client))
            if sempre_backup_jobs::verify::is_damage(place, &error).await =>
        {
            report_verified(client, &place.name, Some(error.to_string())).await;
            Err(unusable(place, error).next(REPAIR))
        }
        (opened, _) => opened.map_err(|error| unusable(place, error)),
    }
}

fn failed(error: impl std::fmt::Display) -> Fail {
    Fail::coded(codes::REPOSITORY, "the operation on the repository failed", error.to_string())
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
        let progress = Arc::new(Progress::default());
        let work = async {
            match backup {
                Some(wanted) => {
                    repository
                        .holder_of(wanted)
                        .await?
                        .verify(backup, VerifyOptions::default(), progress.clone())
                        .await
                }
                None => sempre_backup_jobs::verify::objects(&repository, &progress).await,
            }
        };
        let verified = restore::with_progress_bar(place.name.clone(), &progress, work)
            .await
            .map_err(failed)?;
        let backups = match backup {
            // `verify` has already reported a damaged manifest.
            Some(name) => repository.backup(name).await.into_iter().collect(),
            None => repository.backups().await.map_err(failed)?,
        };
        let gaps = location::engine(&repository)?
            .coverage(&repository, &backups)
            .await
            .map_err(failed)?
            .gaps(&backups);
        let Checked { snapshots, damages: mut damaged_files, mut known } = match backup {
            Some(_) => {
                let known = repository.known_damage().await.map_err(failed)?;
                Checked { known, ..Checked::default() }
            }
            None => verify_files(&repository, &place).await?,
        };
        let files_are_intact = damaged_files.is_empty();
        if let Some(client) = client.as_ref().filter(|_| backup.is_none()) {
            match lost_backups(location::engine(&repository)?, client, &repository, &place).await {
                Ok(lost) => damaged_files.extend(lost),
                Err(error) => eprintln!("warning: could not check for missing backups: {error}"),
            }
        }
        known.add(&verified);
        let first = verified.damages.first().map(|damage| &damage.why).or(damaged_files.first());
        // One intact backup says nothing about the others.
        if let Some(client) = client.as_ref().filter(|_| backup.is_none() || first.is_some()) {
            record_damage(client, &repository, &place.name, &known, first, !gaps.is_empty()).await;
        }
        if global.json {
            show::print_json(&json!({
                "repository": place.name,
                "snapshots_of_files": snapshots,
                "damaged_files": damaged_files,
                "gaps": gaps.iter().map(|((from, to), backups)| json!({
                    "from": from.to_string(), "to": to.to_string(), "backups": backups,
                })).collect::<Vec<_>>(),
                "backups": verified.backups,
                "objects": verified.objects,
                "bytes": verified.bytes,
                "damages": verified.damages.iter().map(|damage| json!({
                    "object": damage.key,
                    "why": damage.why,
                    "harms": damage.affected.iter().map(|affected| json!({
                        "backup": affected.backup, "files": affected.files,
                    })).collect::<Vec<_>>(),
                })).collect::<Vec<_>>(),
            }));
        } else {
            show::print(&format!(
                "{} backups, {} objects, {} read\n",
                verified.backups,
                verified.objects,
                show_bytes(verified.bytes)
            ));
            if snapshots > 0 {
                show::print(&format!("{snapshots} file snapshots\n"));
            }
        }
        let engine = repository.identity().engine;
        let missing = gaps.iter().map(|(gap, backups)| {
            format!("{}, after backup {}", gap_text(engine, *gap), backups.join(", "))
        });
        let mut lines: Vec<String> = missing.chain(damaged_files.clone()).collect();
        if !gaps.is_empty() && verified.damages.is_empty() {
            let what = format!("{} is missing in {}", engine.capabilities().log_name, place.name);
            return Err(Fail::coded(codes::REPOSITORY, what, lines.join("\n")).next(
                "These backups restore only up to the gap. Make sure that there is a later one (`sempre backup run`), then forget them when they are no longer needed.",
            ));
        }
        if !damaged_files.is_empty() && verified.damages.is_empty() && files_are_intact {
            let what = format!("backups are missing in {}", place.name);
            return Err(Fail::coded(codes::REPOSITORY, what, damaged_files.join("\n"))
                .next(format!("{REPAIR} Otherwise take new backups. Then repeat this command.")));
        }
        if !damaged_files.is_empty() && verified.damages.is_empty() {
            let what = format!("files in {} are damaged", place.name);
            return Err(Fail::coded(codes::REPOSITORY, what, damaged_files.join("\n")).next(format!(
                "{REPAIR} Otherwise `sempre backup run --files NAME` (or --images NAME, or --full for the database) stores the lost data again, as far as the files still have them. Then repeat this command, and forget the snapshots that it still names.",
            )));
        }
        if verified.damages.is_empty() {
            return Ok(());
        }
        for damage in &verified.damages {
            lines.push(format!("{}: {}", damage.key, damage.why));
            for affected in &damage.affected {
                if damage.key.starts_with("images/") {
                    lines.push(format!("  affects backup {} of that image", affected.backup));
                    continue;
                }
                let files =
                    affected.files.map_or("an unknown number of".to_owned(), |n| n.to_string());
                lines.push(format!("  affects {files} files of {}", affected.backup));
            }
        }
        let what = format!("{} objects of {} are damaged", verified.damages.len(), place.name);
        Err(Fail::coded(codes::REPOSITORY, what, lines.join("\n")).next(format!(
            "Backups that are not listed are intact. Points in time after a damaged log segment can be restored only from a later backup. {REPAIR} Otherwise run `sempre backup run --full` (with --images NAME or --files NAME for those), forget the affected backups, run `sempre backup prune`, and repeat this command.",
        )))
    })
}

async fn verify_files(
    repository: &Repository,
    place: &RepositoryLocation,
) -> Result<Checked, Fail> {
    let progress = Arc::new(Progress::default());
    let work = async {
        let files = FileBackups::beside(repository.clone(), place).await?.files;
        Ok::<_, sempre_backup_jobs::Error>(files.check(progress.clone()).await?)
    };
    match restore::with_progress_bar(format!("{}: files", place.name), &progress, work).await {
        Ok(checked) => Ok(checked),
        Err(error) => {
            let known = repository.known_damage().await.map_err(failed)?;
            let damages = vec![format!("the file backups are not usable: {error}")];
            Ok(Checked { snapshots: 0, damages, known })
        }
    }
}

/// Stores the findings of a verification for later backups, and raises or ends the warning.
async fn record_damage(
    client: &Client,
    repository: &Repository,
    name: &str,
    known: &KnownDamage,
    first: Option<&String>,
    has_gaps: bool,
) {
    let recorded = async {
        repository.record_damage(known).await?;
        repository.take_inventory(sempre_backup_jobs::unix_ms()).await
    };
    if let Err(error) = recorded.await {
        eprintln!("could not store the result, so take the next backups with --full: {error}");
    }
    let was_damaged = |it: sempre_api::Status| {
        it.repositories.iter().any(|one| one.name == name && one.damage.is_some())
            || it.copies.iter().any(|one| one.name == name && one.damage.is_some())
    };
    if first.is_some() || !has_gaps && client.status().await.is_ok_and(was_damaged) {
        let damage = first.map(|first| match known.backups.len() {
            0 => first.clone(),
            count => format!("{first} (affected backups: {count})"),
        });
        report_verified(client, name, damage).await;
    }
}

async fn report_verified(client: &Client, name: &str, damage: Option<String>) {
    let verified = BackupRequest::Verified { repository: name.to_owned(), damage };
    if let Err(error) = client.backups::<Value>(&verified, REPORT_TIMEOUT).await {
        eprintln!("could not report the result, so `sempre status` does not show it: {error}");
    }
}

/// Tells the cluster how many backups a source has. Otherwise its next backup would
/// raise an alarm about missing backups.
pub async fn report_count(client: &Client, scope: String, there: u32) {
    let counted = BackupRequest::Counted { repository: scope, there };
    if let Err(error) = client.backups::<Value>(&counted, REPORT_TIMEOUT).await {
        eprintln!(
            "could not report the removal to the cluster, which may raise an alarm about missing backups: {error}"
        );
    }
}

/// `sempre backup prune`.
pub fn prune(
    global: &GlobalOptions,
    repository: Option<String>,
    dry_run: bool,
    yes: bool,
) -> Result<(), Fail> {
    let (place, policy, client) = prepare(global, repository)?;
    connect::block_on_threads(async {
        let repository = open(&place).await?.with_threads(sempre_backup_jobs::threads(&policy));
        let status = client.status().await?;
        let is_copy = status.copies.iter().any(|it| it.name == place.name);
        let rules_of = |scope: &str| match is_copy {
            true => sempre_backup_jobs::retention_of_copy(&policy, &place.name),
            false => retention(&policy, &[scope, &place.name]),
        };
        let (engine, rules) = (location::engine(&repository)?, rules_of(""));
        let unknown = match is_copy {
            true => None,
            false => prune_checks::unknown_timeline(&status, &repository).await.map_err(failed)?,
        };
        let mut plan = plan_prune(engine, &repository, &rules, None).await.map_err(failed)?;
        // A dry run is refused too, because an operator could act on its wrong list.
        prune_checks::expect_known(&plan, unknown)?;
        let old = sempre_backup_jobs::backups_without_window(&repository, &rules, &plan);
        let files = FileBackups::beside(repository.clone(), &place).await.map_err(failed)?;
        for set in files.sets() {
            plan.extend(
                files
                    .plan_prune(set, &rules_of(&sempre_model::backup::files_scope(set)))
                    .await
                    .map_err(failed)?,
            );
        }
        plan.extend(images::plan_prune(&repository, &rules_of).await.map_err(failed)?);
        if dry_run && global.json {
            show::print_json(&plan);
            return Ok(());
        }
        let mut text = String::new();
        for verdict in &plan {
            let why: Vec<String> = verdict.reasons.iter().map(ToString::to_string).collect();
            let word = if verdict.is_kept() { "keep  " } else { "remove" };
            let log = if old.contains(&verdict.id) { "; restores only to its end" } else { "" };
            text += &format!("{word}  {}  {}{log}\n", verdict.id, why.join(", "));
        }
        if dry_run {
            show::print(&text);
            return Ok(());
        }
        eprint!("{text}");
        let going = plan.iter().filter(|verdict| !verdict.is_kept()).count();
        terminal::confirm(yes, &format!("Remove {going} backups and all unreferenced objects?"))?;
        // A collection must not run beside the job that writes to a copy.
        if is_copy {
            return crate::copies::prune(global, &client, place.name.clone()).await;
        }
        let current = plan_prune(engine, &repository, &rules, None).await.map_err(failed)?;
        prune_checks::expect_confirmed(&current, &plan)?;
        let forgotten = prune_checks::forget_expired_newest(&client, &place.name, &current).await?;
        let mut pruned = do_prune(engine, &repository, &rules, None, MassDeletion::Confirmed)
            .await
            .map_err(failed)?;
        pruned.backups.extend(forgotten);
        report_count(&client, place.name.clone(), pruned.remaining).await;
        let of_images = images::prune(&client, &place.name, &repository, &rules_of, &mut pruned);
        let of_images = of_images.await.map_err(failed)?;
        let snapshots = files::prune(&client, &place.name, &files, &rules_of, &mut pruned);
        let snapshots = snapshots.await.map_err(failed)?;
        if global.json {
            show::print_json(&json!({
                "repository": place.name,
                "backups": pruned.backups,
                "backups_of_images": of_images,
                "snapshots_of_files": snapshots,
                "bytes": pruned.bytes,
                "wal_segments": pruned.wal_segments,
                "too_early": pruned.too_early,
                "blocked": pruned.blocked,
            }));
        } else {
            show::print(&format!(
                "{} backups, {} file snapshots, {} and {} log segments removed\n",
                pruned.backups.len() + of_images.len(),
                snapshots.len(),
                show_bytes(pruned.bytes),
                pruned.wal_segments
            ));
            if pruned.too_early > 0 {
                let count = pruned.too_early;
                show::print(&format!(
                    "{count} more objects will be removed when their immutability period ends\n"
                ));
            }
            for why in &pruned.blocked {
                show::print(&format!("possibly unreferenced objects were kept: {why}\n"));
            }
        }
        Ok(())
    })
}
