//! Handles the loss of the demo's terminal.

use std::fs;
use tokio::signal::unix::{SignalKind, signal};

/// Returns at the first SIGHUP, unless the caller ignores that signal, as `nohup` does.
pub async fn received() {
    if !is_ignored()
        && let Ok(mut hangup) = signal(SignalKind::hangup())
    {
        hangup.recv().await;
    } else {
        std::future::pending().await
    }
}

fn is_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or_default();
    // SIGHUP is the lowest bit.
    u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 == 1)
}
