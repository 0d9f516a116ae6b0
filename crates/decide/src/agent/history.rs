//! This member's evidence against data that went backwards, as its heartbeats report it.

use super::State;
use crate::{
    Millis,
    member::DataDir,
    rollback::{self, watermark},
};
use sempre_model::{
    Generation,
    codes::OTHER_HISTORY,
    observation::Role,
    rollback::{ArchivedEnd, HistoryReport, LogSample, Start, StoppedEnd, Watermark},
    site::LogPosition,
};

/// A repository that has not answered this long after the agent's start is not waited for, ms.
const REPOSITORY_ANSWER_MS: u64 = 1_000;
/// How long the other members and the other site may take to appear once a majority has, ms.
const OTHERS_MS: u64 = 2_000;
/// A standby gets this time to replay the end of its log after it first answers, ms.
const REPLAY_MS: u64 = 300;
/// No standby and no repository is waited for later than this after the agent's start, ms.
const GATHER_MAX_MS: u64 = 10_000;

/// The progress of reading the end of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepositoryEnd {
    /// The repository has answered.
    Reading,
    /// The end is known.
    Read(ArchivedEnd),
    /// The last attempt failed, or none is needed.
    Unknown,
}

/// The state from which the [`HistoryReport`] is made.
#[derive(Default)]
pub struct History {
    /// How far the primary's log is known to have come.
    pub watermark: Option<Watermark>,
    /// The end of the stopped server's log, and when it was read.
    pub end: Option<(Option<LogPosition>, Millis)>,
    /// The sample with which the last reading of the end compared the log.
    pub compared_with: Option<LogSample>,
    /// The report of the next heartbeat.
    pub report: HistoryReport,
    start: Option<(Generation, Start)>,
    /// The files did not show the end, so the running primary is compared until it accepts clients.
    is_unread: bool,
    /// The watermark includes the end of this standby's files.
    has_standby_end: bool,
    majority_at: Option<Millis>,
    answered_at: Option<Millis>,
}

impl History {
    /// Notes that the server starts as the primary, from the end that was read.
    pub(super) fn starts_primary(&mut self, generation: Generation, id: u64) {
        let end = self.end.and_then(|(position, _)| position);
        self.is_unread = end.is_none();
        self.start = end.map(|end| (generation, Start { id, lsn: end.lsn }));
    }
}

impl State {
    /// Updates the report, also in this member's last observation, where its own rules read it.
    /// Returns whether another member may be waiting for the change.
    pub fn track_history(&mut self, now: Millis, is_idle: bool) -> bool {
        let voters = self.voters();
        let view = self.view(now, &voters);
        let start = self.history.start.filter(|(of, _)| *of == self.record.generation);
        let next = watermark::next(&view, self.history.watermark.as_ref(), start.map(|s| s.1));
        let hears_majority = view.hears_majority();
        let is_outdated = rollback::sample_to_match(&view) > self.history.compared_with;
        let is_standby = self.is_checked_standby();
        let history = &mut self.history;
        history.watermark = next.or(history.watermark.take());
        if let (true, Some(own), Some((Some(end), _))) =
            (is_standby, &history.watermark, history.end)
            && let Some(raised) = watermark::raised(&self.record, own, end)
        {
            (history.watermark, history.has_standby_end) = (Some(raised), true);
        }
        history.majority_at = history.majority_at.or(hears_majority.then_some(now));
        history.answered_at =
            history.answered_at.or((self.report.answers && is_idle).then_some(now));
        history.end.take_if(|_| self.guard.postmaster.is_some() || is_outdated);
        history.is_unread &= !(self.applied.admitted && is_idle);
        let database = &self.report.database;
        let is_late = history.is_unread && self.report.answers && database.role == Role::Primary;
        let running = LogPosition { timeline: database.timeline, lsn: database.lsn };
        let end = history.end.or(is_late.then_some((Some(running), now)));

        let archives = self.backups.ends.iter().filter_map(|(name, end)| match end {
            RepositoryEnd::Read(end) => Some((name.clone(), *end)),
            _ => None,
        });
        let forked = self.backups.errors.iter().filter(|(_, why)| why.code == Some(OTHER_HISTORY));
        let stopped = |(position, at)| StoppedEnd { position, age_ms: now.saturating_sub(at) };
        let mut report = HistoryReport {
            watermark: self.history.watermark.clone(),
            end: end.map(stopped),
            shortfall: None,
            is_gathering: self.is_gathering(now),
            archives: archives.collect(),
            forked: forked.map(|(name, _)| name.clone()).collect(),
        };
        self.show_history(&report);
        report.shortfall = rollback::own_shortfall(&self.view(now, &voters));
        if report.shortfall.is_some() {
            self.show_history(&report);
        }
        let old = std::mem::replace(&mut self.history.report, report);
        let new = &self.history.report;
        old.is_gathering != new.is_gathering || old.shortfall.is_some() != new.shortfall.is_some()
    }

    fn show_history(&mut self, report: &HistoryReport) {
        if let Some(own) = self.heard.get_mut(&self.me) {
            own.observation.history = Some(Box::new(report.clone()));
        }
    }

    /// Whether this member's log is known to be a prefix of the primary's.
    fn is_checked_standby(&self) -> bool {
        self.record.topology().has_standbys()
            && self.data == DataDir::Present { was_primary: false }
            && self.applied.checked_for == self.record.generation
            && self.record.primary.as_ref() != Some(&self.me)
    }

    fn is_gathering(&self, now: Millis) -> bool {
        let (record, age_ms) = (&self.record, now.saturating_sub(self.started));
        let misses_others = now < self.history.majority_at.unwrap_or(self.started) + OTHERS_MS
            && (record.members.keys().any(|member| !self.heard.contains_key(member))
                || record.pair().is_some() && self.site.contact(now).is_none());
        let starts_standby = self.is_checked_standby()
            && !self.history.has_standby_end
            && self.history.answered_at.is_none_or(|at| now < at + REPLAY_MS);
        let reads = |name: &String| match self.backups.ends.get(name) {
            None => age_ms < REPOSITORY_ANSWER_MS,
            Some(end) => *end == RepositoryEnd::Reading,
        };
        misses_others
            || age_ms < GATHER_MAX_MS
                && (starts_standby || record.backups.repositories.keys().any(reads))
    }
}
