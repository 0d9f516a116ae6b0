//! The parts of transaction replay that all protocols share: the memory limits, and the conditions
//! under which a transaction that wrote or locked may run again (ADR 101).

mod barrier;
mod locks;
mod order;

pub use barrier::Barrier;
pub use locks::{Ending, held_locks};
pub use order::{Precedence, ReplayOrder};

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The most memory that the recording of one transaction may use, bytes.
pub const SESSION_MAX_BYTES: usize = 1 << 20;
/// The most memory that all recordings of a process may use, bytes.
pub const TOTAL_MAX_BYTES: usize = 256 << 20;
/// Each recording may use this much without a reservation, bytes. Short transactions therefore
/// touch no shared counter, and large ones cannot displace them.
const UNRESERVED_BYTES: usize = 4 << 10;

static RESERVED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// One recording's share of the memory. It is returned on drop.
#[derive(Debug, Default)]
pub struct Reservation(usize);

impl Reservation {
    /// Raises the share so that it covers `bytes`. Returns false if a limit forbids that.
    pub fn covers(&mut self, bytes: usize) -> bool {
        if bytes <= self.0.max(UNRESERVED_BYTES) {
            return true;
        }
        if bytes > SESSION_MAX_BYTES {
            return false;
        }
        let more = bytes.next_power_of_two() - self.0;
        let add = |total: usize| Some(total + more).filter(|total| *total <= TOTAL_MAX_BYTES);
        let is_granted = RESERVED_BYTES.try_update(Relaxed, Relaxed, add).is_ok();
        self.0 += if is_granted { more } else { 0 };
        is_granted
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.0 > 0 {
            RESERVED_BYTES.fetch_sub(self.0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_limited_for_each_session_and_in_total() {
        assert!(!Reservation::default().covers(SESSION_MAX_BYTES + 1));
        let mut all = Vec::new();
        for _ in 0..TOTAL_MAX_BYTES / SESSION_MAX_BYTES {
            let mut one = Reservation::default();
            assert!(one.covers(10_000) && one.covers(SESSION_MAX_BYTES));
            all.push(one);
        }
        let mut late = Reservation::default();
        assert!(late.covers(UNRESERVED_BYTES) && !late.covers(UNRESERVED_BYTES + 1));
        all.pop();
        assert!(late.covers(SESSION_MAX_BYTES));
    }
}
