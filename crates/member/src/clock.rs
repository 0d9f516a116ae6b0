//! The boot clock and the wall clock. Decisions use only the boot clock.

use sempre_guard::{BootTime, boot_now};
use sempre_model::{Command, command::Change};
use std::time::{SystemTime, UNIX_EPOCH};

/// Milliseconds since the machine booted, including time spent suspended.
pub fn now_ms() -> u64 {
    boot_now().0 / 1_000_000
}

/// Converts a value of [`now_ms`] to the guard's clock.
pub fn boot_time(at: u64) -> BootTime {
    BootTime(at.saturating_mul(1_000_000))
}

/// The command that proposes `change` now.
pub fn stamp(change: Change) -> Command {
    Command { at_unix_ms: now_unix_ms(), change }
}

/// Milliseconds since the Unix epoch, for display.
pub fn now_unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}
