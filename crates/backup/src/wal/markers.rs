//! Lists WAL in a bucket with many delete markers.
//!
//! With versioning, each deleted part of a partial segment leaves a marker, and Object Lock keeps it
//! for the retention period. A listing returns no marker, but the store reads each one that it
//! passes. So this listing takes the timelines from their histories, and begins to look for partial
//! segments after the complete ones.

use super::{
    list::{Keys, WalList, timelines_under},
    names::{self, WAL},
    search::{LAST_SEGMENTS, Segments},
};
use crate::{Listed, Result, S3, task::concurrently};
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
    let s3 = &s3.with_scan_time(if from == u64::MAX { Duration::ZERO } else { LONG_SCAN });
    // An archiver stores the history of a timeline before its WAL. The first timeline has none.
    let mut timelines = BTreeSet::from([Timeline(1)]);
    timelines.extend(histories.histories.iter().chain(&with_segments).copied());
    // Retention leaves only markers of an old timeline. They end where the oldest remaining one begins.
    let (oldest, trimmed) = match with_segments.first() {
        Some(&oldest) => {
            let page = Segments::complete(s3, oldest).page(0, 1).await?;
            let number = page.entries.iter().find_map(number_of).unwrap_or(0);
            (oldest, from.min(number.saturating_sub(LAST_SEGMENTS)))
        }
        None => (Timeline(0), 0),
    };
    let resumed = histories.resumed.map(|(_, timeline)| timeline);
    let listings = timelines.into_iter().map(|timeline| {
        let is_replaced = timeline < oldest && Some(timeline) != resumed;
        timeline_keys(s3, timeline, from, is_replaced.then_some(trimmed))
    });
    Ok(Keys::join(concurrently(listings).await?))
}

/// `trimmed` is the first segment to list of a timeline that has no complete ones.
async fn timeline_keys(
    s3: &S3,
    timeline: Timeline,
    from: u64,
    trimmed: Option<u64>,
) -> Result<Keys> {
    let segments = Segments::complete(s3, timeline);
    let (first, first_partial) = match trimmed {
        Some(first) => (first, first),
        None => {
            let first = segments.start(from).await?;
            complete_run(&segments.list(first).await?, from).unwrap_or((first, first))
        }
    };
    let partial = Segments::partial(s3, timeline).list(first_partial).await?;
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
