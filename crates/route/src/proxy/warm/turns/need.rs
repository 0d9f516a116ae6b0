//! How many connections those need who take turns. Pure.
//!
//! Where the server's processors are what everybody waits for, few connections get as much done as many. Where
//! transactions wait for something else, for their client above all, each needs one for that time. The two are told apart as
//! TCP Vegas tells a queue from a long way (Brakmo and Peterson, 1995): by a round trip that does next to nothing, here the
//! one that restores the session. The more of them a turn lasts, the more connections there are.

use std::time::Duration;

/// Connections at least: enough for two processors and the disk to be busy all the time.
pub const SHARED: usize = 16;
/// So many turns are to end in the time of one round trip.
const TURNS_A_TRIP: f64 = 2.0;
/// Averages are of about so many turns, and say nothing before.
const REMEMBERED: u32 = 64;

/// How long turns have taken lately.
#[derive(Clone, Copy, Debug, Default)]
pub struct Times {
    turns: u32,
    turn: Duration,
    round_trip: Duration,
}

impl Times {
    /// A turn has ended, with one `round_trip` in it.
    pub fn note(&mut self, turn: Duration, round_trip: Duration) {
        self.turns = (self.turns + 1).min(REMEMBERED);
        let blend = |average: Duration, new| (average * (self.turns - 1) + new) / self.turns;
        (self.turn, self.round_trip) = (blend(self.turn, turn), blend(self.round_trip, round_trip));
    }

    /// Connections for a queue that is never empty. None: it is not known yet.
    fn need(&self) -> Option<usize> {
        let trips = self.turn.div_duration_f64(self.round_trip);
        (self.turns == REMEMBERED).then_some((trips * TURNS_A_TRIP) as usize)
    }

    /// How many connections there are to be next, `step` more or fewer at most than the `places` of which `free` are unused.
    pub fn next(&self, places: usize, free: usize, step: usize) -> usize {
        let used = places.saturating_sub(free);
        match self.need() {
            // Only where it is far too few, as each takes a log-in.
            Some(need) if free == 0 && need > 2 * places => places + step,
            need => {
                let enough = need.unwrap_or(usize::MAX).min(2 * used).max(SHARED);
                enough.clamp(places.saturating_sub(step), places)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After turns of so many round trips.
    fn times(trips: u32) -> Times {
        let (mut times, round_trip) = (Times::default(), Duration::from_millis(1));
        for _ in 0..REMEMBERED {
            times.note(round_trip * trips, round_trip);
        }
        times
    }

    #[test]
    fn there_are_as_few_connections_as_hold_nobody_up() {
        for (why, times, (places, free), next) in [
            ("all wait for the server", times(6), (200, 0), 198),
            ("never fewer than that", times(6), (17, 0), SHARED),
            ("no more than were brought", times(6), (3, 1), 3),
            ("transactions wait for their clients", times(150), (200, 0), 200),
            ("as many as these need", times(30), (61, 0), 60),
            ("few are at work", times(150), (200, 190), 198),
            ("as many are spare as used", times(150), (40, 20), 40),
            ("nobody knows how long they take", Times::default(), (200, 0), 200),
            ("nobody does anything", Times::default(), (200, 200), 198),
            ("far too few", times(150), (SHARED, 0), SHARED + 2),
            ("not worth a log-in", times(12), (SHARED, 0), SHARED),
        ] {
            assert_eq!(times.next(places, free, 2), next, "{why}");
        }
    }
}
