//! Finds the segments of a timeline in a bucket without listing all of them.
//!
//! S3 lists only forward, 1,000 keys for each request. The keys of segments sort by their numbers, so
//! a listing can begin at any number. That allows a search for the end, and concurrent requests.

use super::names::{self, OPEN_WAL, WAL};
use crate::{
    Listed, Result, S3,
    store::{Depth, PAGE_KEYS, Page},
    task::{REQUESTS_AT_ONCE, concurrently},
};
use sempre_model::Timeline;

/// A listing has at least this many of the last segments of each timeline.
pub(super) const LAST_SEGMENTS: u64 = 16;
/// The number of positions that a round of the search tries concurrently.
const PROBES: u64 = 8;

/// The complete or the partial segments of one timeline.
#[derive(Clone, Copy)]
pub(super) struct Segments<'a> {
    s3: &'a S3,
    root: &'static str,
    timeline: Timeline,
}

impl<'a> Segments<'a> {
    pub fn complete(s3: &'a S3, timeline: Timeline) -> Self {
        Self { s3, root: WAL, timeline }
    }

    pub fn partial(s3: &'a S3, timeline: Timeline) -> Self {
        Self { s3, root: OPEN_WAL, timeline }
    }

    /// The first `count` entries from segment `first` on.
    pub async fn page(self, first: u64, count: usize) -> Result<Page> {
        let directory = names::directory(self.root, self.timeline);
        // `~` sorts after everything that can follow a number in a key.
        let after = first.checked_sub(1).map(|before| format!("{directory}{before:016X}~"));
        let depth = if self.root == WAL { Depth::Objects } else { Depth::Prefixes };
        self.s3.page(&directory, after.as_deref(), count, depth).await
    }

    fn number(self, listed: &Listed) -> Option<u64> {
        names::parse_key(&listed.key, self.root).map(|(_, number, _)| number)
    }

    fn last_number(self, page: &Page) -> Option<u64> {
        page.entries.iter().rev().find_map(|listed| self.number(listed))
    }

    /// The number of a segment from `first` on.
    async fn any_from(self, first: u64) -> Result<Option<u64>> {
        Ok(self.last_number(&self.page(first, 1).await?))
    }

    /// Where a listing must begin to have segment `from` and the last segments.
    pub async fn start(self, from: u64) -> Result<u64> {
        let is_far_from_end = match from.checked_add(LAST_SEGMENTS) {
            Some(later) => from == 0 || self.any_from(later).await?.is_some(),
            None => false,
        };
        if is_far_from_end {
            return Ok(from);
        }
        Ok(from.min(self.near_end().await?.saturating_sub(LAST_SEGMENTS)))
    }

    /// A number that is not after the last segment, and usually close to it.
    async fn near_end(self) -> Result<u64> {
        let first = self.page(0, LAST_SEGMENTS as usize).await?;
        let Some(mut low) = self.last_number(&first).filter(|_| !first.is_last) else {
            return Ok(0);
        };
        let mut high = None;
        while let Some(probes) = probes(low, high) {
            let found = concurrently(probes.iter().map(|probe| self.any_from(*probe))).await?;
            for (probe, found) in probes.into_iter().zip(found) {
                match found {
                    Some(number) => low = low.max(number),
                    None => high = Some(high.map_or(probe, |high| probe.min(high))),
                }
            }
        }
        Ok(low)
    }

    /// All entries from segment `first` on.
    pub async fn list(self, first: u64) -> Result<Vec<Listed>> {
        let (mut all, mut next, mut pages_at_once) = (Vec::new(), first, 1);
        loop {
            let starts =
                (0..pages_at_once).map(|page| next.saturating_add((page * PAGE_KEYS) as u64));
            let starts: Vec<u64> = starts.collect();
            let pages =
                concurrently(starts.iter().map(|start| self.page(*start, PAGE_KEYS))).await?;
            for (start, page) in starts.into_iter().zip(pages) {
                // A page has fewer segments than keys if some are stored twice.
                if start > next {
                    break;
                }
                let last = self.last_number(&page).filter(|_| !page.is_last);
                all.extend(page.entries.into_iter().filter(|l| self.number(l) >= Some(next)));
                match last.and_then(|last| last.checked_add(1)) {
                    Some(after) => next = next.max(after),
                    None => return Ok(all),
                }
            }
            pages_at_once = (pages_at_once * 4).min(REQUESTS_AT_ONCE);
        }
    }
}

/// The numbers to try next, if segment `low` exists and none from `high` on. None ends the search.
fn probes(low: u64, high: Option<u64>) -> Option<Vec<u64>> {
    let Some(high) = high else {
        return (0..PROBES).map(|step| low.checked_add(LAST_SEGMENTS << (3 * step))).collect();
    };
    let width = high.saturating_sub(low);
    let step = width / (PROBES + 1);
    (width > LAST_SEGMENTS).then(|| (1..=PROBES).map(|probe| low + probe * step).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_ends_near_the_last_segment_after_few_rounds() {
        for last in [20, 33, 999, 200_000, 40_000_000] {
            let (mut low, mut high, mut rounds) = (16, None, 0);
            while let Some(tried) = probes(low, high) {
                low = tried.iter().copied().filter(|n| *n <= last).max().unwrap_or(low);
                high = tried.iter().copied().find(|n| *n > last).or(high);
                rounds += 1;
            }
            assert!(last - low <= LAST_SEGMENTS && rounds <= 10, "{last}: {low} in {rounds}");
        }
    }
}
