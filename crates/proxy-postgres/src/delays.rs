//! Login delays that prevent user enumeration by timing.
//!
//! An unknown user gets a password request only after a server has sent one. If the router answered
//! known users sooner, the difference would reveal which users exist. It therefore waits as long as
//! a server recently took.

use std::{
    sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// The number of samples. It is small because only some logins reach a server, and old samples may
/// reflect a different load.
const REMEMBERED: usize = 4;
/// Longer samples are ignored, because they include a time without a server.
const USUAL_MAX: Duration = Duration::from_millis(200);

/// Recent server response times for one step of the login.
#[derive(Default)]
pub(crate) struct Delays {
    /// In µs; 0 means no sample.
    last: [AtomicU32; REMEMBERED],
    count: AtomicUsize,
}

impl Delays {
    /// Records a server response to a request sent at `since`.
    pub async fn answered(&self, since: Instant) {
        let took = since.elapsed();
        if took <= USUAL_MAX {
            let at = self.count.fetch_add(1, Relaxed) % REMEMBERED;
            self.last[at]
                .store(u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(1), Relaxed);
        }
        wait(since, took).await;
    }

    /// Waits as long as a server would have taken.
    pub async fn imitate(&self, since: Instant) {
        // The minimum is used, because other samples may include a wait for a primary.
        let took = self.last.iter().map(|took| took.load(Relaxed)).filter(|us| *us > 0).min();
        if let Some(took) = took {
            wait(since, Duration::from_micros(took.into())).await;
        }
    }
}

/// Timers have a resolution of one millisecond. Both paths round up, so that they cannot be
/// distinguished.
async fn wait(since: Instant, took: Duration) {
    let whole = u64::try_from(took.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
    sleep_until(since + Duration::from_millis(whole)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn known_user_waits_as_long_as_servers_take() {
        let delays = Delays::default();
        let began = Instant::now();
        assert!(delays.imitate(began).now_or_never().is_some(), "no server has answered yet");
        for ms in [20, 30] {
            delays.answered(Instant::now() - Duration::from_millis(ms)).await;
        }
        delays.answered(began - 10 * USUAL_MAX).await;
        for _ in 0..4 {
            let began = Instant::now();
            delays.imitate(began).await;
            assert!(began.elapsed() >= Duration::from_millis(20));
        }
        let longest = delays.last.iter().map(|took| took.load(Relaxed)).max();
        assert!(longest.is_some_and(|us| u128::from(us) <= USUAL_MAX.as_micros()));
    }
}
