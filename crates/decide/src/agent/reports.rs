//! The reports of other tasks to the control loop.

use super::State;
use crate::Millis;
use sempre_model::{
    MemberId, Warning,
    backup::{ArchiveView, BackupProgress},
    cluster_state::Fenced,
    codes::Failure,
    observation::{Database, Role},
};
use std::collections::BTreeMap;

/// The newest report of the database watcher.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// When the watcher sent its query.
    pub asked_at: Millis,
    /// The database's last observation.
    pub database: Database,
    /// `database` is from an earlier report.
    pub is_old: bool,
    /// The database responds.
    pub answers: bool,
    /// The database responded earlier, but not within the last `hang_ms`.
    pub hung: bool,
    /// Why the agent cannot log in or query, although the server is alive.
    pub control_error: Option<String>,
}

/// The findings of an audit. They hold until the next audit succeeds or the database stops.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// See [`sempre_model::observation::Database::failover_slots`].
    pub failover_slots: Option<Vec<String>>,
    /// The software that the status compares between the members.
    pub software: Option<sempre_model::software::Software>,
    /// Shown by `sempre status`.
    pub warnings: Vec<Warning>,
    /// Why a new client cannot log in and write on the primary.
    pub not_writable: Option<String>,
}

/// The status of the warm-up before a switchover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WarmUpStatus {
    /// The standby that takes over.
    pub target: Option<MemberId>,
    /// A router is still warming up sessions.
    pub in_progress: bool,
}

/// This member's backup status, as its heartbeats report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupView {
    /// The position of each archiver, by repository.
    pub archives: BTreeMap<String, ArchiveView>,
    /// The repositories that are fenced for a failover, with their end positions.
    pub fenced: BTreeMap<String, Fenced>,
    /// The progress of running backups, by repository or file set.
    pub backing_up: BTreeMap<String, BackupProgress>,
    /// The last error of each failing archiver, by repository.
    pub errors: BTreeMap<String, Failure>,
    /// The end of each repository, while the database may have to be compared with it.
    pub ends: BTreeMap<String, super::history::RepositoryEnd>,
}

impl BackupView {
    /// A warning for each failing archiver.
    pub fn notes(&self, log: &str) -> impl Iterator<Item = String> {
        let note = move |(name, why): (&String, &Failure)| {
            format!("{log} is not being archived in repository {name}: {why}")
        };
        self.errors.iter().map(note)
    }
}

impl State {
    /// Applies a report of the database watcher, unless a job or the guard has newer information.
    pub fn receive_report(&mut self, report: Report, now: Millis) {
        if report.asked_at >= self.reports_from {
            self.set_report(report, now);
        }
    }

    pub(super) fn set_report(&mut self, mut report: Report, now: Millis) {
        if report.is_old && report.answers {
            // A job may have made a newer observation than the watcher's last one.
            report.database = self.report.database.clone();
        }
        self.measure_replay(&mut report, now);
        let old = &self.report;
        let in_group = |report: &Report| {
            report.database.group.as_ref().map(|group| (group.ready, group.cut, group.size))
        };
        self.changed |= old.answers != report.answers
            || old.hung != report.hung
            || old.database.role != report.database.role
            || self.is_urgent_for_set(&report)
            || in_group(old) != in_group(&report)
            || (!self.record.is_settled()
                && (old.database.downstreams != report.database.downstreams
                    || old.database.lsn != report.database.lsn));
        if report.answers && !old.answers {
            self.answers_since = now;
            self.succeeded();
            self.configuring = true;
            self.schedule_housekeeping(now);
        }
        // A delayed standby connects only when it has replayed the log that it has.
        let is_delayed = report.database.replays_backlog && self.record.is_delayed(&self.me);
        let streams = report.database.streaming_from.is_some() || is_delayed;
        self.not_streaming_since = match (report.answers, report.database.role) {
            (true, Role::Standby)
                if !streams && !report.is_old && self.applied.upstream.is_some() =>
            {
                self.not_streaming_since.or(Some(now))
            }
            _ => None,
        };
        if report.answers && !report.is_old {
            self.observed_at = now;
        }
        self.report = report;
    }
}
