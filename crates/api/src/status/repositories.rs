//! Status and warnings of backup repositories.

use super::sources;
use crate::{
    Snapshot,
    backup::{BEFORE_RESTORE, RepositoryStatus, gap_text},
    units::show_ms,
};
use sempre_model::{
    Condition, Warning,
    backup::{Backups, SourceId},
};

/// How long a new repository may be without an archiver before a warning is raised.
const ARCHIVER_MISSED_MS: u64 = 5_000;

/// The status of every repository, including its archiver's report.
pub(super) fn repositories(snapshot: &Snapshot) -> Vec<RepositoryStatus> {
    let backups = &snapshot.record.backups;
    let primary = snapshot.record.primary.as_ref().and_then(|name| snapshot.database(name));
    let logged = primary.map(|database| database.log_lsn.unwrap_or(database.lsn));
    let status = |(name, repository): (&String, &sempre_model::backup::Repository)| {
        let archives = snapshot.seen.iter().filter_map(|(member, seen)| {
            Some((member, *seen.observation.archives.get(name)?, seen.age_ms))
        });
        // The most recent report wins, because a silent archiver may have been replaced.
        let archive = archives.min_by_key(|(_, _, age_ms)| *age_ms);
        let source = SourceId::Database(name.clone());
        let (progress, alarms) = sources::progress_and_alarms(snapshot, source);
        let view = archive.map(|(_, view, _)| view);
        let primary_position = view.map(|v| logged.map_or(v.server, |lsn| lsn.max(v.server)));
        let lag_bytes = view.and_then(|view| snapshot.lag_bytes(primary_position?, view.flushed));
        RepositoryStatus {
            name: name.clone(),
            place: repository.store.to_string(),
            archiver: archive.map(|(member, ..)| member.clone()),
            archive: view,
            lag_bytes,
            primary_position,
            order: backups.orders.get(name).cloned(),
            progress,
            ended: backups.ended.get(name).cloned(),
            newest_unix_ms: newest_unix_ms(backups, name),
            rpo_ms: archive.map(|(_, archive, age_ms)| archive.behind_ms.max(age_ms)),
            proved: backups.proved.get(name).cloned(),
            alarms,
            damage: backups.damage.get(name).cloned(),
            key_is_replaced: backups.next_keys.contains_key(name),
            newest_backups: backups.newest_in(name),
            files: sources::files(snapshot, name),
            images: sources::images(snapshot, name),
        }
    };
    backups.repositories.iter().map(status).collect()
}

/// The time of the newest base backup. A restore resets the stored time to [`BEFORE_RESTORE`],
/// which remains only if the cluster state has the real time nowhere else.
fn newest_unix_ms(backups: &Backups, name: &str) -> Option<u64> {
    let stored = backups.newest_unix_ms.get(name).copied()?;
    if stored != BEFORE_RESTORE {
        return Some(stored);
    }
    let succeeded = backups.ended.get(name).filter(|it| it.outcome.is_ok());
    let listed = backups.newest.get(name).map(|it| it.at_unix_ms);
    Some(succeeded.map(|it| it.at_unix_ms).or(listed).unwrap_or(stored))
}

/// Adds warnings about archiving, backups and restore drills.
pub(super) fn warnings(
    snapshot: &Snapshot,
    repositories: &[RepositoryStatus],
    found: &mut Vec<Warning>,
) {
    let (record, now) = (&snapshot.record, snapshot.now_unix_ms);
    let (policy, log) = (&record.policy, record.engine().capabilities().log_name);
    for repository in repositories {
        let name = &repository.name;
        let copy = record.backups.copies.iter().find(|(_, it)| it.from == *name);
        let repair = copy
            .map(|(copy, _)| format!("run `sempre backup copy --from {copy} --to {name}`; or "))
            .unwrap_or_default();
        if let Some(damage) = &repository.damage {
            found.push(Condition::RepositoryDamaged.of(name).warning(
                format!("repository {name} is damaged"),
                format!("a verification or a restore found that {damage}"),
                format!(
                    "{repair}take new backups, acknowledge their anomalies with `sempre backup \
                     accept ID`, forget the damaged backups, run `sempre backup prune`, and repeat \
                     `sempre backup verify --repository {name}`"
                ),
            ));
        }
        if record.is_standby_site() || !record.engine().has_database() {
            // The primary site archives the log.
            sources::warnings(snapshot, name, found);
            found.extend(unfinished_rotation(repository).filter(|_| !record.is_standby_site()));
            continue;
        }
        let made = record.backups.repositories.get(name).map_or(now, |known| known.made_unix_ms);
        match (&repository.archive, repository.rpo_ms) {
            _ if !record.capabilities().log_archive => {}
            (None, _) if now.saturating_sub(made) > ARCHIVER_MISSED_MS => {
                found.push(stopped_archive(snapshot, repository, log));
            }
            (Some(_), Some(rpo)) if policy.backup_rpo_ms > 0 && rpo > policy.backup_rpo_ms => {
                found.push(Condition::ArchiveLag.of(name).warning(
                    format!("repository {name} is {} behind", show_ms(rpo)),
                    format!("the policy allows {} (backup_rpo_ms)", show_ms(policy.backup_rpo_ms)),
                    "use a faster connection to the repository, or a closer repository",
                ));
            }
            _ => found.extend(old_report(snapshot, repository)),
        }
        if let Some(gap) = repository.archive.and_then(|archive| archive.gap) {
            found.push(Condition::ArchiveGap.of(name).warning(
                format!("{log} is missing in repository {name}"),
                format!("{}, and no later commit can be restored", gap_text(record.engine(), gap)),
                "a new base backup starts automatically; `sempre backup list` shows what can be restored",
            ));
        }
        if let Some(count @ 1..) = repository.archive.map(|archive| archive.unprotected) {
            found.push(Condition::ObjectLockExpired.of(name).warning(
                format!("Object Lock no longer protects all backups in {name}"),
                format!("{count} of them depend on objects whose retention has expired"),
                format!(
                    "run `sempre backup run --full --repository {name}`, and forget the backups \
                     that `sempre backup list` names, or lengthen the bucket's retention"
                ),
            ));
        }
        sources::warnings(snapshot, name, found);
        restore_time(policy.backup_rto_ms, repository, found);
        found.extend(inconclusive_drill(repository));
        found.extend(unfinished_rotation(repository));
    }
}

fn stopped_archive(snapshot: &Snapshot, repository: &RepositoryStatus, log: &str) -> Warning {
    let (name, place) = (&repository.name, &repository.place);
    let mut heard = snapshot.seen.iter().filter(|(member, _)| !snapshot.is_silent(member));
    let error = heard.find_map(|(member, seen)| {
        Some(format!("{member}: {}", seen.observation.diagnostics().archiver_errors.get(name)?))
    });
    let advice = if error.is_some() { "remove the cause" } else { "read the members' logs" };
    Condition::ArchiveStopped.of(name).warning(
        format!("{log} is not being archived to repository {name}"),
        error
            .unwrap_or_else(|| format!("no member with access to {place} is running the archiver")),
        format!("{advice}; until archiving resumes, newer commits cannot be restored"),
    )
}

fn old_report(snapshot: &Snapshot, repository: &RepositoryStatus) -> Option<Warning> {
    let (name, member) = (&repository.name, repository.archiver.as_ref()?);
    let age_ms = snapshot.seen.get(member)?.age_ms;
    (age_ms > ARCHIVER_MISSED_MS).then(|| {
        Condition::ArchiverSilent.of(name).warning(
            format!("the last report of the archiver of {name} is {} old", show_ms(age_ms)),
            format!("{member} is silent, and no other member has taken the archiving over"),
            format!("restore {member}; until then, newer commits may not be restorable"),
        )
    })
}

fn unfinished_rotation(repository: &RepositoryStatus) -> Option<Warning> {
    let name = &repository.name;
    repository.key_is_replaced.then(|| {
        Condition::KeyRotationUnfinished.of(name).warning(
            format!("the key rotation of repository {name} is incomplete"),
            "the rotation was started and has not finished; either the old key or the new key opens the repository",
            format!("run `sempre backup key --rotate --repository {name}` to finish it"),
        )
    })
}

fn inconclusive_drill(repository: &RepositoryStatus) -> Option<Warning> {
    let (name, report) = (&repository.name, repository.proved.as_ref()?.as_ref().ok()?);
    Some(Condition::DrillInconclusive.of(name).warning(
        format!("the last drill from {name} could not show that the restored data are equal"),
        report.comparison.as_ref()?.inconclusive.clone()?,
        format!("run `sempre drill restore --repository {name}` as root on the host of a member"),
    ))
}

fn restore_time(target_ms: u64, repository: &RepositoryStatus, found: &mut Vec<Warning>) {
    let name = &repository.name;
    match &repository.proved {
        Some(Ok(proof)) if target_ms > 0 && proof.rto_ms > target_ms => found.push(Condition::RestoreTooSlow.of(name).warning(
            format!("a restore from {name} takes {}", show_ms(proof.rto_ms)),
            format!("the policy allows {} (backup_rto_ms)", show_ms(target_ms)),
            "make base backups more often, so that less of the log is replayed, or use a faster connection to the repository",
        )),
        None if target_ms > 0 => found.push(Condition::RestoreUntested.of(name).warning(
            format!("no restore from {name} has been tested"),
            format!("the policy requires a restore to finish within {} (backup_rto_ms)", show_ms(target_ms)),
            format!("run `sempre drill restore --repository {name}`"),
        )),
        _ => {}
    }
}
