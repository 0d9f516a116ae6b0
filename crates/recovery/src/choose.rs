//! Which backup and which WAL lead to a moment. Pure, but for reading what there is.

use crate::{Error, Result};
use sempre_backup::{Backup, Repository, SegmentName, WalList, unless_damaged};
use sempre_model::{Lsn, Timeline, backup::Goal};
use sempre_postgres::History;
use std::collections::{BTreeMap, BTreeSet};

/// PostgreSQL's own choice.
const SEGMENT_BYTES: u64 = 16 << 20;

/// What WAL a repository has, put in relation.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    pub(crate) segment_bytes: u64,
    pub(crate) list: WalList,
    /// The ends of segments that are not whole.
    pub(crate) ends: BTreeMap<SegmentName, Lsn>,
    pub(crate) histories: BTreeMap<Timeline, History>,
}

impl Coverage {
    /// Reads what there is beside these backups. The last of them tells how long segments are; without one, the WAL does.
    pub async fn beside(repository: &Repository, backups: &[Backup]) -> Result<Self> {
        if let Some(backup) = backups.last() {
            return Self::read(repository, backup.wal_segment_bytes).await;
        }
        let list = repository.list_wal().await?;
        let timeline = list.whole.keys().next_back().copied().unwrap_or(Timeline(1));
        let known = repository.segment_bytes(&list, timeline).await?;
        Self::read(repository, known.unwrap_or(SEGMENT_BYTES)).await
    }

    /// Reads what there is.
    pub async fn read(repository: &Repository, segment_bytes: u64) -> Result<Self> {
        let list = repository.list_wal().await?;
        let mut ends = BTreeMap::new();
        for name in &list.open {
            let fetched = repository.fetch_segment(*name, segment_bytes).await;
            if let Some(fetched) = unless_damaged(fetched)?.flatten() {
                ends.insert(*name, fetched.end);
            }
        }
        let mut histories = BTreeMap::from([(Timeline(1), History::first())]);
        for timeline in &list.histories {
            let text = repository.fetch_history(*timeline).await;
            if let Some(text) = unless_damaged(text)?.flatten() {
                histories.insert(*timeline, History::parse(*timeline, &text)?);
            }
        }
        Ok(Self { segment_bytes, list, ends, histories })
    }

    /// The last position of this timeline that is kept, however it got there.
    pub(crate) fn last(&self, timeline: Timeline) -> Option<Lsn> {
        let whole = self.list.whole.get(&timeline).and_then(|w| w.last_key_value());
        let whole = whole.map(|(number, _)| Lsn((number + 1) * self.segment_bytes));
        let open = self.ends.iter().filter(|(name, _)| name.timeline == timeline);
        whole.into_iter().chain(open.map(|(_, end)| *end)).max()
    }

    /// The end of what is kept of a server with this history, and its timeline there.
    pub(crate) fn end_along(&self, history: &History) -> Option<(Timeline, Lsn)> {
        let ancestors = history.ancestors.iter().rev().map(|(timeline, _)| *timeline);
        std::iter::once(history.timeline).chain(ancestors).find_map(|timeline| {
            let last = self.last(timeline)?;
            // What it has beyond the fork belongs to nobody that goes on.
            Some((timeline, last.min(history.end_of(timeline)?)))
        })
    }

    /// How far the WAL goes without a gap from `from` on, following this history.
    pub fn reach(&self, from: Lsn, history: &History) -> Lsn {
        let mut at = from;
        loop {
            let number = at.0 / self.segment_bytes;
            // The newest timeline of the history that has begun there holds the segment; an older
            // one may have its beginning.
            let end = history
                .ancestors
                .iter()
                .map(|(timeline, _)| *timeline)
                .chain([history.timeline])
                .filter_map(|timeline| {
                    let name = SegmentName { timeline, number };
                    let whole = self.list.whole.get(&timeline);
                    let end = match whole.is_some_and(|whole| whole.contains_key(&number)) {
                        true => Lsn((number + 1) * self.segment_bytes),
                        false => *self.ends.get(&name)?,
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

    /// How far the WAL behind a backup goes without a gap.
    pub fn reach_of(&self, backup: &Backup) -> Lsn {
        self.reach(backup.start, &self.newest_from(backup.timeline, backup.stop))
    }

    /// What is missing behind a backup on this history, if WAL of later is there.
    pub(crate) fn gap_behind(&self, backup: &Backup, history: &History) -> Option<(Lsn, Lsn)> {
        let reach = self.reach(backup.start, history);
        let (_, end) = self.end_along(history)?;
        (reach < end).then_some((reach, end))
    }

    /// When WAL at a position was stored, ms since 1970; none while its segment grows.
    fn stored_at(&self, lsn: Lsn, history: &History) -> Option<u64> {
        let number = lsn.0.saturating_sub(1) / self.segment_bytes;
        let ancestors = history.ancestors.iter().map(|(timeline, _)| *timeline);
        let timelines = ancestors.chain([history.timeline]);
        timelines.filter_map(|t| self.list.whole.get(&t)?.get(&number).copied()).max()
    }

    /// The history that leads to what was served last: of the newest timeline of which there is WAL, unless a later primary
    /// went on with an older one.
    pub(crate) fn newest(&self) -> Result<History> {
        let open = self.list.open.iter().map(|name| name.timeline);
        let there: BTreeSet<Timeline> = open.chain(self.list.whole.keys().copied()).collect();
        let newest = there.last().copied().unwrap_or(Timeline(1));
        // That of a promotion has the number of its generation.
        let resumed = self.list.resumed.filter(|(later, _)| *later > u64::from(newest.0));
        let served = resumed.map_or(newest, |(_, timeline)| timeline);
        self.histories.get(&served).cloned().ok_or_else(|| {
            let there: Vec<String> = there.iter().map(Timeline::to_string).collect();
            Error::Unreachable(format!(
                "where timeline {served}, which was served last, came from is not known: its history is damaged or missing. `--timeline` names another one; there is WAL of {}",
                there.join(", ")
            ))
        })
    }

    /// The history that goes on from `timeline` at or after `from`: to what was served last, or else the newest there is.
    pub fn newest_from(&self, timeline: Timeline, from: Lsn) -> History {
        let served = self.newest().ok();
        let newest = served
            .iter()
            .chain(self.histories.values().rev())
            .find(|history| history.end_of(timeline).is_some_and(|end| from <= end));
        newest.cloned().unwrap_or(History { timeline, ancestors: Vec::new() })
    }
}

/// Does a backup lead along this history? One that ended after its timeline's part of it is of another future, which
/// a failover or a restore in place has discarded.
pub(crate) fn is_on(backup: &Backup, history: &History) -> bool {
    history.end_of(backup.timeline).is_some_and(|end| backup.stop <= end)
}

/// A time that can be restored to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// From here, ms since 1970.
    pub from_unix_ms: u64,
    /// To here, ms since 1970.
    pub to_unix_ms: u64,
    /// It goes on growing.
    pub open: bool,
}

/// What can be restored to without naming a timeline, with the gaps between. A window ends where WAL is
/// missing, as exactly as the time is known at which its last segment was stored.
pub fn windows(backups: &[Backup], coverage: &Coverage, now_unix_ms: u64) -> Vec<Window> {
    let mut windows: Vec<Window> = Vec::new();
    let Ok(history) = coverage.newest() else { return windows };
    let mut backups: Vec<&Backup> = backups.iter().filter(|b| is_on(b, &history)).collect();
    let newest = backups.iter().map(|backup| coverage.reach(backup.start, &history)).max();
    backups.sort_by_key(|backup| backup.ended_unix_ms);
    for backup in backups {
        let reach = coverage.reach(backup.start, &history);
        if reach < backup.stop {
            continue;
        }
        let open = newest == Some(reach);
        let to_unix_ms = match open {
            true => now_unix_ms,
            false => coverage.stored_at(reach, &history).unwrap_or(backup.ended_unix_ms),
        };
        let from_unix_ms = backup.ended_unix_ms;
        let window = Window { from_unix_ms, to_unix_ms: to_unix_ms.max(from_unix_ms), open };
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

/// Chooses the backup on this history that is nearest before the goal, and whose WAL leads there; says why if
/// there is none. `backups` are in the order in which they were made.
pub fn choose<'a>(
    backups: &'a [Backup],
    coverage: &Coverage,
    goal: &Goal,
    history: &History,
) -> Result<&'a Backup> {
    let fits = |backup: &&Backup| match goal {
        _ if !is_on(backup, history) => false,
        Goal::Time(at) => backup.ended_unix_ms <= *at,
        Goal::Lsn(at) => backup.stop <= *at,
        _ => true,
    };
    let Some(backup) = backups.iter().rev().find(fits) else {
        let first = backups.iter().find(|backup| is_on(backup, history));
        return Err(Error::Unreachable(match first {
            _ if backups.is_empty() => {
                "there is no backup yet: make one with `sempre backup run`".to_owned()
            }
            None => format!(
                "no backup is from before timeline {} left the others: `--timeline` names another one",
                history.timeline
            ),
            Some(first) => format!(
                "that is before the first backup: what can be restored begins at {} ({})",
                // Rounded up, so that the printed time is a valid target.
                show_time(first.ended_unix_ms.next_multiple_of(1000)),
                first.stop
            ),
        }));
    };
    let reach = coverage.reach(backup.start, history);
    let needed = match goal {
        Goal::Lsn(at) => backup.stop.max(*at),
        _ => backup.stop,
    };
    if reach < needed {
        return Err(Error::Unreachable(format!(
            "the WAL behind backup {} goes up to {reach} only, {needed} is needed: it has a gap, or was not archived",
            backup.id
        )));
    }
    Ok(backup)
}

pub(crate) fn show_time(unix_ms: u64) -> String {
    let at = i128::from(unix_ms) * 1_000_000;
    let at = time::OffsetDateTime::from_unix_timestamp_nanos(at);
    let format =
        time::macros::format_description!("[year]-[month]-[day] [hour]:[minute]:[second]Z");
    at.ok().and_then(|at| at.format(format).ok()).unwrap_or_else(|| format!("{unix_ms} ms"))
}

#[cfg(test)]
pub(crate) mod tests;
