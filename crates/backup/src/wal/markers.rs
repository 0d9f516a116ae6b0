//! Lists WAL in a bucket with many delete markers.
//!
//! With versioning, each deleted part of a partial segment leaves a marker, and Object Lock keeps it
//! for the retention period. A listing returns no marker, but the store reads each one that it
//! passes. So this listing takes the timelines from their histories, and begins to look for partial
//! segments after the complete ones.
//!
//! Besides those of complete segments, it omits only partial segments before the requested one:
//!
//! - Those before a complete segment of the same timeline. They cannot be its end.
//! - Those of a timeline without complete segments that lie far before all complete segments of a
//!   newer one. Retention has removed that timeline, or it has no backup and a gap follows it. A
//!   primary that resumes it stores a marker first, and the timeline is then listed in full.

use super::{
    list::{Keys, WalList, timeline_of, timelines_under},
    names::{self, OPEN_WAL, WAL},
    search::{LAST_SEGMENTS, Segments},
};
use crate::{
    Listed, Result, S3,
    store::{Depth, PAGE_KEYS},
    task::concurrently,
};
use sempre_model::Timeline;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A listing from the oldest partial segment on is abandoned after this time, because a failover may
/// be waiting for it. That listing is tried first, because it takes fewer requests.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// The additional time for a page of a listing that cannot avoid the markers, as that of retention.
const LONG_SCAN: Duration = Duration::from_secs(1800);

/// The keys from segment `from` on, and the last ones of every timeline.
pub(super) async fn keys(s3: &S3, histories: &WalList, from: u64) -> Result<Keys> {
    let with_segments = timelines_under(s3, WAL).await?;
    // An archiver stores the history of a timeline before its WAL. The first timeline has none.
    let mut timelines = BTreeSet::from([Timeline(1)]);
    let resumed = histories.resumed.map(|(_, timeline)| timeline);
    timelines.extend(histories.histories.iter().chain(&with_segments).copied().chain(resumed));
    // The newest history may have been lost. An archiver stores those of ancestors again.
    let newest = timelines.last().copied().unwrap_or(Timeline(1));
    timelines.extend(partial_timelines_after(s3, newest).await?);
    // Retention leaves only markers of an old timeline. They end where the oldest remaining one begins.
    let (oldest, trimmed) = match with_segments.first() {
        Some(&oldest) => {
            let page = Segments::complete(s3, oldest).page(0, 1).await?;
            let number = page.entries.iter().find_map(number_of).unwrap_or(0);
            (oldest, from.min(number.saturating_sub(LAST_SEGMENTS)))
        }
        None => (Timeline(0), 0),
    };
    let listings = timelines.into_iter().map(|timeline| {
        let is_replaced = timeline < oldest && Some(timeline) != resumed;
        let copied = histories.copied.get(&timeline).map_or(u64::MAX, |(next, _)| *next);
        timeline_keys(s3, timeline, from, is_replaced.then_some(trimmed), copied)
    });
    Ok(Keys::join(concurrently(listings).await?))
}

/// The timelines after `known` that have partial segments.
async fn partial_timelines_after(s3: &S3, known: Timeline) -> Result<Vec<Timeline>> {
    let after = format!("{}~", names::directory(OPEN_WAL, known));
    let page = s3.page(OPEN_WAL, Some(after.as_str()), PAGE_KEYS, Depth::Prefixes).await?;
    Ok(page.entries.iter().filter_map(|listed| timeline_of(&listed.key, OPEN_WAL)).collect())
}

/// `trimmed` is the first segment to list of a timeline that has no complete ones. From segment
/// `copied` on, readers of a copy ignore the complete segments and need the partial ones.
async fn timeline_keys(
    s3: &S3,
    timeline: Timeline,
    from: u64,
    trimmed: Option<u64>,
    copied: u64,
) -> Result<Keys> {
    let segments = Segments::complete(s3, timeline);
    let (first, first_partial) = match trimmed {
        Some(first) => (first, first),
        None => {
            let first = segments.start(from).await?;
            let mut complete = segments.list(first).await?;
            complete.retain(|listed| number_of(listed).is_some_and(|number| number < copied));
            complete_run(&complete, from).unwrap_or((first, first))
        }
    };
    let patient = s3.with_scan_time(if from == u64::MAX { Duration::ZERO } else { LONG_SCAN });
    let partial = Segments::partial(&patient, timeline).list(first_partial).await?;
    // A segment may have been completed meanwhile.
    let complete = segments.list(first).await?;
    let listed_from = BTreeMap::from_iter((first > 0).then_some((timeline, first)));
    Ok(Keys { partial, complete, listed_from })
}

fn number_of(listed: &Listed) -> Option<u64> {
    names::parse_key(&listed.key, WAL).map(|(_, number, _)| number)
}

/// The first of these complete segments, and the next one that is missing. None if a partial segment
/// before the missing one can matter: retention removes them all, `from` may ask for an earlier one,
/// and a segment that was stored ahead follows one.
fn complete_run(complete: &[Listed], from: u64) -> Option<(u64, u64)> {
    let first = number_of(complete.first().filter(|listed| !names::is_ahead(&listed.key))?)?;
    let numbers = complete.iter().filter_map(number_of);
    let missing = numbers.fold(first, |next, number| next + u64::from(number == next));
    (from > 0 && first <= from).then_some((first, missing))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SegmentName;

    #[test]
    fn partial_segments_are_skipped_only_up_to_the_first_missing_segment() {
        let name = |number| SegmentName { timeline: Timeline(1), number };
        let (whole, ahead) = (|n| names::whole(name(n)), |n| names::ahead(name(n)));
        for (keys, from, run) in [
            (vec![whole(5), whole(6), ahead(6), ahead(7)], u64::MAX, Some((5, 8))),
            (vec![whole(5), ahead(7), ahead(8)], u64::MAX, Some((5, 6))),
            (vec![whole(5), whole(6)], 5, Some((5, 7))),
            (vec![whole(5), whole(6)], 4, None),
            (vec![whole(0), whole(1)], 0, None),
            (vec![ahead(5), whole(6)], u64::MAX, None),
            (vec![], u64::MAX, None),
        ] {
            let listed = |key: &String| Listed { key: key.clone(), bytes: 1, written_unix_ms: 0 };
            let complete = Vec::from_iter(keys.iter().map(listed));
            assert_eq!(complete_run(&complete, from), run, "{keys:?} from {from}");
        }
    }
}
