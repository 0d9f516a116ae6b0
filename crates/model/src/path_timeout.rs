//! Adaptive timeout for declaring a network path down.
//!
//! Traffic must leave a dead network within a fraction of a second. A lossy network has gaps of the
//! same length, and traffic must not leave it at each gap. That would cut connections that TCP is
//! about to recover, and their replacements would start over on a network that is no better. The
//! two cases differ only afterwards: a dead network does not recover within a second. So a gap that
//! ended is remembered for a while, and raises the timeout.
//!
//! A gap says something about a path only if another path kept delivering. When all paths stop
//! together, the peer or this member was busy.
//!
//! When all paths lose packets, each delivers briefly while another does not, and switching between
//! them gains nothing. So a path with repeated gaps must deliver for longer before it is preferred.
//!
//! After an outage of all paths, they recover at different times. The first to recover says nothing
//! about the others, so client sessions get time to continue where they are.

/// A longer gap is an outage, not packet loss, and does not raise the timeout, ms.
const LOSSY_MAX_MS: u64 = 1_500;
/// The timeout is this multiple of the longest remembered gap.
const TIMES: u64 = 2;
/// How long gaps are remembered after the last one, ms.
const REMEMBERED_MS: u64 = 30_000;
/// A path without a gap for this many base timeouts is healthy, whatever its history.
const SOUND_AFTER: u64 = 10;
/// A path that is silent for this many base timeouts is worse than any path that delivers.
const WORST_AFTER: u64 = 20;
/// The time that the paths get to recover after an outage of all, ms. A lost ARP request and a lost
/// SYN are each repeated after one second.
const RECOVERY_MS: u64 = 2_500;

/// The recent message history of one network path. Times are ms of one monotonic clock. `usual_ms`
/// is the base timeout, which applies to a path without remembered gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathTimeout {
    /// The time of the last message, and the end of the last gap of at least the base timeout.
    spoke: Option<(u64, u64)>,
    /// The end of the last gap that came close to the base timeout.
    even_since_ms: u64,
    /// The longest remembered gap, and the end of the last such gap.
    longest_ms: u64,
    silent_until_ms: u64,
    /// The number of gaps since the path was healthy, regardless of the other paths.
    lapses: u64,
    /// The end of the last gap at which no other path delivered either.
    outage_until_ms: Option<u64>,
}

impl PathTimeout {
    /// Records a message. `others`: another path to the same member is [`PathTimeout::steady`].
    pub fn speaks(&mut self, others: bool, usual_ms: u64, now_ms: u64) {
        let Some((last_ms, since_ms)) = self.spoke else {
            self.spoke = Some((now_ms, now_ms));
            self.even_since_ms = now_ms;
            return;
        };
        let silence_ms = now_ms.saturating_sub(last_ms);
        if silence_ms * 3 > usual_ms * 2 {
            self.even_since_ms = now_ms;
        }
        if silence_ms < usual_ms {
            self.spoke = Some((now_ms, since_ms));
            return;
        }
        let was_sound = last_ms.saturating_sub(since_ms) >= usual_ms * SOUND_AFTER;
        self.lapses = if was_sound { 1 } else { (self.lapses + 1).min(SOUND_AFTER) };
        self.spoke = Some((now_ms, now_ms));
        if !others {
            self.outage_until_ms = Some(now_ms);
        }
        if others && silence_ms <= LOSSY_MAX_MS.max(usual_ms) {
            self.longest_ms = self.remembered(now_ms).max(silence_ms);
            self.silent_until_ms = now_ms;
        }
    }

    /// The time since the last message, ms. `None` if there was no message.
    pub fn silent_ms(&self, now_ms: u64) -> Option<u64> {
        self.spoke.map(|(last_ms, _)| now_ms.saturating_sub(last_ms))
    }

    /// Whether the path delivers messages and has done so for at least the base timeout.
    pub fn steady(&self, usual_ms: u64, now_ms: u64) -> bool {
        self.spoke.is_some_and(|(last_ms, since_ms)| {
            now_ms.saturating_sub(last_ms) < usual_ms && now_ms.saturating_sub(since_ms) >= usual_ms
        })
    }

    /// Whether this path delivers while `other`, a path to the same member, is silent.
    ///
    /// After either member was briefly stalled, all paths were silent, and one resumes before the
    /// others. So this path must have delivered regularly throughout, or for much longer on a host
    /// that is always busy. The more gaps it had itself, the longer it must have delivered.
    pub fn outlives(&self, other: &Self, usual_ms: u64, now_ms: u64) -> bool {
        let even = now_ms.saturating_sub(self.even_since_ms) >= usual_ms;
        let silent_for = |times| other.silent_ms(now_ms).is_none_or(|ms| ms >= usual_ms * times);
        let spoken_ms = self.spoke.map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms));
        let is_better = spoken_ms >= usual_ms * self.lapses || silent_for(WORST_AFTER);
        self.steady(usual_ms, now_ms) && (even || silent_for(3)) && is_better
    }

    /// Whether this silent path may still be recovering from an outage of `all` paths to its member.
    pub fn may_recover<'a>(
        &self,
        all: impl IntoIterator<Item = &'a Self>,
        usual_ms: u64,
        now_ms: u64,
    ) -> bool {
        let mut outages = all.into_iter().filter_map(|path| path.outage_until_ms);
        self.silent_ms(now_ms).is_some_and(|silent_ms| silent_ms < usual_ms * WORST_AFTER)
            && outages.any(|until_ms| now_ms.saturating_sub(until_ms) < RECOVERY_MS)
    }

    /// Whether the current gap exceeds the adaptive timeout.
    pub fn over(&self, usual_ms: u64, now_ms: u64) -> bool {
        let limit_ms = usual_ms.max(self.remembered(now_ms) * TIMES);
        self.silent_ms(now_ms).is_some_and(|silent_ms| silent_ms >= limit_ms)
    }

    fn remembered(&self, now_ms: u64) -> u64 {
        match now_ms.saturating_sub(self.silent_until_ms) < REMEMBERED_MS {
            true => self.longest_ms,
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL_MS: u64 = 300;

    fn received(others: bool, times: &[u64]) -> PathTimeout {
        let mut path = PathTimeout::default();
        times.iter().for_each(|at| path.speaks(others, USUAL_MS, *at));
        path
    }

    #[test]
    fn recovered_gap_raises_the_timeout_temporarily() {
        let path = received(true, &[1_000, 1_150]);
        assert!(!path.over(USUAL_MS, 1_449) && path.over(USUAL_MS, 1_450));
        // Gaps of 600 ms and 400 ms.
        let mut path = received(true, &[1_000, 1_600, 2_000]);
        assert!(!path.over(USUAL_MS, 3_199) && path.over(USUAL_MS, 3_200));
        let later = 2_000 + REMEMBERED_MS;
        (2_000..later).step_by(100).for_each(|at| path.speaks(true, USUAL_MS, at));
        assert!(path.over(USUAL_MS, later + USUAL_MS));
    }

    #[test]
    fn outage_or_gap_on_all_paths_does_not_raise_the_timeout() {
        assert!(received(true, &[1_000, 5_000, 9_000]).over(USUAL_MS, 9_300));
        assert!(received(false, &[1_000, 1_600, 2_200]).over(USUAL_MS, 2_500));
        assert!(!PathTimeout::default().over(USUAL_MS, 9_000), "no message was received");
        // With a base timeout that is this long, a gap of that length is not an outage.
        let mut path = PathTimeout::default();
        [1_000, 5_000].iter().for_each(|at| path.speaks(true, 4_000, *at));
        assert!(!path.over(4_000, 12_999) && path.over(4_000, 13_000));
    }

    #[test]
    fn path_is_steady_after_delivering_for_the_base_timeout() {
        assert!(!received(true, &[1_000]).steady(USUAL_MS, 1_100));
        assert!(received(true, &[1_000, 1_200, 1_400]).steady(USUAL_MS, 1_500));
        assert!(!received(true, &[1_000, 1_200, 1_400]).steady(USUAL_MS, 1_700), "silent now");
        assert!(!received(true, &[1_000, 1_200, 1_900]).steady(USUAL_MS, 2_000), "silent lately");
    }

    #[test]
    fn stalled_sender_does_not_make_one_path_preferred() {
        let other = received(true, &[1_000, 1_190]);
        assert!(received(true, &[1_000, 1_200, 1_400]).outlives(&other, USUAL_MS, 1_500));
        let held_up = received(true, &[1_000, 1_100, 1_350, 1_450]);
        assert!(held_up.steady(USUAL_MS, 1_500) && !held_up.outlives(&other, USUAL_MS, 1_500));
        assert!(held_up.outlives(&other, USUAL_MS, 1_650));
        // The sender is stalled repeatedly.
        let busy = received(true, &[1_000, 1_250, 1_500, 1_750, 2_000]);
        assert!(!busy.outlives(&other, USUAL_MS, 2_050) && busy.outlives(&other, USUAL_MS, 2_090));
    }

    #[test]
    fn path_with_repeated_gaps_must_deliver_for_longer() {
        let outlives_after = |mut path: PathTimeout, from_ms: u64, other: &PathTimeout| {
            (0..).step_by(100).find(|after_ms| {
                path.speaks(false, USUAL_MS, from_ms + after_ms);
                path.outlives(other, USUAL_MS, from_ms + after_ms)
            })
        };
        let other = received(false, &[4_000]);
        assert_eq!(outlives_after(received(false, &[1_000]), 5_000, &other), Some(300));
        let lossy = received(false, &[1_000, 2_000, 3_000, 4_000]);
        assert_eq!(outlives_after(lossy, 5_000, &other), Some(1_200));
        assert_eq!(outlives_after(lossy, 10_000, &other), Some(300), "the other one is far worse");
        let mut mended = lossy;
        (4_100..=7_000).step_by(100).for_each(|at| mended.speaks(false, USUAL_MS, at));
        assert_eq!(outlives_after(mended, 8_000, &received(false, &[7_000])), Some(300));
    }
}
