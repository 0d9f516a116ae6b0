//! MySQL's GTID sets.
//!
//! `3e11fa47-...:1-250:252` lists transactions of the server with that UUID. Sets have neither an
//! order nor timelines. So the primary of each generation first commits an empty marker transaction
//! ([`marker`]), whose GTID encodes the generation and the number of transactions so far. The
//! timeline history is thus replicated with the set.

use crate::{Error, Result};
use std::{collections::BTreeMap, fmt, str::FromStr};

/// The UUID of marker transactions.
const MARKER_UUID: &str = "73656d70-7265-4000-8000-000000000000";
/// The low bits of a marker's number hold the transaction count, and the high bits the generation.
const COUNT_BITS: u32 = 43;
/// The highest generation that fits, because MySQL's transaction numbers have 63 bits.
pub const GENERATION_MAX: u64 = (1 << (63 - COUNT_BITS)) - 1;

/// A GTID set: sorted, disjoint, inclusive intervals for each server UUID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(BTreeMap<String, Vec<(u64, u64)>>);

/// The GTID of a generation's first transaction, which is transaction number `count` overall.
pub fn marker(generation: u64, count: u64) -> String {
    format!("{MARKER_UUID}:{}", generation << COUNT_BITS | count)
}

impl Set {
    /// The number of transactions.
    pub fn count(&self) -> u64 {
        let counts = self.0.values().flatten().map(|(first, last)| last - first + 1);
        counts.fold(0, u64::saturating_add)
    }

    /// The number of marker transactions.
    pub(crate) fn markers(&self) -> u64 {
        self.0.get(MARKER_UUID).into_iter().flatten().map(|(first, last)| last - first + 1).sum()
    }

    /// Adds a transaction. `server` is a UUID in lower case, with `:TAG` if the GTID has a tag.
    pub fn insert(&mut self, server: &str, number: u64) {
        match self.0.get_mut(server).and_then(|intervals| intervals.last_mut()) {
            Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
            _ => {
                self.0.entry(server.to_owned()).or_default().push((number, number));
                *self = std::mem::take(self).in_order();
            }
        }
    }

    /// The intervals of each server, as [`Self::insert`] names it.
    pub fn intervals(&self) -> &BTreeMap<String, Vec<(u64, u64)>> {
        &self.0
    }

    /// The last transaction number of a server, or 0.
    pub fn last_of(&self, server: &str) -> u64 {
        self.0.get(server).and_then(|intervals| intervals.last()).map_or(0, |(_, last)| *last)
    }

    /// This set without the transactions of `server` after number `last`.
    pub fn without_after(mut self, server: &str, last: u64) -> Self {
        if let Some(intervals) = self.0.get_mut(server) {
            intervals.retain(|(first, _)| *first <= last);
            intervals.iter_mut().for_each(|(_, end)| *end = last.min(*end));
        }
        self.0.retain(|_, intervals| !intervals.is_empty());
        self
    }

    /// The transactions of this set that `other` lacks.
    pub fn without(&self, other: &Set) -> Set {
        let mut rest = self.clone();
        for (server, intervals) in &mut rest.0 {
            for &(from, to) in other.0.get(server).into_iter().flatten() {
                let parts = intervals.iter().flat_map(|&(first, last)| {
                    let before = (first < from).then(|| (first, last.min(from - 1)));
                    before.into_iter().chain((last > to).then(|| (first.max(to + 1), last)))
                });
                *intervals = parts.collect();
            }
        }
        rest.0.retain(|_, intervals| !intervals.is_empty());
        rest
    }

    /// The sum of each server's last number, and how many lower numbers are missing. Markers are
    /// excluded.
    pub fn reach(&self) -> (u64, u64) {
        let (mut last, mut count) = (0_u64, 0_u64);
        for (_, intervals) in self.0.iter().filter(|(server, _)| server.as_str() != MARKER_UUID) {
            last = last.saturating_add(intervals.last().map_or(0, |(_, end)| *end));
            let own = intervals.iter().map(|(first, end)| end - first + 1).sum();
            count = count.saturating_add(own);
        }
        (last, last - count)
    }

    /// Whether this set is a subset of `other`.
    pub fn is_within(&self, other: &Set) -> bool {
        self.0.iter().all(|(server, intervals)| {
            let theirs = other.0.get(server).map_or(&[][..], Vec::as_slice);
            intervals
                .iter()
                .all(|(a, b)| theirs.iter().any(|(first, last)| first <= a && b <= last))
        })
    }

    /// The number of the last transaction on each timeline. Transactions before the first marker
    /// are on timeline 0.
    pub fn ends(&self) -> BTreeMap<u32, u64> {
        // Adjacent markers belong to the same generation.
        let markers = self.0.get(MARKER_UUID).into_iter().flatten().map(|(first, _)| *first);
        let mut ends = BTreeMap::new();
        let mut timeline = 0;
        for marker in markers {
            let before = (marker & ((1 << COUNT_BITS) - 1)).saturating_sub(1);
            if before > 0 {
                ends.insert(timeline, before);
            }
            timeline = (marker >> COUNT_BITS) as u32;
        }
        if self.count() > 0 {
            ends.insert(timeline, self.count());
        }
        ends
    }

    fn in_order(mut self) -> Self {
        for intervals in self.0.values_mut() {
            intervals.sort_unstable();
            let mut joined: Vec<(u64, u64)> = Vec::with_capacity(intervals.len());
            for (first, last) in intervals.drain(..) {
                match joined.last_mut() {
                    Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                    _ => joined.push((first, last)),
                }
            }
            *intervals = joined;
        }
        self
    }
}

impl FromStr for Set {
    type Err = Error;

    /// Parses `gtid_executed`, or `gtid_owned`, which appends `#` and a thread id to each GTID.
    /// Comma-separated sets are merged.
    fn from_str(text: &str) -> Result<Self> {
        let mut found = Self::default();
        for part in text.split([',', '\n']).map(str::trim).filter(|part| !part.is_empty()) {
            let bad = || Error::Connection(format!("`{part}` is not a valid GTID set"));
            let (uuid, rest) = part.split_once(':').ok_or_else(bad)?;
            let mut server = uuid.to_ascii_lowercase();
            for item in rest.split(':') {
                let item = item.split('#').next().unwrap_or_default().trim();
                if item.is_empty() {
                    return Err(bad());
                }
                if !item.starts_with(|c: char| c.is_ascii_digit()) {
                    // A tag: the following intervals are counted separately.
                    server = format!("{}:{item}", uuid.to_ascii_lowercase());
                    continue;
                }
                let (first, last) = item.split_once('-').unwrap_or((item, item));
                let (first, last) = first.parse().ok().zip(last.parse().ok()).ok_or_else(bad)?;
                if first == 0 || last < first {
                    return Err(bad());
                }
                found.0.entry(server.clone()).or_default().push((first, last));
            }
        }
        Ok(found.in_order())
    }
}

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (server, intervals)) in self.0.iter().enumerate() {
            write!(f, "{}{server}", if index > 0 { "," } else { "" })?;
            for (first, last) in intervals {
                match first == last {
                    true => write!(f, ":{first}")?,
                    false => write!(f, ":{first}-{last}")?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn set(text: &str) -> Set {
        text.parse().unwrap()
    }

    #[test]
    fn difference_splits_and_removes_intervals() {
        let all = set(&format!("{A}:1-9:12"));
        assert_eq!(all.without(&set(&format!("{A}:1:4-5:9-20"))), set(&format!("{A}:2-3:6-8")));
        assert_eq!(all.without(&all), Set::default());
    }

    #[test]
    fn gtid_sets_are_parsed_merged_and_compared() {
        let all = set(&format!("{A}:1-5:7,\n{A}:tag:1-2"));
        assert_eq!((all.count(), all.last_of(A), all.last_of("x")), (8, 7, 0));
        assert_eq!(set(&all.to_string()), all);
        assert!(set(&format!("{A}:2-3")).is_within(&all) && Set::default().is_within(&all));
        assert!(!set(&format!("{A}:5-7")).is_within(&all), "6 is missing");
        assert!(!set(&format!("{A}:tag:3")).is_within(&all));
        assert_eq!(set(&format!("{A}:6#12:8#13,{all}")), set(&format!("{A}:1-8:tag:1-2")));
        for odd in ["1-5", "x:", &format!("{A}:5-1"), &format!("{A}:0"), &format!("{A}:1-x")] {
            assert!(odd.parse::<Set>().is_err(), "{odd}");
        }
    }

    #[test]
    fn later_transactions_of_one_server_are_removed() {
        let all = set(&format!("{A}:1-5:7-9,{}", marker(1, 1)));
        let without = |last| all.clone().without_after(A, last).count();
        assert_eq!([9, 8, 6, 5, 0].map(without), [9, 8, 6, 6, 1]);
        assert_eq!(all.clone().without_after("x", 0), all);
        assert_eq!(all.without_after(A, 0), set(&marker(1, 1)));
    }

    #[test]
    fn markers_encode_the_timeline_history() {
        let first = marker(1, 1);
        let second = marker(GENERATION_MAX, 101);
        let history = set(&format!("{first},{A}:1-99,{second},{A}:100"));
        assert_eq!(history.count(), 102);
        assert_eq!(history.ends(), [(1, 100), (GENERATION_MAX as u32, 102)].into());
        assert_eq!(set(&format!("{A}:1-9")).ends(), [(0, 9)].into());
        let adopted = set(&format!("{A}:1-9,{}", marker(1, 10)));
        assert_eq!(adopted.ends(), [(0, 9), (1, 10)].into());
    }
}
