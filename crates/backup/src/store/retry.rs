//! When a failed request to a store on the network is repeated.

use crate::Progress;
use sempre_fs_util::locked;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// The outage of a store that a backup or a restore outlasts.
pub(super) const OUTAGE: Duration = Duration::from_secs(600);

/// The timeouts and retries of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The number of attempts per operation, including the first.
    pub tries: u32,
    /// The pause after the first attempt. It doubles after each further one.
    pub first_wait: Duration,
    /// The connection timeout.
    pub connect: Duration,
    /// The timeout for a response and for each part of it. A write gets more time according to its
    /// size.
    pub timeout: Duration,
    /// How long an operation of a long transfer is repeated, regardless of `tries`.
    pub outage: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        let first_wait = Duration::from_millis(200);
        let (connect, timeout) = (Duration::from_secs(5), Duration::from_secs(60));
        // A small request takes at most 6 minutes of attempts and 6 s of pauses.
        Self { tries: 6, first_wait, connect, timeout, outage: OUTAGE }
    }
}

/// The retries of one store.
#[derive(Debug)]
pub(super) struct Retries {
    pub policy: RetryPolicy,
    /// The longest pause between two attempts.
    pause_max: Duration,
    /// The progress of the latest long transfer.
    transfer: Mutex<Option<Arc<Progress>>>,
}

impl Retries {
    pub fn new(policy: RetryPolicy, pause_max: Duration) -> Self {
        Self { policy, pause_max, transfer: Mutex::default() }
    }

    pub fn begin_transfer(&self, progress: &Arc<Progress>) {
        *locked(&self.transfer) = Some(progress.clone());
    }

    /// Whether an operation that began at this time gets another attempt.
    pub fn allows(&self, tried: u32, began: Instant) -> bool {
        let transfer = locked(&self.transfer);
        let is_waiting = transfer.as_ref().is_some_and(|progress| !progress.is_cancelled());
        tried < self.policy.tries || is_waiting && began.elapsed() < self.policy.outage
    }

    /// Waits before the next attempt.
    pub async fn pause(&self, store: &str, tried: u32) {
        if tried == self.policy.tries {
            let seconds = self.policy.outage.as_secs();
            tracing::warn!("{store} does not answer; the transfer waits for up to {seconds} s");
        }
        let pause = self.policy.first_wait.saturating_mul(1 << (tried - 1).min(16));
        tokio::time::sleep(pause.min(self.pause_max)).await;
    }
}
