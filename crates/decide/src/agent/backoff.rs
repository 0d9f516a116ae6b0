//! Delays the retry of a job or a proposal that keeps failing.

use crate::Millis;
use std::collections::BTreeMap;

/// The first retry is immediate. This is the delay before the second, ms; it doubles each time.
const FIRST_DELAY_MS: u64 = 25;
/// The longest delay, ms. A failover may wait for the retry.
const DELAY_MAX_MS: u64 = 2_000;
/// A failure that was not retried this long after its delay is no longer current, ms.
const CURRENT_MS: u64 = 5_000;

struct Failure {
    count: u32,
    retry_at: Millis,
    error: String,
}

/// Consecutive failures, by the name of the job or rule.
#[derive(Default)]
pub struct Backoff(BTreeMap<&'static str, Failure>);

impl Backoff {
    /// Whether `name` may be tried now.
    pub fn allows(&self, name: &str, now: Millis) -> bool {
        self.0.get(name).is_none_or(|failure| now >= failure.retry_at)
    }

    /// Records the outcome of an attempt that began at `began`.
    pub fn note(&mut self, name: &'static str, error: Option<&str>, began: Millis, now: Millis) {
        let earlier = self.0.remove(name).filter(|last| began < last.retry_at + CURRENT_MS);
        let Some(error) = error else { return };
        let count = earlier.map_or(0, |last| last.count) + 1;
        let delay = count.checked_sub(2).map_or(0, |doublings| FIRST_DELAY_MS << doublings.min(16));
        let retry_at = now + delay.min(DELAY_MAX_MS);
        self.0.insert(name, Failure { count, retry_at, error: error.to_owned() });
    }

    /// The names and errors of what has reached the longest delay and still fails.
    pub fn persistent(&self, now: Millis) -> impl Iterator<Item = (&'static str, &str)> {
        let at_limit = (DELAY_MAX_MS / FIRST_DELAY_MS).ilog2() + 2;
        let failures = self.0.iter();
        failures
            .filter(move |(_, last)| last.count > at_limit && now < last.retry_at + CURRENT_MS)
            .map(|(name, last)| (*name, last.error.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_job_is_retried_less_often_and_reported_until_it_succeeds() {
        let mut backoff = Backoff::default();
        let mut attempts = Vec::new();
        for now in 0..240_000 {
            if backoff.allows("reload", now) {
                attempts.push(now);
                backoff.note("reload", Some("no login"), now, now);
            }
        }
        assert_eq!(attempts[..4], [0, 1, 26, 76]);
        assert!(attempts.len() < 130, "{}", attempts.len());
        assert!(backoff.allows("promote", 240_000));
        assert_eq!(backoff.persistent(240_000).collect::<Vec<_>>(), [("reload", "no login")]);
        assert_eq!(backoff.persistent(250_000).count(), 0, "the job is no longer needed");
        backoff.note("reload", None, 240_000, 240_000);
        assert!(backoff.allows("reload", 240_000));
        assert_eq!(backoff.persistent(240_000).count(), 0);
    }
}
