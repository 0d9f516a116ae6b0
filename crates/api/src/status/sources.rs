//! Status and warnings of the backups and drills of the database, of file sets and of images.

use super::copies::overdue;
use crate::{
    Snapshot,
    backup::{BEFORE_RESTORE, FilesStatus, ImageStatus},
    units::{show_ms, show_time_short},
};
use sempre_decide::schedule::Schedule;
use sempre_model::backup::{BackupResult, machines::UNSCHEDULED_AGE_MAX_MS};
use sempre_model::{
    Condition, Warning,
    backup::{BackupProgress, ImageState, KeptFiles, SourceId, SourceState},
    repository_maintenance::{AlarmOf, BackupAlarm},
};

/// The progress of a source's backup, and its alarms.
pub(super) fn progress_and_alarms(
    snapshot: &Snapshot,
    id: SourceId,
) -> (Option<BackupProgress>, Vec<BackupAlarm>) {
    let key = id.key();
    let progress = snapshot.seen.values().find_map(|it| it.observation.backing_up.get(&key));
    (progress.copied(), snapshot.record.backups.alarms.get(&key).cloned().unwrap_or_default())
}

/// The status of the file sets in one repository.
pub(super) fn files(snapshot: &Snapshot, repository: &str) -> Vec<FilesStatus> {
    let all = snapshot.record.backups.files.clone().into_iter();
    let status = |(name, stored): (String, KeptFiles)| {
        let KeptFiles { set, order, ended, newest_unix_ms, proved, .. } = stored;
        let (progress, alarms) = progress_and_alarms(snapshot, SourceId::Files(name.clone()));
        FilesStatus { name, set, order, progress, ended, newest_unix_ms, proved, alarms }
    };
    all.filter(|(_, it)| it.set.repository == repository).map(status).collect()
}

/// The status of the images in one repository.
pub(super) fn images(snapshot: &Snapshot, repository: &str) -> Vec<ImageStatus> {
    let all = snapshot.record.backups.images.clone().into_iter();
    let status = |(name, stored): (String, ImageState)| {
        let ImageState { image, order, ended, notes, newest_unix_ms, proved, .. } = stored;
        let (progress, alarms) = progress_and_alarms(snapshot, SourceId::Image(name.clone()));
        ImageStatus { name, image, order, progress, ended, notes, newest_unix_ms, proved, alarms }
    };
    all.filter(|(_, it)| it.image.repository == repository).map(status).collect()
}

/// Adds the warnings about the backups, drills and alarms of the sources in one repository.
pub(super) fn warnings(snapshot: &Snapshot, repository: &str, found: &mut Vec<Warning>) {
    let state = &snapshot.record;
    for source in state.backups.sources().filter(|it| it.repository == repository) {
        // The primary site takes the database's backups.
        if source.id.is_database() && state.is_standby_site() {
            continue;
        }
        if !source.id.is_database() || state.engine().has_database() {
            of_backups(snapshot, &source, found);
            of_drills(snapshot, &source, found);
        }
        of_alarms(snapshot, &source.id, found);
    }
}

/// Adds warnings if a source has lost its member, or if its backup has failed or is overdue.
fn of_backups(snapshot: &Snapshot, source: &SourceState, found: &mut Vec<Warning>) {
    let (id, state) = (&source.id, &snapshot.record);
    let (key, name, command) = (id.key(), id.name(), id.option());
    if let Some(member) = source.member.as_ref().filter(|it| !state.members.contains_key(*it)) {
        let noun = id.noun();
        return found.push(Condition::BackupMemberRemoved.of(&key).warning(
            format!("{id} is not being backed up"),
            format!("its member {member} is no longer in the cluster"),
            format!(
                "join {member} again, or run `sempre backup {command} remove {name}`, then add the {noun} on another member"
            ),
        ));
    }
    let subject = match id {
        SourceId::Files(_) => format!("of files {name}"),
        _ => id.phrase("in"),
    };
    let run = format!("`sempre backup run --{command} {name}`");
    if let Some(ended) = &source.ended
        && let Err(why) = &ended.outcome
        && !sempre_model::legacy::stored::is_cancellation(why)
    {
        found.push(Condition::BackupFailed.of(&key).warning(
            format!("the last backup {subject} failed"),
            format!("{}, at {} UTC: {why}", ended.member, show_time_short(ended.at_unix_ms)),
            format!("fix the cause, then run {run}"),
        ));
    }
    if let Some(Ok(BackupResult { warnings, .. })) = source.ended.as_ref().map(|it| &it.outcome) {
        found.extend(warnings.inconsistent.iter().map(|why| {
            let next = format!(
                "give its `[[files]]` table a snapshot or commands that stop the program, or \
                 exclude the database and back up a dump; then run {run}"
            );
            Condition::BackupInconsistent.of(&key).warning(
                format!("the last backup {subject} may have a corrupt database"),
                why,
                next,
            )
        }));
        found.extend(warnings.layout.iter().map(|why| {
            let what = format!("the last backup {subject} cannot be restored onto empty disks");
            Condition::SystemNotRestorable.of(&key).warning(
                what,
                why,
                format!("fix the cause, then run {run}"),
            )
        }));
        found.extend(warnings.retention.iter().map(|why| {
            let what = format!("retention did not complete after the last backup {subject}");
            Condition::RetentionFailed.of(&key).warning(
                what,
                why,
                format!("fix the cause, then run `sempre backup prune` and {run}"),
            )
        }));
    }
    let since = source.newest_unix_ms.unwrap_or(source.added_unix_ms);
    let schedule = Schedule::of_backups(&state.policy, source.interval_ms);
    let age_ms = snapshot.now_unix_ms.saturating_sub(since);
    if schedule.is_none() && !id.is_database() && age_ms > UNSCHEDULED_AGE_MAX_MS {
        let (why, next) = match source.interval_ms {
            Some(_) => ("its own interval is 0", "remove it, and add it with another --interval"),
            None => ("the policy has no schedule", "run `sempre config set backup_interval_ms=1d`"),
        };
        found.push(Condition::BackupNotScheduled.of(&key).warning(
            format!("{id} has had no backup for {}", show_ms(age_ms)),
            why,
            format!("{next}, or run {run}"),
        ));
    }
    if let Some(when) = overdue(snapshot, schedule, since) {
        let age = match source.newest_unix_ms {
            Some(BEFORE_RESTORE) => "from before the last restore".into(),
            _ => format!("{} old", show_ms(snapshot.now_unix_ms.saturating_sub(since))),
        };
        found.push(Condition::BackupOverdue.of(&key).warning(
            format!("the newest backup {subject} is {age}"),
            match &source.member {
                Some(member) => format!("{member} should make one {when}"),
                None => format!("the policy requires one {when}"),
            },
            format!("run {run}, which makes a backup or reports the error"),
        ));
    }
}

/// Adds warnings if the drill of a source has failed or is overdue.
fn of_drills(snapshot: &Snapshot, source: &SourceState, found: &mut Vec<Warning>) {
    let (id, state) = (&source.id, &snapshot.record);
    let (key, subject) = (id.key(), id.phrase("from"));
    let (command, name) = (id.option(), id.name());
    let run = format!("`sempre drill restore --{command} {name}`");
    if let Some(Err(why)) = &source.last_drill {
        let what = match id.is_database() {
            true => format!("the last drill could not restore {subject}"),
            false => format!("the last drill {subject} failed"),
        };
        let remedy =
            format!("fix the cause, then run {run}; if a check failed, repeat it with --check");
        found.push(Condition::DrillFailed.of(&key).warning(what, why.clone(), remedy));
    }
    // No drill is due before the first backup exists.
    let since = source.drilled_unix_ms.or(source.newest_unix_ms.map(|_| source.added_unix_ms));
    if let Some(since) = since
        && let Some(when) = overdue(snapshot, Schedule::of_drills(&state.policy), since)
    {
        let age = show_ms(snapshot.now_unix_ms.saturating_sub(since));
        let is_first = id.is_database() && source.drilled_unix_ms.is_none();
        let never = if is_first { ", since the repository was added" } else { "" };
        found.push(Condition::DrillOverdue.of(&key).warning(
            format!("no restore drill {subject} has run for {age}{never}"),
            format!("the policy requires one {when}"),
            match &source.member {
                Some(member) => format!("check the log of {member}, or run {run}"),
                None => format!("check the members' logs, or run {run}"),
            },
        ));
    }
}

/// Adds a warning for each alarm of a source.
fn of_alarms(snapshot: &Snapshot, id: &SourceId, found: &mut Vec<Warning>) {
    let key = id.key();
    let name = if id.is_database() { key.clone() } else { id.to_string() };
    let scrub = if id.is_database() {
        "if pages fail their checksum, run `sempre scrub` first; otherwise "
    } else {
        ""
    };
    for alarm in snapshot.record.backups.alarms.get(&key).into_iter().flatten() {
        let backup = &alarm.backup;
        let accept = format!("`sempre backup accept {backup}`");
        let (condition, what, next) = match alarm.of {
            AlarmOf::Content => (
                Condition::BackupAnomaly.of_part(&key, backup),
                format!("backup {backup} in {name} has an anomaly"),
                format!(
                    "{scrub}investigate it now; retention removes nothing meanwhile. If the change is expected, run {accept}"
                ),
            ),
            AlarmOf::Retention => (
                Condition::RetentionHeld.of(&key),
                format!("retention in {name} is held back"),
                format!(
                    "check the retention rules (`sempre config show`) and the clocks. If they are \
                     correct, run `sempre backup prune` to apply retention now, or {accept} to \
                     apply it after the next backup"
                ),
            ),
            AlarmOf::Gone => (
                Condition::BackupsGone.of(&key),
                format!("most of the backups in {name} are gone"),
                format!(
                    "run `sempre backup unforget ID` for each backup that still exists. If the removal was intended, run {accept}"
                ),
            ),
        };
        found.push(condition.warning(what, alarm.words.join("; "), next));
    }
}
