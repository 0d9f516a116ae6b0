//! WAL coverage: which ranges of WAL a repository has, and which backup leads to a recovery target.

use crate::{Error, Result, tail::Tail};
use async_trait::async_trait;
use sempre_backup::{Backup, Repository, SegmentName, WalList, concurrently, unless_damaged};
use sempre_backup_jobs::{LogCoverage, RecoveryWindow, left_out::ArchivedCommits};
use sempre_model::{Generation, Lsn, Timeline, backup::TargetPoint, site::LogPosition};
use sempre_postgres::History;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    iter::successors,
};

/// PostgreSQL's default segment size.
const SEGMENT_BYTES: u64 = 16 << 20;
/// More segments than an archiver completes during a listing of the last ones.
const RECENT_SEGMENTS: usize = 16;

/// The archived WAL and the timeline histories of a repository.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    pub(crate) segment_bytes: u64,
    pub(crate) list: WalList,
    /// The ends of incomplete segments.
    pub(crate) ends: BTreeMap<SegmentName, Lsn>,
    pub(crate) histories: BTreeMap<Timeline, History>,
    /// The time of the last commit before each gap, ms since 1970, where that was read.
    pub(crate) last_commits: BTreeMap<Lsn, u64>,
    /// The positions at which a major upgrade ended a timeline. A gap there is no damage.
    pub(crate) upgrades: BTreeSet<Lsn>,
}

impl Coverage {
    /// Reads the coverage from the oldest of these backups on, with the segment size of the last.
    /// Without a backup, it has only the end of each timeline, and the size is derived from the WAL.
    pub async fn for_backups(repository: &Repository, backups: &[Backup]) -> Result<Self> {
        if let (Some(from), Some(last)) = (backups.iter().map(|b| b.start).min(), backups.last()) {
            return Self::since(repository, last.wal_segment_bytes, from).await;
        }
        let list = repository.list_wal_ends().await?;
        let timeline = list.whole.keys().next_back().copied().unwrap_or(Timeline(1));
        let known = repository.segment_bytes(&list, timeline).await?;
        Self::since(repository, known.unwrap_or(SEGMENT_BYTES), Lsn::MAX).await
    }

    /// Reads the coverage from a position on, and that of the end of each timeline.
    pub async fn since(repository: &Repository, segment_bytes: u64, from: Lsn) -> Result<Self> {
        let mut list = repository.list_wal_from(from.0 / segment_bytes).await?;
        if has_recent_hole(&list) {
            // A listing can miss an object that is created meanwhile, and show a later one.
            list = repository.list_wal_from(from.0 / segment_bytes).await?;
        }
        let open = Vec::from_iter(list.open.iter().copied());
        let timelines = open.chunk_by(|a, b| a.timeline == b.timeline);
        let ends = concurrently(timelines.map(|names| ends_of(repository, names, segment_bytes)));
        let ends = ends.await?.into_iter().flatten().collect();
        let fetch =
            |timeline| async move { unless_damaged(repository.fetch_history(timeline).await) };
        let texts = concurrently(list.histories.iter().copied().map(fetch)).await?;
        let mut histories = BTreeMap::from([(Timeline(1), History::first())]);
        let mut upgrades = BTreeSet::new();
        for (timeline, text) in list.histories.iter().zip(texts) {
            if let Some(text) = text.flatten() {
                upgrades.extend(sempre_postgres::upgrade::upgrade_positions(&text));
                histories.insert(*timeline, attached(&list, History::parse(*timeline, &text)?));
            }
        }
        Ok(Self { segment_bytes, list, ends, histories, last_commits: BTreeMap::new(), upgrades })
    }

    /// The last archived position of this timeline, regardless of gaps.
    pub(crate) fn last(&self, timeline: Timeline) -> Option<Lsn> {
        let whole = self.list.whole.get(&timeline).and_then(|w| w.last_key_value());
        let whole = whole.map(|(number, _)| Lsn((number + 1) * self.segment_bytes));
        let open = self.ends.iter().filter(|(name, _)| name.timeline == timeline);
        whole.into_iter().chain(open.map(|(_, end)| *end)).max()
    }

    /// The end of the archived WAL along this history, and its timeline.
    pub(crate) fn end_along(&self, history: &History) -> Option<(Timeline, Lsn)> {
        timelines(history).rev().find_map(|timeline| {
            let last = self.last(timeline)?;
            // WAL of an ancestor after the fork is not part of this history.
            Some((timeline, last.min(history.end_of(timeline)?)))
        })
    }

    /// How far the WAL goes without a gap from `from` on, following this history.
    pub fn reach(&self, from: Lsn, history: &History) -> Lsn {
        let mut at = from;
        loop {
            let number = at.0 / self.segment_bytes;
            // The segment belongs to the newest timeline that has begun in it. An older timeline
            // may have its first part.
            let end = timelines(history)
                .filter_map(|timeline| {
                    let name = SegmentName { timeline, number };
                    let whole = self.list.whole.get(&timeline).into_iter();
                    let stored = whole.flat_map(|whole| whole.range(number..)).zip(number..);
                    let end = match stored.take_while(|((found, _), next)| *found == next).last() {
                        Some((_, last)) => Lsn((last + 1) * self.segment_bytes),
                        None => *self.ends.get(&name)?,
                    };
                    Some(end.min(history.end_of(timeline)?))
                })
                .max();
            match end {
                Some(end) if end > at => at = end,
                _ => return at,
            }
        }
    }

    /// The first range after `from` that is missing although later WAL, or a backup up to `known`, exists.
    pub(crate) fn gap(&self, from: Lsn, known: Lsn, history: &History) -> Option<(Lsn, Lsn)> {
        let reach = self.reach(from, history);
        let end = self.end_along(history).map_or(known, |(_, end)| end.max(known));
        let numbers =
            successors(self.next_listed(reach.0 / self.segment_bytes), |n| self.next_listed(*n));
        let starts = numbers.map(|number| Lsn(number * self.segment_bytes));
        let mut starts = starts.take_while(|start| *start < end);
        (reach < end)
            .then(|| (reach, starts.find(|at| self.reach(*at, history) > *at).unwrap_or(end)))
    }

    /// The number of the first segment after this one, on any timeline.
    fn next_listed(&self, number: u64) -> Option<u64> {
        let whole = self.list.whole.values().filter_map(|w| Some(*w.range(number + 1..).next()?.0));
        whole.chain(self.ends.keys().map(|name| name.number).filter(|n| *n > number)).min()
    }

    /// The first gap after a backup on this history.
    pub(crate) fn gap_after(&self, backup: &Backup, history: &History) -> Option<(Lsn, Lsn)> {
        self.gap(backup.start, backup.stop, history)
    }

    /// The first gap after the newest backup on this history.
    pub(crate) fn newest_gap(&self, backups: &[Backup], history: &History) -> Option<(Lsn, Lsn)> {
        let Some(newest) = backups.iter().rfind(|backup| is_on(backup, history)) else {
            // No WAL leads from the existing backups to a detached history.
            let is_detached = self.list.detached.iter().any(|t| history.end_of(*t).is_some());
            return backups.last().filter(|_| is_detached).map(|last| (last.stop, last.stop));
        };
        self.gap_after(newest, history)
    }

    /// When the end of the archive was written, ms since 1970.
    pub(crate) fn written_at(&self, history: &History) -> u64 {
        let Some((timeline, _)) = self.end_along(history) else { return 0 };
        let whole = self.list.whole.get(&timeline).and_then(|whole| whole.values().next_back());
        whole.max(self.list.appended_unix_ms.get(&timeline)).copied().unwrap_or(0)
    }

    /// The time of the last commit before a gap, or else when its segment was stored, ms since 1970.
    fn stored_at(&self, lsn: Lsn, history: &History) -> Option<u64> {
        if let Some(at) = self.last_commits.get(&lsn) {
            return Some(*at);
        }
        let number = lsn.0.saturating_sub(1) / self.segment_bytes;
        timelines(history).filter_map(|t| self.list.whole.get(&t)?.get(&number).copied()).max()
    }

    /// The newest generation whose primary was archived.
    pub(crate) fn generation(&self) -> u64 {
        let promoted = self.list.histories.last().map(|timeline| u64::from(timeline.0));
        promoted.max(self.list.resumed.map(|(generation, _)| generation)).unwrap_or(0)
    }

    /// The current history: that of the newest timeline with WAL, unless a later primary resumed an
    /// older one.
    pub(crate) fn newest(&self) -> Result<History> {
        let open = self.list.open.iter().map(|name| name.timeline);
        let there: BTreeSet<Timeline> = open.chain(self.list.whole.keys().copied()).collect();
        let newest = there.last().copied().unwrap_or(Timeline(1));
        // The timeline of a promotion has the number of its generation.
        let resumed = self.list.resumed.filter(|(later, _)| *later > u64::from(newest.0));
        let served = resumed.map_or(newest, |(_, timeline)| timeline);
        self.histories.get(&served).cloned().ok_or_else(|| {
            let there: Vec<String> = there.iter().map(Timeline::to_string).collect();
            Error::Unreachable(format!(
                "the history of the current timeline {served} is damaged or missing. Select \
                 another timeline with `--timeline`; the repository has WAL of {}",
                there.join(", ")
            ))
        })
    }

    /// The history that continues `timeline` at or after `from`: the current one if possible,
    /// otherwise the newest.
    pub fn newest_from(&self, timeline: Timeline, from: Lsn) -> History {
        let served = self.newest().ok();
        let newest = served
            .iter()
            .chain(self.histories.values().rev())
            .find(|history| history.end_of(timeline).is_some_and(|end| from <= end));
        newest.cloned().unwrap_or(History { timeline, ancestors: Vec::new() })
    }
}

#[async_trait]
impl LogCoverage for Coverage {
    fn end_after(&self, backup: &Backup) -> Lsn {
        self.reach(backup.start, &self.newest_from(backup.timeline, backup.stop))
    }

    fn stored_bytes(&self) -> u64 {
        self.list.stored_bytes
    }

    async fn end(
        &self,
        repository: &Repository,
    ) -> sempre_backup_jobs::Result<(Generation, Option<LogPosition>)> {
        let (generation, history) = (Generation(self.generation()), self.newest()?);
        let Some((timeline, end)) = self.end_along(&history) else { return Ok((generation, None)) };
        // The archive may end within a record, which the primary loses in a crash.
        let tail = Tail::read(repository, &history, Lsn(0)..end, self.segment_bytes, false).await?;
        let within_last = |start: Lsn| LogPosition { timeline, lsn: Lsn(start.0 + 1) };
        Ok((generation, tail.last_record.map(within_last)))
    }

    fn gaps(&self, backups: &[Backup]) -> BTreeMap<(Lsn, Lsn), Vec<String>> {
        let mut gaps: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for backup in backups {
            let history = self.newest_from(backup.timeline, backup.stop);
            let gap = self.gap_after(backup, &history);
            let gap = gap.filter(|gap| !self.list.is_trimmed(*gap, backup.stop));
            if let Some(gap) = gap.filter(|(from, _)| !self.upgrades.contains(from)) {
                gaps.entry(gap).or_default().push(backup.id.clone());
            }
        }
        gaps
    }

    fn current_gap(&self, backups: &[Backup], timeline: Timeline) -> Option<(Lsn, Lsn)> {
        // After a promotion, the archiver follows the old timeline to its end first.
        let history = self.newest().ok().filter(|history| history.timeline == timeline)?;
        self.newest_gap(backups, &history)
    }

    fn abandoned(
        &self,
        backups: &[Backup],
        current: Option<Timeline>,
    ) -> sempre_backup_jobs::Result<BTreeSet<String>> {
        let history = match current.and_then(|timeline| self.histories.get(&timeline)) {
            Some(history) => history.clone(),
            None => self.newest()?,
        };
        Ok(backups.iter().filter(|b| !is_on(b, &history)).map(|b| b.id.clone()).collect())
    }

    async fn commits_after(
        &self,
        repository: &Repository,
        backups: &[Backup],
        own: Option<LogPosition>,
    ) -> sempre_backup_jobs::Result<Option<ArchivedCommits>> {
        Ok(self.lacked_by(repository, backups, own).await?)
    }

    async fn abandoned_commits(
        &self,
        repository: &Repository,
        backups: &[Backup],
    ) -> sempre_backup_jobs::Result<Vec<ArchivedCommits>> {
        Ok(self.off_history(repository, backups).await?)
    }

    async fn windows(
        &self,
        repository: &Repository,
        backups: &[Backup],
        archiving_unix_ms: Option<u64>,
    ) -> sempre_backup_jobs::Result<Vec<RecoveryWindow>> {
        let Ok(history) = self.newest() else { return Ok(Vec::new()) };
        let mut coverage = self.clone();
        for backup in backups.iter().rev().filter(|backup| is_on(backup, &history)) {
            let Some(gap @ (reach, _)) = self.gap_after(backup, &history) else { continue };
            if self.list.is_trimmed(gap, backup.stop) {
                // The window is the end of the backup, and no segment needs to be read.
                coverage.last_commits.entry(reach).or_insert(0);
            } else if let Entry::Vacant(entry) = coverage.last_commits.entry(reach) {
                let range = backup.start..reach;
                let tail = Tail::read(repository, &history, range, self.segment_bytes, true).await;
                let last = tail.ok().and_then(|tail| tail.last_commit_us);
                entry.insert(last.unwrap_or(0) / 1000);
            }
        }
        let end_ms = archiving_unix_ms.unwrap_or_else(|| self.written_at(&history));
        let found = windows(backups, &coverage, end_ms).into_iter();
        Ok(found
            .map(|w| RecoveryWindow { open: w.open && archiving_unix_ms.is_some(), ..w })
            .collect())
    }
}

/// The timelines of a history, oldest first.
pub(crate) fn timelines(history: &History) -> impl DoubleEndedIterator<Item = Timeline> {
    history.ancestors.iter().map(|(timeline, _)| *timeline).chain([history.timeline])
}

/// A history without the ancestors whose archived WAL does not lead to it.
pub(crate) fn attached(list: &WalList, mut history: History) -> History {
    let first = list.detached.iter().rfind(|timeline| history.end_of(**timeline).is_some());
    history.ancestors.retain(|(ancestor, _)| Some(ancestor) >= first);
    history
}

/// The ends of a timeline's incomplete segments.
async fn ends_of(
    repository: &Repository,
    names: &[SegmentName],
    segment_bytes: u64,
) -> Result<Vec<(SegmentName, Lsn)>> {
    let mut ends = Vec::new();
    // The newest first, so that a segment which is completed meanwhile does not look like a gap.
    for name in names.iter().rev() {
        let end = unless_damaged(repository.segment_end(*name, segment_bytes).await)?;
        ends.extend(end.flatten().map(|end| (*name, end)));
    }
    Ok(ends)
}

/// Whether one of the last segments is missing.
fn has_recent_hole(list: &WalList) -> bool {
    let whole = list.whole.values().flat_map(|w| w.keys().rev().take(RECENT_SEGMENTS).copied());
    let numbers: BTreeSet<u64> = whole.chain(list.open.iter().map(|name| name.number)).collect();
    let recent = Vec::from_iter(numbers.into_iter().rev().take(RECENT_SEGMENTS));
    recent.windows(2).any(|pair| pair[0] != pair[1] + 1)
}

/// Whether a backup is on this history. One that ended after its timeline's fork belongs to a
/// branch that a failover or a restore in place abandoned.
pub(crate) fn is_on(backup: &Backup, history: &History) -> bool {
    history.end_of(backup.timeline).is_some_and(|end| backup.stop <= end)
}

/// The recovery windows of the current history. A window ends at a gap in the WAL.
fn windows(backups: &[Backup], coverage: &Coverage, now_unix_ms: u64) -> Vec<RecoveryWindow> {
    let mut windows: Vec<RecoveryWindow> = Vec::new();
    let Ok(history) = coverage.newest() else { return windows };
    let mut backups: Vec<&Backup> = backups.iter().filter(|b| is_on(b, &history)).collect();
    let known = backups.iter().map(|backup| backup.stop).max().unwrap_or_default();
    backups.sort_by_key(|backup| backup.ended_unix_ms);
    for backup in backups {
        let reach = coverage.reach(backup.start, &history);
        if reach < backup.stop {
            continue;
        }
        let open = coverage.gap(backup.start, known, &history).is_none();
        let to_unix_ms = match open {
            true => now_unix_ms,
            false => coverage.stored_at(reach, &history).unwrap_or(backup.ended_unix_ms),
        };
        let from_unix_ms = backup.ended_unix_ms;
        let window =
            RecoveryWindow { from_unix_ms, to_unix_ms: to_unix_ms.max(from_unix_ms), open };
        match windows.last_mut() {
            Some(last) if last.to_unix_ms >= window.from_unix_ms => {
                last.to_unix_ms = last.to_unix_ms.max(window.to_unix_ms);
                last.open |= window.open;
            }
            _ => windows.push(window),
        }
    }
    windows
}

/// Chooses the last backup before the target on this history that has the WAL up to its own end.
/// The error says why there is none. `backups` are ordered oldest first.
pub(crate) fn choose<'a>(
    backups: &'a [Backup],
    coverage: &Coverage,
    goal: &TargetPoint,
    history: &History,
) -> Result<&'a Backup> {
    let fits = |backup: &&Backup| match goal {
        _ if !is_on(backup, history) => false,
        TargetPoint::Time(at) => backup.ended_unix_ms <= *at,
        TargetPoint::Lsn(at) => backup.stop <= *at,
        _ => true,
    };
    let Some(backup) = backups.iter().rev().find(fits) else {
        let first = backups.iter().find(|backup| is_on(backup, history));
        return Err(Error::Unreachable(match first {
            _ if backups.is_empty() => {
                "there is no backup yet: take one with `sempre backup run`".to_owned()
            }
            None => format!(
                "no backup was taken on timeline {} or on its ancestors before the fork: select another timeline with `--timeline`",
                history.timeline
            ),
            Some(first) => format!(
                "the recovery target is before the first backup: the earliest restorable point is {} ({})",
                // Rounded up, so that the printed time is a valid target.
                show_time(first.ended_unix_ms.next_multiple_of(1000)),
                first.stop
            ),
        }));
    };
    let is_whole = |backup: &&Backup| coverage.reach(backup.start, history) >= backup.stop;
    backups.iter().rev().filter(fits).find(is_whole).ok_or_else(|| {
        Error::Unreachable(format!(
            "WAL is missing: the WAL of backup {} ends at {}, but the backup needs it up to {}. No earlier backup has its WAL either",
            backup.id,
            coverage.reach(backup.start, history),
            backup.stop
        ))
    })
}

pub(crate) use sempre_backup_jobs::show_time;

#[cfg(test)]
pub(crate) mod tests;
