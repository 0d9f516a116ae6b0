//! The progress of a long task, shared between its threads and its observers.

use crate::{Error, Result};
use sempre_model::backup::BackupProgress;
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Instant,
};

/// The progress counters of a task.
#[derive(Debug)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
    cancelled: AtomicBool,
    began: Instant,
}

impl Default for Progress {
    fn default() -> Self {
        let (done, total, cancelled) = Default::default();
        Self { done, total, cancelled, began: Instant::now() }
    }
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

    /// The current progress.
    pub fn snapshot(&self) -> BackupProgress {
        let done_bytes = self.done.load(Ordering::Relaxed);
        let total_bytes = self.total.load(Ordering::Relaxed);
        let seconds = self.began.elapsed().as_secs_f64();
        let rate = done_bytes as f64 / seconds.max(0.001);
        let left = total_bytes.saturating_sub(done_bytes) as f64 / rate.max(1.0);
        let left_ms = (total_bytes > 0 && done_bytes > 0).then_some((left * 1000.0) as u64);
        BackupProgress { done_bytes, total_bytes, bytes_per_s: rate as u64, left_ms }
    }
}
