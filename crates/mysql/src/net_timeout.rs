//! Chooses `slave_net_timeout` of a MariaDB standby.
//!
//! A primary sends nothing while it searches a binary log for the standby's GTID. If that takes
//! longer than the timeout, the standby reconnects and the search begins again. The receiver reads
//! the timeout when it connects.

use std::time::Instant;

/// The timeout with which a dead connection is noticed soon, seconds.
pub(crate) const USUAL_S: u64 = 4;
const LONGEST_S: u64 = 1_024;

/// The timeout that was last set, and what the standby has received since when.
#[derive(Default)]
pub(crate) struct NetTimeout {
    seconds: Option<u64>,
    received: Option<(String, Instant)>,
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
        self.received.take_if(|(last, _)| *last != received);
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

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
}
