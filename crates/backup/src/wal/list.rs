//! Lists archived WAL. A listing covers the segments from a given number on, and the last segments
//! of every timeline, so that its cost does not grow with the age of the repository.

use super::{
    markers,
    names::{self, HISTORIES, OPEN_WAL, SegmentName, WAL},
    search::{LAST_SEGMENTS, Segments},
    writer::UPLOADS_MAX,
};
use crate::{
    Listed, Repository, Result, S3,
    store::{Depth, Page, Recent},
    task::concurrently,
};
use sempre_model::{Lsn, Timeline};
use std::collections::{BTreeMap, BTreeSet};

/// A bucket with fewer segments than this is listed in full, which takes fewer requests.
const FEW_SEGMENTS: usize = 200;

/// The WAL that a repository has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalList {
    /// The complete segments of each timeline: their numbers, and when they were stored in ms since
    /// 1970.
    pub whole: BTreeMap<Timeline, BTreeMap<u64, u64>>,
    /// The incomplete segments that have partial objects.
    pub open: BTreeSet<SegmentName>,
    /// The segment at which the listing of a timeline begins, if earlier ones may exist.
    pub listed_from: BTreeMap<Timeline, u64>,
    /// The timelines whose last segments are omitted, because an earlier upload has not ended.
    pub unconfirmed: BTreeSet<Timeline>,
    /// The size of the listed complete segments in the repository.
    pub stored_bytes: u64,
    /// When a partial object of each timeline was last appended to, ms since 1970.
    pub appended_unix_ms: BTreeMap<Timeline, u64>,
    /// The timelines that have a history file.
    pub histories: BTreeSet<Timeline>,
    /// The newest generation that resumed an older timeline, and that timeline.
    pub resumed: Option<(u64, Timeline)>,
    /// The timelines to which the archived WAL of their ancestors does not lead.
    pub detached: BTreeSet<Timeline>,
    /// Before this position, retention has kept only the WAL that makes a backup consistent.
    pub trimmed: Lsn,
    /// The segment size, if the keys of partial objects determine it.
    pub segment_bytes: Option<u64>,
    /// In a copy, the segment and the time up to which each timeline was copied. The times of its
    /// objects are later, and would overstate what it can restore.
    pub copied: BTreeMap<Timeline, (u64, u64)>,
}

/// The keys of a listing.
#[derive(Default)]
pub(super) struct Keys {
    /// The partial objects. On S3, the prefix of each segment that has some.
    pub partial: Vec<Listed>,
    pub complete: Vec<Listed>,
    pub listed_from: BTreeMap<Timeline, u64>,
}

impl Keys {
    /// Joins the keys of several timelines.
    pub fn join(timelines: Vec<Self>) -> Self {
        let mut all = Self::default();
        for keys in timelines {
            all.partial.extend(keys.partial);
            all.complete.extend(keys.complete);
            all.listed_from.extend(keys.listed_from);
        }
        all
    }
}

impl Repository {
    /// Lists all archived WAL.
    pub async fn list_wal(&self) -> Result<WalList> {
        self.list_wal_from(0).await
    }

    /// Lists the last segments of every timeline.
    pub async fn list_wal_ends(&self) -> Result<WalList> {
        self.list_wal_from(u64::MAX).await
    }

    /// Lists the segments from this number on, and the last ones of every timeline.
    pub async fn list_wal_from(&self, from: u64) -> Result<WalList> {
        let Some(inventory) = &self.inventory else { return self.list_stored_wal(from).await };
        let mut list = self.list_stored_wal(from.max(inventory.end())).await?;
        inventory.complete(&mut list, from);
        Ok(list)
    }

    pub(super) async fn list_stored_wal(&self, from: u64) -> Result<WalList> {
        let Keys { mut partial, complete, listed_from } = self.wal_keys(from).await?;
        let mut list = self.add_histories(WalList { listed_from, ..WalList::default() }).await?;
        let limit = |timeline| list.copied.get(&timeline).copied().unwrap_or((u64::MAX, u64::MAX));
        let mut in_order = BTreeMap::new();
        for listed in complete {
            let Some((timeline, number, _)) = names::parse_key(&listed.key, WAL) else { continue };
            if number >= limit(timeline).0 {
                continue;
            }
            list.whole
                .entry(timeline)
                .or_default()
                .insert(number, listed.written_unix_ms.min(limit(timeline).1));
            list.stored_bytes += listed.bytes;
            if !names::is_ahead(&listed.key) {
                in_order.insert(timeline, number);
            }
        }
        // A store may still retain the partial objects of a complete segment. They need not be
        // read.
        let open = |key: &str| {
            let (timeline, number, start) = names::parse_key(key, OPEN_WAL)?;
            let is_whole = list.whole.get(&timeline).is_some_and(|w| w.contains_key(&number));
            let is_listed = list.listed_from.get(&timeline).is_none_or(|first| number >= *first);
            (is_listed && !is_whole).then_some((SegmentName { timeline, number }, start))
        };
        if self.store.as_s3().is_some() {
            list.open.extend(partial.iter().filter_map(|listed| Some(open(&listed.key)?.0)));
            let prefixes = Vec::from_iter(list.open.iter().copied().map(names::partials));
            partial = concurrently(prefixes.iter().map(|p| self.store.list(p))).await?.concat();
        }
        for listed in partial {
            let Some((segment, start)) = open(&listed.key) else { continue };
            list.open.insert(segment);
            list.segment_bytes =
                start.and_then(|at| segment_bytes(segment.number, at)).or(list.segment_bytes);
            let appended = list.appended_unix_ms.entry(segment.timeline).or_default();
            *appended = listed.written_unix_ms.max(*appended).min(limit(segment.timeline).1);
        }
        list.omit_unconfirmed(&in_order);
        Ok(list)
    }

    /// Partial objects are listed first, so that a segment which is completed meanwhile appears in
    /// one of the listings.
    pub(super) async fn wal_keys(&self, from: u64) -> Result<Keys> {
        if let Some(s3) = self.store.as_s3() {
            return match tokio::time::timeout(markers::SCAN_TIMEOUT, oldest_partials(s3)).await {
                Ok(oldest) => bucket_keys(s3, oldest?, from).await,
                Err(_) => markers::keys(s3, &self.list_histories().await?, from).await,
            };
        }
        let partial = self.store.list(OPEN_WAL).await?;
        let recent = Recent { from: format!("{from:016X}"), last: LAST_SEGMENTS as usize };
        let complete = self.store.list_recent(WAL, &recent).await?;
        let mut timelines: BTreeMap<Timeline, (u64, u64)> = BTreeMap::new();
        for (timeline, number, _) in complete.iter().filter_map(|l| names::parse_key(&l.key, WAL)) {
            timelines.entry(timeline).or_insert((number, 0)).1 += 1;
        }
        timelines.retain(|_, (_, count)| from > 0 && *count >= LAST_SEGMENTS);
        let firsts =
            timelines.into_iter().map(|(timeline, (first, _))| (timeline, first.min(from)));
        Ok(Keys { partial, complete, listed_from: firsts.collect() })
    }

    /// Lists the timelines and their markers, but no segment.
    pub async fn list_histories(&self) -> Result<WalList> {
        self.add_histories(WalList::default()).await
    }

    async fn add_histories(&self, mut list: WalList) -> Result<WalList> {
        for listed in self.store.list(HISTORIES).await? {
            list.histories.extend(names::parse_key(&listed.key, HISTORIES).map(|(t, ..)| t));
            if let Some((timeline, end)) = names::copied_of(&listed.key) {
                let known = list.copied.entry(timeline).or_default();
                *known = end.max(*known);
            }
            list.detached.extend(names::detached_of(&listed.key));
            list.resumed = list.resumed.max(names::resumed_of(&listed.key));
            list.trimmed = list.trimmed.max(names::trimmed_of(&listed.key).unwrap_or_default());
        }
        Ok(list)
    }
}

/// The timelines that have partial segments, and the first page of each.
type OldestPartials = (BTreeSet<Timeline>, Vec<Page>);

async fn oldest_partials(s3: &S3) -> Result<OldestPartials> {
    let timelines = timelines_under(s3, OPEN_WAL).await?;
    let first_page = |timeline: &Timeline| Segments::partial(s3, *timeline).page(0, FEW_SEGMENTS);
    let pages = concurrently(timelines.iter().map(first_page)).await?;
    Ok((timelines, pages))
}

async fn bucket_keys(s3: &S3, oldest: OldestPartials, from: u64) -> Result<Keys> {
    let (mut timelines, partial) = oldest;
    let complete = s3.page(WAL, None, FEW_SEGMENTS, Depth::Objects).await?;
    if complete.is_last && partial.iter().all(|page| page.is_last) {
        let partial = partial.into_iter().flat_map(|page| page.entries).collect();
        return Ok(Keys { partial, complete: complete.entries, ..Keys::default() });
    }
    timelines.extend(timelines_under(s3, WAL).await?);
    Ok(Keys::join(concurrently(timelines.iter().map(|t| timeline_keys(s3, *t, from))).await?))
}

async fn timeline_keys(s3: &S3, timeline: Timeline, from: u64) -> Result<Keys> {
    let first = Segments::complete(s3, timeline).start(from).await?;
    let partial = Segments::partial(s3, timeline).list(first).await?;
    let complete = Segments::complete(s3, timeline).list(first).await?;
    let listed_from = BTreeMap::from_iter((first > 0).then_some((timeline, first)));
    Ok(Keys { partial, complete, listed_from })
}

pub(super) async fn timelines_under(s3: &S3, root: &str) -> Result<BTreeSet<Timeline>> {
    let prefixes = s3.prefixes(root).await?;
    Ok(prefixes.iter().filter_map(|prefix| timeline_of(prefix, root)).collect())
}

/// The timeline of a prefix or a key below `root`.
pub(super) fn timeline_of(prefix: &str, root: &str) -> Option<Timeline> {
    Some(names::parse_key(prefix.trim_end_matches('/'), root)?.0)
}

impl WalList {
    /// Omits the segments that were stored ahead of one that is missing, at the end of a timeline.
    /// They were never acknowledged, because the writer first creates a later partial object.
    /// `in_order` has the last segment of each timeline that was not stored ahead.
    fn omit_unconfirmed(&mut self, in_order: &BTreeMap<Timeline, u64>) {
        for (timeline, whole) in &mut self.whole {
            let Some(&last) = whole.keys().next_back() else { continue };
            let open = self.open.iter().rfind(|name| name.timeline == *timeline);
            let confirmed = open.map(|name| name.number).max(in_order.get(timeline).copied());
            let first = last.saturating_sub(UPLOADS_MAX as u64 - 1).max(confirmed.unwrap_or(0));
            if let Some(missing) = (first..last).find(|number| !whole.contains_key(number)) {
                whole.retain(|number, _| *number < missing);
                self.unconfirmed.insert(*timeline);
            }
        }
        self.whole.retain(|_, whole| !whole.is_empty());
    }

    /// Whether retention has removed this range of WAL after a backup that ends at `stop`.
    pub fn is_trimmed(&self, (from, to): (Lsn, Lsn), stop: Lsn) -> bool {
        stop <= from && to <= self.trimmed
    }
}

/// The segment size, among those that PostgreSQL supports, at which segment `number` contains this
/// position.
fn segment_bytes(number: u64, at: Lsn) -> Option<u64> {
    (20..=30).map(|power| 1 << power).find(|bytes| number > 0 && at.0 / bytes == number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_segment_key_determines_the_segment_size() {
        for bytes in [1 << 20, 4 << 20, 16 << 20, 1 << 30] {
            for at in [bytes, 3 * bytes + 4096, 1000 * bytes - 1] {
                assert_eq!(segment_bytes(at / bytes, Lsn(at)), Some(bytes));
            }
        }
        assert_eq!(segment_bytes(0, Lsn(5)), None);
    }

    #[test]
    fn only_unacknowledged_segments_after_a_missing_one_are_omitted() {
        let timeline = Timeline(1);
        for (stored, in_order, open, last) in [
            (vec![10, 11, 13, 14], Some(10), None, Some(11)),
            (vec![10, 11, 13, 14], Some(10), Some(12), Some(11)),
            (vec![10, 11, 12, 13], Some(10), None, Some(13)),
            (vec![11, 12], None, None, None),
            // A later object shows that the missing segment is a gap.
            (vec![10, 11, 13, 14], Some(10), Some(15), Some(14)),
            (vec![10, 11, 13, 14], Some(13), None, Some(14)),
            (vec![10, 12, 13, 14, 15, 16, 17, 18, 19], Some(10), None, Some(19)),
        ] {
            let mut list = WalList::default();
            list.whole.insert(timeline, stored.iter().map(|number| (*number, 0)).collect());
            list.open.extend(open.map(|number| SegmentName { timeline, number }));
            list.omit_unconfirmed(&BTreeMap::from_iter(in_order.map(|n| (timeline, n))));
            let found = list.whole.get(&timeline).and_then(|whole| whole.keys().next_back());
            assert_eq!(found.copied(), last, "{stored:?} {in_order:?} {open:?}");
            assert_eq!(list.unconfirmed.is_empty(), last == stored.last().copied());
        }
    }
}
