//! Measures how old the data on a standby are, by its own clock.
//!
//! The commit time of the last replayed transaction cannot tell: it is also old when the primary
//! is idle, and it depends on two wall clocks.

use crate::Millis;
use sempre_model::Lsn;
use std::collections::VecDeque;

/// The most samples that are kept. Beyond it, the delay is underestimated as replay catches up.
const SAMPLES_MAX: usize = 16_384;

/// The size of a page of PostgreSQL's WAL.
const PAGE_BYTES: u64 = 8_192;
/// The longest record that may be taken for an incomplete one. A page image fits.
const RECORD_BYTES_MAX: u64 = 2 * PAGE_BYTES;

/// Whether the WAL up to `end` may lack only the rest of one record. The WAL writer flushes whole
/// pages, and an idle primary can leave the rest unflushed for 15 s.
pub fn ends_in_next_record(end: Lsn, replayed: Lsn) -> bool {
    end.0.is_multiple_of(PAGE_BYTES) && end.bytes_since(replayed) <= RECORD_BYTES_MAX
}

/// The WAL positions that are not replayed yet, and when each was first seen.
#[derive(Default)]
pub struct ReplayDelay {
    samples: VecDeque<(Millis, Lsn)>,
    /// When the primary's position was first known.
    since: Option<Millis>,
}

impl ReplayDelay {
    /// Notes that the next sample has the position of the primary.
    pub fn knows_primary(&mut self, now: Millis) {
        self.since.get_or_insert(now);
    }

    /// Whether WAL of unknown age is not replayed yet.
    pub fn has_initial_backlog(&self) -> bool {
        let oldest = self.samples.front().map(|(seen, _)| *seen);
        oldest.is_some_and(|seen| self.since.is_none_or(|since| seen <= since))
    }

    /// Takes the known end of WAL and the replay position. Returns the delay, ms.
    pub fn sample(&mut self, end: Lsn, replayed: Lsn, now: Millis) -> u64 {
        // After a failover, the old primary's last WAL may never arrive.
        self.samples.retain(|(_, lsn)| replayed < *lsn && *lsn <= end);
        let newest = self.samples.back().map_or(replayed, |(_, lsn)| *lsn);
        if end > newest && self.samples.len() < SAMPLES_MAX {
            self.samples.push_back((now, end));
        }
        self.samples.front().map_or(0, |(seen, _)| now.saturating_sub(*seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_rest_before_a_page_boundary_may_be_an_incomplete_record() {
        let end = 100 * PAGE_BYTES;
        assert!(ends_in_next_record(Lsn(end), Lsn(end - 5_000)));
        assert!(!ends_in_next_record(Lsn(end + 8), Lsn(end - 5_000)));
        assert!(!ends_in_next_record(Lsn(end), Lsn(end - 50_000)));
    }

    #[test]
    fn initial_backlog_ends_at_the_first_known_position_of_the_primary() {
        let mut delay = ReplayDelay::default();
        delay.sample(Lsn(10), Lsn(10), 0);
        for (end, replayed, now, has_backlog) in
            [(900, 10, 100, true), (950, 899, 200, true), (990, 900, 300, false)]
        {
            delay.knows_primary(now);
            delay.sample(Lsn(end), Lsn(replayed), now);
            assert_eq!(delay.has_initial_backlog(), has_backlog, "at {now}");
        }
    }

    #[test]
    fn delay_is_the_age_of_the_oldest_wal_that_is_not_replayed() {
        let mut delay = ReplayDelay::default();
        assert_eq!(delay.sample(Lsn(10), Lsn(10), 0), 0);
        assert_eq!(delay.sample(Lsn(20), Lsn(10), 60_000), 0, "the primary was idle");
        assert_eq!(delay.sample(Lsn(30), Lsn(10), 61_000), 1_000);
        assert_eq!(delay.sample(Lsn(40), Lsn(20), 65_000), 4_000);
        assert_eq!(delay.sample(Lsn(25), Lsn(25), 70_000), 0, "a failover discarded the rest");
    }
}
