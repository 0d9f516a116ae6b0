//! The reports of other tasks to the control loop.

use super::{Job, State};
use crate::{Millis, member::Step};
use sempre_model::{
    MemberId, Warning,
    backup::{ArchiveView, BackupProgress},
    cluster_state::Fenced,
    codes::Failure,
    observation::{Database, Role},
};
use std::collections::BTreeMap;

/// A retry that is needed begins within this time after it is due, ms.
const RETRY_BEGUN_MS: u64 = 1_000;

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
        if self.has_outlived_failed_rejoin(&report, now) {
            self.succeeded();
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

    /// Whether the standby has reconnected by itself, or needs no retry although one is due.
    fn has_outlived_failed_rejoin(&self, report: &Report, now: Millis) -> bool {
        let database = &report.database;
        let streams = database.streaming_from.is_some() && database.replication_error.is_none();
        let has_reconnected = self.report.database.streaming_from.is_none();
        matches!(self.failed_job, Some(Job::Step(Step::Rejoin { .. })))
            && self.last_failure.is_some()
            && report.answers
            && streams
            && (has_reconnected || self.busy.is_none() && now > self.retry_at + RETRY_BEGUN_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        agent::Identity,
        fixtures::{name, record},
    };
    use sempre_model::{MemberKind, codes::DATABASE_DOES_NOT_START};

    #[test]
    fn error_of_a_rejoin_ends_when_the_standby_streams() {
        let cluster = record(&[("a", MemberKind::Data), ("b", MemberKind::Data)]);
        let (identity, (voter, applied)) = (Identity::new(name("b"), 9, 0), Default::default());
        let mut state =
            State::new(identity, cluster.into(), voter, applied, Box::new(|_, _| None), 0);
        let fail = |state: &mut State, now| {
            let job = Job::Step(Step::Rejoin { upstream: name("a") });
            state.failed(Some(job), DATABASE_DOES_NOT_START.failure("timed out"), now);
        };
        let has_error_after = |state: &mut State, streams: bool, now| {
            let streaming_from = streams.then(|| name("a"));
            let database = Database { role: Role::Standby, streaming_from, ..Database::default() };
            state.set_report(Report { answers: true, database, ..Report::default() }, now);
            state.diagnostics().rejoin_error.is_some()
        };
        assert!(!has_error_after(&mut state, false, 0));
        fail(&mut state, 0);
        assert!(has_error_after(&mut state, false, 100));
        assert!(!has_error_after(&mut state, true, 200));
        // This attempt began before the standby reconnected.
        fail(&mut state, 300);
        assert!(has_error_after(&mut state, true, 400));
        assert!(!has_error_after(&mut state, true, 5_000));
    }
}
