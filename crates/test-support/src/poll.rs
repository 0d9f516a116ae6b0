//! Waits for conditions.

use anyhow::{Context, Result, bail};
use std::time::{Duration, Instant};

/// A timeout that only a failure reaches.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Blocks until `look` returns a value. The timeout allows for an operation on a whole cluster.
#[track_caller]
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let began = Instant::now();
        if let Some(seen) = look() {
            return seen;
        }
        assert!(Instant::now() < deadline, "waited too long until {what}");
        // Polling must not take CPU time from the work that it waits for. One slow poll must not
        // hide a state that lasts a few seconds.
        let pause = (began.elapsed() * 4).clamp(Duration::from_millis(50), Duration::from_secs(1));
        std::thread::sleep(pause);
    }
}

/// Waits until a condition holds, and panics after `limit`.
pub async fn within(limit: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < limit, "waited too long until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Like [`within`], with the limit [`PATIENCE`].
pub async fn until_async(what: &str, holds: impl AsyncFnMut() -> bool) {
    within(PATIENCE, what, holds).await;
}

/// Waits until a condition holds. An error counts as false until the timeout.
pub async fn try_until<F: Future<Output = Result<bool>>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) -> Result<()> {
    let end = Instant::now() + PATIENCE;
    loop {
        let last = condition().await;
        if matches!(last, Ok(true)) {
            return Ok(());
        }
        if Instant::now() > end {
            last.context(format!("waiting until {what}"))?;
            bail!("timed out waiting until {what}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Blocks until a server is ready. A timeout prints its log.
pub(crate) fn until_started(log: &std::path::Path, mut is_ready: impl FnMut() -> bool) {
    let began = Instant::now();
    let log = || std::fs::read_to_string(log).unwrap_or_default();
    while !is_ready() {
        assert!(began.elapsed() < PATIENCE, "the server does not start: {}", log());
        std::thread::sleep(Duration::from_millis(20));
    }
}
