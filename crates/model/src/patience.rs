//! How long silence on a path means nothing.
//!
//! A dead network has to be left within a fraction of a second. A network that loses packets is
//! silent for as long, again and again, and must not be left each time: what was under way on it
//! would be cut off while TCP is about to carry it through, and whatever takes its place has to
//! begin anew over a network that is no better. The two look the same while the silence lasts, and
//! differ afterwards: a dead network does not speak again in a second. So a silence that ended is
//! remembered for a while, and a longer one is needed before the path counts as dead.
//!
//! Only a silence beside another path that goes on speaking says something of the path. When all
//! fall silent at once, the member was busy, or we were.
//!
//! Where all paths lose packets, each speaks for a moment now and then while another is silent, and
//! to change between them gains nothing. So a path that falls silent again and again has to speak for
//! longer before it counts as the better one.

/// A path that speaks again after a longer silence was down, ms: that tells nothing of what silence
/// means.
const LOSSY_MAX_MS: u64 = 1_500;
/// A silence has to be so many times as long as the longest that meant nothing.
const TIMES: u64 = 2;
/// Silences are remembered for this long after the last one, ms.
const REMEMBERED_MS: u64 = 30_000;
/// A path that has spoken for so many usual silences without one is sound, whatever was before.
const SOUND_AFTER: u64 = 10;
/// One that is silent for so many of them is worse than any that speaks at all.
const WORST_AFTER: u64 = 20;

/// When a path spoke, and what its silences have meant lately. Times are ms of one monotonic clock;
/// `usual_ms` is the silence that counts on a path that never was silent for so long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Patience {
    /// When it spoke last, and since when without such a silence.
    spoke: Option<(u64, u64)>,
    /// Since when without a silence that comes close to it.
    even_since_ms: u64,
    /// The longest silence that meant nothing, and when the last such ended.
    longest_ms: u64,
    silent_until_ms: u64,
    /// How often it fell silent since it was sound, whatever the other paths did.
    lapses: u64,
}

impl Patience {
    /// The path speaks. `others`: another path to the same member is [`Patience::steady`].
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
        if others && silence_ms <= LOSSY_MAX_MS.max(usual_ms) {
            self.longest_ms = self.remembered(now_ms).max(silence_ms);
            self.silent_until_ms = now_ms;
        }
    }

    /// How long it has been silent, ms; none: it never spoke.
    pub fn silent_ms(&self, now_ms: u64) -> Option<u64> {
        self.spoke.map(|(last_ms, _)| now_ms.saturating_sub(last_ms))
    }

    /// It speaks, and has for some time.
    pub fn steady(&self, usual_ms: u64, now_ms: u64) -> bool {
        self.spoke.is_some_and(|(last_ms, since_ms)| {
            now_ms.saturating_sub(last_ms) < usual_ms && now_ms.saturating_sub(since_ms) >= usual_ms
        })
    }

    /// Does it speak while `other`, another path to the same member, is silent? When the member or we had no
    /// time for a moment, all of them were silent, and one is heard again before the others. So it has to have
    /// spoken as often as it should all the while; or for much longer, on a machine that is always busy. And
    /// the more often it fell silent itself, the longer.
    pub fn outlives(&self, other: &Self, usual_ms: u64, now_ms: u64) -> bool {
        let even = now_ms.saturating_sub(self.even_since_ms) >= usual_ms;
        let silent_for = |times| other.silent_ms(now_ms).is_none_or(|ms| ms >= usual_ms * times);
        let spoken_ms = self.spoke.map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms));
        let is_better = spoken_ms >= usual_ms * self.lapses || silent_for(WORST_AFTER);
        self.steady(usual_ms, now_ms) && (even || silent_for(3)) && is_better
    }

    /// It has been silent for longer than it is at times.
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

    fn spoken(others: bool, times: &[u64]) -> Patience {
        let mut patience = Patience::default();
        times.iter().for_each(|at| patience.speaks(others, USUAL_MS, *at));
        patience
    }

    #[test]
    fn a_silence_that_ended_asks_for_a_longer_one_for_a_while() {
        let patience = spoken(true, &[1_000, 1_150]);
        assert!(!patience.over(USUAL_MS, 1_449) && patience.over(USUAL_MS, 1_450));
        // 600 ms, then 400.
        let mut patience = spoken(true, &[1_000, 1_600, 2_000]);
        assert!(!patience.over(USUAL_MS, 3_199) && patience.over(USUAL_MS, 3_200));
        let later = 2_000 + REMEMBERED_MS;
        (2_000..later).step_by(100).for_each(|at| patience.speaks(true, USUAL_MS, at));
        assert!(patience.over(USUAL_MS, later + USUAL_MS));
    }

    #[test]
    fn an_outage_and_a_silence_of_all_paths_teach_nothing() {
        assert!(spoken(true, &[1_000, 5_000, 9_000]).over(USUAL_MS, 9_300));
        assert!(spoken(false, &[1_000, 1_600, 2_200]).over(USUAL_MS, 2_500));
        assert!(!Patience::default().over(USUAL_MS, 9_000), "it never spoke");
        // Where an operator waits longer than that before a path is dead, nothing is an outage yet.
        let mut patience = Patience::default();
        [1_000, 5_000].iter().for_each(|at| patience.speaks(true, 4_000, *at));
        assert!(!patience.over(4_000, 12_999) && patience.over(4_000, 13_000));
    }

    #[test]
    fn steady_is_what_has_spoken_for_some_time() {
        assert!(!spoken(true, &[1_000]).steady(USUAL_MS, 1_100));
        assert!(spoken(true, &[1_000, 1_200, 1_400]).steady(USUAL_MS, 1_500));
        assert!(!spoken(true, &[1_000, 1_200, 1_400]).steady(USUAL_MS, 1_700), "silent now");
        assert!(!spoken(true, &[1_000, 1_200, 1_900]).steady(USUAL_MS, 2_000), "silent lately");
    }

    #[test]
    fn who_was_held_up_does_not_outlive_the_others() {
        let other = spoken(true, &[1_000, 1_190]);
        assert!(spoken(true, &[1_000, 1_200, 1_400]).outlives(&other, USUAL_MS, 1_500));
        let held_up = spoken(true, &[1_000, 1_100, 1_350, 1_450]);
        assert!(held_up.steady(USUAL_MS, 1_500) && !held_up.outlives(&other, USUAL_MS, 1_500));
        assert!(held_up.outlives(&other, USUAL_MS, 1_650));
        // It is held up again and again.
        let busy = spoken(true, &[1_000, 1_250, 1_500, 1_750, 2_000]);
        assert!(!busy.outlives(&other, USUAL_MS, 2_050) && busy.outlives(&other, USUAL_MS, 2_090));
    }

    #[test]
    fn a_path_that_falls_silent_again_and_again_has_to_speak_for_longer() {
        let outlives_after = |mut path: Patience, from_ms: u64, other: &Patience| {
            (0..).step_by(100).find(|after_ms| {
                path.speaks(false, USUAL_MS, from_ms + after_ms);
                path.outlives(other, USUAL_MS, from_ms + after_ms)
            })
        };
        let other = spoken(false, &[4_000]);
        assert_eq!(outlives_after(spoken(false, &[1_000]), 5_000, &other), Some(300));
        let lossy = spoken(false, &[1_000, 2_000, 3_000, 4_000]);
        assert_eq!(outlives_after(lossy, 5_000, &other), Some(1_200));
        assert_eq!(outlives_after(lossy, 10_000, &other), Some(300), "the other one is far worse");
        let mut mended = lossy;
        (4_100..=7_000).step_by(100).for_each(|at| mended.speaks(false, USUAL_MS, at));
        assert_eq!(outlives_after(mended, 8_000, &spoken(false, &[7_000])), Some(300));
    }
}
