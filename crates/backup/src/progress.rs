//! The progress of a long task, shared between its threads and its observers.

use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Instant,
};

/// The progress counters of a task.
#[derive(Debug)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
    throttled: AtomicU64,
    cancelled: AtomicBool,
    began: Instant,
}

impl Default for Progress {
    fn default() -> Self {
        let zero = AtomicU64::default;
        let (done, total, throttled) = (zero(), zero(), zero());
        Self { done, total, throttled, cancelled: AtomicBool::new(false), began: Instant::now() }
    }
}

/// The progress of a task at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Bytes done.
    pub done_bytes: u64,
    /// The total bytes, or 0 while they are unknown.
    pub total_bytes: u64,
    /// The average rate.
    pub bytes_per_s: u64,
    /// The estimated remaining time at that rate.
    pub left_ms: Option<u64>,
}

impl Progress {
    /// Adds bytes to the total.
    pub fn expect(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds bytes that are done.
    pub fn advance(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Cancels the task at its next check.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Fails if the task was cancelled.
    pub fn check(&self) -> Result<()> {
        match self.is_cancelled() {
            true => Err(Error::Refused("the operation was cancelled".to_owned())),
            false => Ok(()),
        }
    }

    /// Counts bytes of a throttled task, and returns their sum.
    pub(crate) fn throttled(&self, bytes: u64) -> u64 {
        self.throttled.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    /// The current progress.
    pub fn snapshot(&self) -> Snapshot {
        let done_bytes = self.done.load(Ordering::Relaxed);
        let total_bytes = self.total.load(Ordering::Relaxed);
        let seconds = self.began.elapsed().as_secs_f64();
        let rate = done_bytes as f64 / seconds.max(0.001);
        let left = total_bytes.saturating_sub(done_bytes) as f64 / rate.max(1.0);
        let left_ms = (total_bytes > 0 && done_bytes > 0).then_some((left * 1000.0) as u64);
        Snapshot { done_bytes, total_bytes, bytes_per_s: rate as u64, left_ms }
    }
}
