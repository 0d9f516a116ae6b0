//! Chooses `slave_net_timeout` of a MariaDB standby.
//!
//! A primary sends nothing while it searches a binary log for the standby's GTID. If that takes
//! longer than the timeout, the standby reconnects and the search begins again. The receiver reads
//! the timeout when it connects, so a connection keeps a raised one after the search. The agent then
//! applies the usual timeout itself.

use std::time::{Duration, Instant};

/// The timeout with which a dead connection is noticed soon, seconds.
pub(crate) const USUAL_S: u64 = 4;
const LONGEST_S: u64 = 1_024;
/// A dead connection is reported for this long, in which the agent replaces it. The next one may
/// need a long search again.
const REPORTED_S: u64 = 6;

/// The timeout that was last set, and what the standby has received since when.
#[derive(Default)]
pub(crate) struct NetTimeout {
    seconds: Option<u64>,
    received: Option<(String, Instant)>,
    /// A search has ended on a connection that has a raised timeout.
    stays_raised: bool,
    was_overdue: bool,
}

impl NetTimeout {
    /// Returns the timeout to set, if it changes. `received` changes with each transaction and
    /// heartbeat.
    pub(crate) fn next(
        &mut self,
        received: String,
        is_connected: bool,
        now: Instant,
    ) -> Option<u64> {
        if self.received.take_if(|(last, _)| *last != received).is_some() {
            self.stays_raised = is_connected && (self.stays_raised || self.seconds > Some(USUAL_S));
        }
        let silent_s = (now - self.received.get_or_insert((received, now)).1).as_secs();
        let seconds = match (silent_s > USUAL_S, is_connected) {
            // The timeout has passed, so this is a new connection.
            (true, true) => LONGEST_S.min(4 * silent_s.next_power_of_two()),
            // The next attempt must get the raised timeout.
            (true, false) => return None,
            (false, _) => USUAL_S,
        };
        (self.seconds.replace(seconds) != Some(seconds)).then_some(seconds)
    }

    /// Whether a connection that has been `silent` for so long is dead, although the server keeps it.
    pub(crate) fn is_overdue(&mut self, silent: Duration) -> bool {
        let silent_s = silent.as_secs();
        let is_replaced = self.was_overdue && silent_s <= USUAL_S;
        self.stays_raised &= !is_replaced && silent_s <= USUAL_S + REPORTED_S;
        self.was_overdue = self.stays_raised && silent_s > USUAL_S;
        self.was_overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_only_while_a_connected_primary_is_silent() {
        let (mut timeout, start) = (NetTimeout::default(), Instant::now());
        for (at, received, is_connected, expected) in [
            (0, "1", true, Some(USUAL_S)),
            (3, "1", true, None),
            (5, "1", false, None),
            (6, "1", true, Some(32)),
            (39, "1", true, Some(256)),
            (50, "2", true, Some(USUAL_S)),
        ] {
            let now = start + Duration::from_secs(at);
            assert_eq!(timeout.next(received.into(), is_connected, now), expected, "at {at} s");
        }
    }

    #[test]
    fn connection_with_a_raised_timeout_is_dead_after_the_usual_one() {
        let (mut timeout, start) = (NetTimeout::default(), Instant::now());
        let mut is_overdue = |at, received: &str, silent| {
            timeout.next(received.into(), true, start + Duration::from_secs(at));
            timeout.is_overdue(Duration::from_secs(silent))
        };
        assert!(!is_overdue(0, "1", 0) && !is_overdue(6, "1", 6), "the primary searches");
        assert!(!is_overdue(20, "2", 0) && !is_overdue(500, "3", 0));
        assert!(is_overdue(505, "3", 5));
        assert!(
            !is_overdue(508, "4", 0) && !is_overdue(514, "4", 6),
            "the next connection may search again"
        );
    }
}
