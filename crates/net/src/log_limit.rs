//! Rate limit for log lines that unauthenticated clients can cause.

use sempre_fs_util::locked;
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// Lines allowed per window.
const LINES: u32 = 5;
/// The length of a window.
const WINDOW: Duration = Duration::from_secs(10);

/// Allows a few lines per window and counts the suppressed ones.
#[derive(Debug, Default)]
pub struct LogLimit {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    began: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl LogLimit {
    /// If a line may be logged, returns how many were suppressed since the previous one.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut state = locked(&self.state);
        if state.began.is_none_or(|began| now.saturating_duration_since(began) >= WINDOW) {
            state.began = Some(now);
            state.lines = 0;
        }
        if state.lines >= LINES {
            state.suppressed += 1;
            return None;
        }
        state.lines += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_suppressed_and_counted() {
        let limit = LogLimit::default();
        let start = Instant::now();
        let logged = (0..1000).filter(|_| limit.admit(start).is_some()).count();
        assert_eq!(logged, LINES as usize);
        assert_eq!(limit.admit(start + WINDOW), Some(1000 - u64::from(LINES)));
        assert_eq!(limit.admit(start + WINDOW), Some(0));
    }
}
