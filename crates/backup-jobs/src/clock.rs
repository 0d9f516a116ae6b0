//! The wall clock, for timestamps in a repository.

use jiff::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

/// The current time, in ms since 1970.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A time in ms since 1970, in UTC and in whole seconds.
pub fn show_time(unix_ms: u64) -> String {
    let at = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| format!("{unix_ms} ms"), |at| at.strftime("%F %TZ").to_string())
}
