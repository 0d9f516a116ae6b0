//! Read rate limit.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

/// The longest pause between two checks whether the work was stopped.
const STEP: Duration = Duration::from_millis(50);

/// Limits the average rate since its creation.
#[derive(Debug)]
pub struct Throttle {
    max_bytes_per_s: Option<u64>,
    began: Instant,
    bytes: AtomicU64,
}

impl Throttle {
    /// `None` means no limit.
    pub fn new(max_bytes_per_s: Option<u64>) -> Self {
        Self { max_bytes_per_s, began: Instant::now(), bytes: AtomicU64::default() }
    }

    /// Accounts for `bytes` and sleeps until the rate is within the limit, or the work is stopped.
    pub fn wait(&self, bytes: u64, is_stopped: impl Fn() -> bool) {
        let Some(rate) = self.max_bytes_per_s else { return };
        let read = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let due = Duration::from_secs_f64(read as f64 / rate.max(1) as f64);
        while !is_stopped() && self.began.elapsed() < due {
            thread::sleep(due.saturating_sub(self.began.elapsed()).min(STEP));
        }
    }
}
