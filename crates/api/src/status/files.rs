//! Status and warnings of file backups.

use super::{copies::overdue, repositories::alarms};
use crate::{
    Snapshot,
    backup::FilesStatus,
    units::{show_ms, show_time_short},
};
use sempre_decide::schedule::Schedule as Times;
use sempre_model::{
    Condition, FeatureLevel, MemberId, Warning,
    backup::{BackupEnded, DrillReport, files_scope},
    repository_maintenance::BackupAlarm,
};

/// The status of the file sets in one repository.
pub(super) fn files(snapshot: &Snapshot, repository: &str) -> Vec<FilesStatus> {
    let all = snapshot.record.backups.files.iter();
    let here = all.filter(|(_, kept)| kept.set.repository == repository);
    let status = |(name, kept): (&String, &sempre_model::backup::KeptFiles)| {
        let key = files_scope(name);
        let progress = snapshot.seen.values().find_map(|s| s.observation.backing_up.get(&key));
        FilesStatus {
            name: name.clone(),
            set: kept.set.clone(),
            order: kept.order.clone(),
            progress: progress.copied(),
            ended: kept.ended.clone(),
            newest_unix_ms: kept.newest_unix_ms,
            proved: kept.proved.clone(),
            alarms: snapshot.record.backups.alarms.get(&key).cloned().unwrap_or_default(),
        }
    };
    here.map(status).collect()
}

/// Adds warnings about the backups, alarms and drills of file sets.
pub(super) fn warnings(snapshot: &Snapshot, files: &[FilesStatus], found: &mut Vec<Warning>) {
    for files in files {
        let Some(state) = snapshot.record.backups.files.get(&files.name) else { continue };
        let has_drills = snapshot.record.feature_level >= FeatureLevel::BACKUP_SAFEGUARDS;
        let schedule = Schedule {
            kind: "file set",
            label: "files",
            command: "files",
            name: &files.name,
            scope: files_scope(&files.name),
            member: &files.set.member,
            ended: files.ended.as_ref(),
            since_unix_ms: files.newest_unix_ms.unwrap_or(state.added_unix_ms),
            alarms: &files.alarms,
            drill: state.proved.as_ref(),
            drill_since_unix_ms: state
                .drilled_unix_ms
                .or(state.newest_unix_ms.map(|_| state.added_unix_ms))
                .filter(|_| has_drills),
            interval_ms: None,
        };
        schedule.warn(snapshot, found);
    }
}

/// The scheduled backups of a file set or an image.
pub(super) struct Schedule<'a> {
    /// The noun for it.
    pub kind: &'a str,
    /// The word before its name in the warnings about its backups.
    pub label: &'a str,
    /// Its subcommand of `sempre backup`, which is also its option of `sempre backup run`.
    pub command: &'a str,
    pub name: &'a str,
    /// The subject of its warnings.
    pub scope: String,
    pub member: &'a MemberId,
    pub ended: Option<&'a BackupEnded>,
    /// The time of the newest backup, or else the time at which it was added.
    pub since_unix_ms: u64,
    /// Its own interval, if it has one.
    pub interval_ms: Option<u64>,
    pub alarms: &'a [BackupAlarm],
    pub drill: Option<&'a Result<DrillReport, String>>,
    /// The time of the last drill, or else the time at which it was added. It is absent while no
    /// drill can run.
    pub drill_since_unix_ms: Option<u64>,
}

impl Schedule<'_> {
    /// Adds the warnings about its backups, alarms and drills.
    pub(super) fn warn(&self, snapshot: &Snapshot, found: &mut Vec<Warning>) {
        let Self { kind, command, name, member, .. } = *self;
        self.warn_of_backups(snapshot, found);
        alarms(&format!("{kind} {name}"), &self.scope, self.alarms, found);
        let drill = format!("`sempre drill restore --{command} {name}`");
        if let Some(Err(why)) = self.drill {
            let what = format!("the last drill of {kind} {name} failed");
            found.push(Condition::DrillFailed.of(&self.scope).warning(
                what,
                why.clone(),
                format!("fix the cause, then run {drill}"),
            ));
        }
        let since = self.drill_since_unix_ms.unwrap_or(snapshot.now_unix_ms);
        let age = snapshot.now_unix_ms.saturating_sub(since);
        if let Some(when) = overdue(snapshot, Times::of_drills(&snapshot.record.policy), since) {
            found.push(Condition::DrillOverdue.of(&self.scope).warning(
                format!("no restore drill of {kind} {name} has run for {}", show_ms(age)),
                format!("the policy requires one {when}"),
                format!("check the log of {member}, or run {drill}"),
            ));
        }
    }

    /// Adds warnings if it lost its member, failed or is overdue.
    fn warn_of_backups(&self, snapshot: &Snapshot, found: &mut Vec<Warning>) {
        let Self { kind, label, command, name, member, interval_ms, .. } = *self;
        if !snapshot.record.members.contains_key(member) {
            found.push(Condition::BackupMemberRemoved.of(&self.scope).warning(
                format!("{kind} {name} is not being backed up"),
                format!("its member {member} is no longer in the cluster"),
                format!("run `sempre backup {command} remove {name}`, then add the {kind} on another member"),
            ));
            return;
        }
        let run = format!("`sempre backup run --{command} {name}`");
        if let Some(ended) = self.ended
            && let Err(why) = &ended.outcome
        {
            found.push(Condition::BackupFailed.of(&self.scope).warning(
                format!("the last backup of {label} {name} failed"),
                format!("{}, at {} UTC: {why}", ended.member, show_time_short(ended.at_unix_ms)),
                format!("fix the cause, then run {run}"),
            ));
        }
        let age = snapshot.now_unix_ms.saturating_sub(self.since_unix_ms);
        if let Some(when) = overdue(
            snapshot,
            Times::of_backups(&snapshot.record.policy, interval_ms),
            self.since_unix_ms,
        ) {
            found.push(Condition::BackupOverdue.of(&self.scope).warning(
                format!("the newest backup of {label} {name} is {} old", show_ms(age)),
                format!("{member} should make one {when}"),
                format!("run {run}, which makes a backup or reports the error"),
            ));
        }
    }
}
