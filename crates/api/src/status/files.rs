//! Status and warnings of file backups.

use super::{Warning, warnings::warning};
use crate::{
    Snapshot,
    backup::FilesStatus,
    units::{show_ms, show_time_short},
};
use sempre_model::{
    MemberId,
    backup::{BackupEnded, files_progress},
};

/// A backup is overdue after this many backup intervals.
pub(super) const OVERDUE_INTERVALS: u64 = 2;

/// The status of the file sets in one repository.
pub(super) fn files(snapshot: &Snapshot, repository: &str) -> Vec<FilesStatus> {
    let all = snapshot.record.backups.files.iter();
    let here = all.filter(|(_, kept)| kept.set.repository == repository);
    let status = |(name, kept): (&String, &sempre_model::backup::KeptFiles)| {
        let key = files_progress(name);
        let progress = snapshot.seen.values().find_map(|s| s.observation.backing_up.get(&key));
        FilesStatus {
            name: name.clone(),
            set: kept.set.clone(),
            order: kept.order.clone(),
            progress: progress.copied(),
            ended: kept.ended.clone(),
            newest_unix_ms: kept.newest_unix_ms,
        }
    };
    here.map(status).collect()
}

/// Adds warnings about file sets that lost their member, failed or are overdue.
pub(super) fn warnings(snapshot: &Snapshot, files: &[FilesStatus], found: &mut Vec<Warning>) {
    for files in files {
        let added = snapshot.record.backups.files.get(&files.name).map(|kept| kept.added_unix_ms);
        let schedule = Schedule {
            kind: "file set",
            label: "files",
            command: "files",
            name: &files.name,
            member: &files.set.member,
            ended: files.ended.as_ref(),
            since_unix_ms: files.newest_unix_ms.or(added).unwrap_or(snapshot.now_unix_ms),
            interval_ms: snapshot.record.policy.backup_interval_ms,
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
    pub member: &'a MemberId,
    pub ended: Option<&'a BackupEnded>,
    /// The time of the newest backup, or else the time at which it was added.
    pub since_unix_ms: u64,
    pub interval_ms: u64,
}

impl Schedule<'_> {
    /// Adds warnings if it lost its member, failed or is overdue.
    pub(super) fn warn(&self, snapshot: &Snapshot, found: &mut Vec<Warning>) {
        let Self { kind, label, command, name, member, interval_ms, .. } = *self;
        if !snapshot.record.members.contains_key(member) {
            found.push(warning(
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
            found.push(warning(
                format!("the last backup of {label} {name} failed"),
                format!("{}, at {} UTC: {why}", ended.member, show_time_short(ended.at_unix_ms)),
                format!("fix the cause, then run {run}"),
            ));
        }
        let age = snapshot.now_unix_ms.saturating_sub(self.since_unix_ms);
        if interval_ms > 0 && age > OVERDUE_INTERVALS * interval_ms {
            found.push(warning(
                format!("the newest backup of {label} {name} is {} old", show_ms(age)),
                format!("{member} should make one every {}", show_ms(interval_ms)),
                format!("run {run}, which makes a backup or reports the error"),
            ));
        }
    }
}
