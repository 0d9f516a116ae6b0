//! The parts of the log that a repository has, in relation to its backups.

use crate::{
    Commit, Label,
    history::Span,
    log::{Log, highest_timeline},
};
use async_trait::async_trait;
use sempre_backup::{Backup, Repository, SegmentName, unless_damaged};
use sempre_backup_jobs::{LogCoverage, RecoveryWindow, Result, left_out::ArchivedCommits, newest};
use sempre_model::{Generation, Lsn, Timeline, site::LogPosition};
use std::collections::{BTreeMap, BTreeSet};

/// The parts of the log along the newest history. All positions are offsets in the stream.
pub struct Coverage {
    log: Option<Log>,
    /// The missing ranges, in order.
    gaps: Vec<(Lsn, Lsn)>,
    /// The end of the log.
    end: Lsn,
}

impl Coverage {
    /// Lists the log after the oldest of these backups.
    pub async fn read(repository: &Repository, backups: &[Backup]) -> Result<Self> {
        let starts = backups.iter().map(|backup| backup.start.0 / backup.wal_segment_bytes);
        let list = repository.list_wal_from(starts.min().unwrap_or(u64::MAX)).await?;
        let mut coverage = Self { log: None, gaps: Vec::new(), end: Lsn(0) };
        let Some(log) = Log::salvage(repository, &list).await? else { return Ok(coverage) };
        let on_history = backups.iter().filter(|backup| log.history.includes(backup));
        let from = on_history.clone().map(|backup| backup.start).min();
        let spans = &log.history.spans;
        for span in &spans[from.map_or(spans.len() - 1, |from| log.history.index_at(from))..] {
            if !span.continues && coverage.end > Lsn(0) {
                coverage.gaps.push((coverage.end, span.begin));
            }
            coverage.add(&log, span).await?;
        }
        // The last segments are missing, or a later history is.
        let known = on_history.map(|backup| backup.stop).max().unwrap_or_default();
        if known > coverage.end {
            coverage.gaps.push((coverage.end, known));
        } else if highest_timeline(&list) != Some(log.history.last().timeline) {
            coverage.gaps.push((coverage.end, log.start_of(log.number_at(coverage.end) + 1)));
        }
        coverage.log = Some(log);
        Ok(coverage)
    }

    /// Lists the log after the newest of these backups that leads to the current timeline.
    pub(crate) async fn of_newest(repository: &Repository, backups: &[Backup]) -> Result<Self> {
        let coverage = Self::read(repository, newest(backups)).await?;
        match backups.last().is_none_or(|backup| coverage.includes(backup)) {
            true => Ok(coverage),
            false => Self::read(repository, backups).await,
        }
    }

    /// Whether retention has removed the log after a backup.
    fn is_trimmed_after(&self, backup: &Backup) -> bool {
        let first = self.log.as_ref().zip(self.gaps_after(backup).next());
        first.is_some_and(|(log, gap)| log.list.is_trimmed(gap, backup.stop))
    }

    /// Adds the gaps of a span, and moves the end to its end.
    async fn add(&mut self, log: &Log, span: &Span) -> Result<()> {
        self.end = span.begin;
        for number in log.segments(span) {
            let (start, name) =
                (log.start_of(number), SegmentName { timeline: span.timeline, number });
            if start > self.end {
                self.gaps.push((self.end, start));
            }
            self.end = match log.list.open.contains(&name) {
                false => log.start_of(number + 1),
                true => {
                    let end = log.repository.segment_end(name, log.history.segment_bytes).await;
                    unless_damaged(end)?.flatten().unwrap_or(start)
                }
            };
        }
        if let Some(end) = span.end {
            self.gaps.extend((self.end < end).then_some((self.end, end)));
            self.end = end;
        }
        Ok(())
    }

    fn includes(&self, backup: &Backup) -> bool {
        self.log.as_ref().is_some_and(|log| log.history.includes(backup))
    }

    fn gaps_after(&self, backup: &Backup) -> impl Iterator<Item = (Lsn, Lsn)> {
        let start = self.includes(backup).then_some(backup.start);
        self.gaps.iter().copied().filter(move |(_, to)| start.is_some_and(|start| start < *to))
    }

    /// The range that is missing after the newest backup that leads to the current timeline.
    pub(crate) fn newest_gap(&self, backups: &[Backup]) -> Option<(Lsn, Lsn)> {
        match backups.iter().rfind(|backup| self.includes(backup)) {
            Some(newest) => self.gaps_after(newest).next(),
            None => backups.last().map(|newest| (newest.stop, self.end.max(newest.stop))),
        }
    }
}

#[async_trait]
impl LogCoverage for Coverage {
    fn end_after(&self, backup: &Backup) -> Lsn {
        match self.includes(backup) {
            true => {
                self.gaps_after(backup).next().map_or(self.end, |(from, _)| from.max(backup.start))
            }
            false => backup.stop,
        }
    }

    async fn end(&self, _: &Repository) -> Result<(Generation, Option<LogPosition>)> {
        let Some(log) = &self.log else { return Ok((Generation(0), None)) };
        let generation = log.history.generation;
        let timeline = Timeline(u32::try_from(generation).unwrap_or(u32::MAX));
        let last = log.last_where(Lsn::MAX, &|_| true).await?;
        Ok((
            Generation(generation),
            last.map(|last| LogPosition { timeline, lsn: last.commit.lsn }),
        ))
    }

    fn stored_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.list.stored_bytes)
    }

    fn position(&self, backup: &Backup) -> Option<String> {
        let Commit { id, state, .. } = Label::of(backup).ok()?.stop;
        Some(if id.is_empty() { state } else { id })
    }

    fn gaps(&self, backups: &[Backup]) -> BTreeMap<(Lsn, Lsn), Vec<String>> {
        let mut gaps: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for backup in backups.iter().filter(|backup| !self.is_trimmed_after(backup)) {
            if let Some(gap) = self.gaps_after(backup).next() {
                gaps.entry(gap).or_default().push(backup.id.clone());
            }
        }
        if let (Some(gap), false) =
            (self.newest_gap(backups), backups.iter().any(|b| self.includes(b)))
        {
            gaps.insert(gap, backups.iter().map(|backup| backup.id.clone()).collect());
        }
        gaps
    }

    fn current_gap(&self, backups: &[Backup], timeline: Timeline) -> Option<(Lsn, Lsn)> {
        let newest = self.log.as_ref().and_then(|log| highest_timeline(&log.list));
        self.newest_gap(backups).filter(|_| newest.is_none_or(|newest| newest <= timeline))
    }

    fn abandoned(&self, backups: &[Backup], _: Option<Timeline>) -> Result<BTreeSet<String>> {
        let abandoned =
            backups.iter().filter(|backup| self.log.is_some() && !self.includes(backup));
        Ok(abandoned.map(|backup| backup.id.clone()).collect())
    }

    async fn commits_after(
        &self,
        _: &Repository,
        backups: &[Backup],
        own: Option<LogPosition>,
    ) -> Result<Option<ArchivedCommits>> {
        let Some(log) = &self.log else { return Ok(None) };
        log.commits_after(backups, own.map_or(Lsn(0), |own| own.lsn)).await
    }

    async fn abandoned_commits(
        &self,
        _: &Repository,
        backups: &[Backup],
    ) -> Result<Vec<ArchivedCommits>> {
        let Some(log) = &self.log else { return Ok(Vec::new()) };
        log.abandoned_commits(backups).await
    }

    async fn windows(
        &self,
        _: &Repository,
        backups: &[Backup],
        archiving_unix_ms: Option<u64>,
    ) -> Result<Vec<RecoveryWindow>> {
        let Some(log) = &self.log else { return Ok(Vec::new()) };
        // The backups that reach the same gap form one window.
        let mut groups: BTreeMap<(Lsn, bool), (u64, u64)> = BTreeMap::new();
        for backup in backups.iter().filter(|backup| self.includes(backup)) {
            let (end, ended) = (self.end_after(backup), backup.ended_unix_ms);
            let reaches_end = self.gaps_after(backup).next().is_none();
            if end >= backup.stop {
                groups.entry((end, reaches_end)).or_insert((ended, ended)).1 = ended;
            }
        }
        let mut windows = Vec::new();
        for ((end, reaches_end), (from_unix_ms, last_backup)) in groups {
            let to_unix_ms = match reaches_end {
                true => archiving_unix_ms.unwrap_or_else(|| log.written_unix_ms()),
                // The window is the end of the backup, and no segment needs to be read.
                false if end < log.list.trimmed => last_backup,
                false => log.last_where(end, &|_| true).await?.map_or(0, |at| at.commit.unix_ms),
            };
            let open = reaches_end && archiving_unix_ms.is_some();
            windows.push(RecoveryWindow {
                from_unix_ms,
                to_unix_ms: to_unix_ms.max(last_backup),
                open,
            });
        }
        Ok(windows)
    }
}
