//! The clock of the immutability period. Anyone who can set this host's clock could end every such
//! period, so a clock jump stops all deletions until an operator on this host confirms the time.
//!
//! While the host runs, the wall clock is compared with its uptime. Across a reboot only the last
//! saved time is known, so a host that was off for more than a day needs confirmation too. Each
//! reboot can therefore hide a jump of less than a day. A jump backwards is safe, because all
//! objects then appear younger, but objects written meanwhile get the wrong time.

use sempre_fs_util::locked;
use serde::{Deserialize, Serialize};
use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{SystemTime, UNIX_EPOCH},
};

/// The largest clock change that is tolerated.
const JUMP_MS: i64 = 24 * 3600 * 1000;
/// The interval at which the time is saved.
const NOTE_EVERY_MS: u64 = 10 * 60 * 1000;

/// A reading of the clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Since 1970, ms.
    pub wall_ms: u64,
    /// The host's uptime.
    pub up_ms: u64,
    /// The boot ID.
    pub boot: String,
}

/// Reads the clocks.
pub type Now = Arc<dyn Fn() -> Reading + Send + Sync>;

/// The host's real clocks.
pub(super) fn real() -> Now {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = boot.trim().to_owned();
    Arc::new(move || {
        let up = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let up_ms = up.tv_sec.unsigned_abs() * 1000 + up.tv_nsec.unsigned_abs() / 1_000_000;
        let wall_ms = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
        Reading { wall_ms, up_ms, boot: boot.clone() }
    })
}

/// The saved state of the clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClockState {
    boot: String,
    /// The wall-clock time of that boot, as first observed.
    started_ms: i64,
    /// The last saved time.
    wall_ms: u64,
    /// Set after a jump.
    stopped: Option<Stop>,
}

/// A clock jump that stops deletions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stop {
    /// The size of the jump.
    by_ms: i64,
    /// The code with which an operator confirms the time.
    code: String,
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

fn started_ms(now: &Reading) -> i64 {
    signed(now.wall_ms).saturating_sub(signed(now.up_ms))
}

/// The state after a new reading. `code` is used if this reading shows a jump.
fn look(
    before: Option<ClockState>,
    now: &Reading,
    confirmed: Option<&str>,
    code: &str,
) -> ClockState {
    let started_ms = started_ms(now);
    let fresh =
        |stopped| ClockState { boot: now.boot.clone(), started_ms, wall_ms: now.wall_ms, stopped };
    let Some(before) = before else { return fresh(None) };
    if let Some(stop) = &before.stopped {
        return match confirmed == Some(stop.code.as_str()) {
            true => fresh(None),
            false => before,
        };
    }
    let is_same = before.boot == now.boot;
    let by_ms = match is_same {
        true => started_ms.saturating_sub(before.started_ms),
        false => signed(now.wall_ms).saturating_sub(signed(before.wall_ms)),
    };
    let stopped = (by_ms.saturating_abs() > JUMP_MS).then(|| Stop { by_ms, code: code.to_owned() });
    match is_same {
        // The first observation of a boot stays the reference. Otherwise many small steps could add
        // up to a large jump.
        true => ClockState { wall_ms: now.wall_ms, stopped, ..before },
        false => fresh(stopped),
    }
}

pub(super) struct Clock {
    file: PathBuf,
    confirmed: Option<String>,
    now: Now,
    noted: Mutex<Option<ClockState>>,
}

impl Clock {
    pub(super) fn new(file: PathBuf, confirmed: Option<String>, now: Now) -> Self {
        let noted = fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { file, confirmed, now, noted: Mutex::new(noted) }
    }

    /// The time in ms since 1970, or the reason why it is not trusted.
    pub(super) fn wall_ms(&self) -> Result<u64, String> {
        let now = (self.now)();
        let mut noted = locked(&self.noted);
        let code = format!("{:08x}", rand::random::<u32>());
        let next = look(noted.clone(), &now, self.confirmed.as_deref(), &code);
        let is_due = noted.as_ref().is_none_or(|before| {
            before.boot != next.boot
                || before.stopped != next.stopped
                || next.wall_ms.abs_diff(before.wall_ms) >= NOTE_EVERY_MS
        });
        if is_due {
            self.keep(&next)?;
            *noted = Some(next.clone());
        }
        match next.stopped {
            None => Ok(now.wall_ms),
            Some(Stop { by_ms, code }) => Err(format!(
                "the clock of the repository's host jumped by {} hours, or the host was off for \
                 that long. Nothing is deleted until the time is confirmed: set `confirm_clock = \
                 \"{code}\"` in this directory's [[repository]] table on that host, and restart \
                 the agent",
                by_ms / 3_600_000
            )),
        }
    }

    fn keep(&self, noted: &ClockState) -> Result<(), String> {
        let text = serde_json::to_vec(noted).map_err(|error| error.to_string())?;
        let write = || {
            if let Some(folder) = self.file.parent() {
                fs::create_dir_all(folder)?;
            }
            sempre_fs_util::write_durably(&self.file, &text, 0o666)
        };
        write().map_err(|error: std::io::Error| {
            format!("could not save the time in {}: {error}", self.file.display())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600 * 1000;

    fn at(wall_ms: u64, up_ms: u64, boot: &str) -> Reading {
        Reading { wall_ms, up_ms, boot: boot.to_owned() }
    }

    #[test]
    fn every_kind_of_clock_jump_stops_deletions() {
        let first = look(None, &at(1000 * DAY, DAY, "a"), None, "x");
        assert_eq!(first.stopped, None);
        let go = |before: &ClockState, now: Reading| look(Some(before.clone()), &now, None, "x");
        let stops = |before: &ClockState, now: Reading| go(before, now).stopped.is_some();
        // Time may pass without any reading.
        assert!(!stops(&first, at(1090 * DAY, 91 * DAY, "a")));
        // Forwards, backwards.
        assert!(stops(&first, at(1031 * DAY, DAY + 5, "a")));
        assert!(stops(&first, at(990 * DAY, DAY + 5, "a")));
        // In many small steps.
        let mut noted = first.clone();
        for step in 1..40 {
            noted = go(&noted, at(1000 * DAY + step * DAY / 4, DAY + step, "a"));
        }
        assert!(noted.stopped.is_some());
        // A reboot after an hour, and one after a week.
        assert!(!stops(&first, at(1000 * DAY + DAY / 24, 5, "b")));
        assert!(stops(&first, at(1007 * DAY, 5, "b")));
        // The stop lasts until it is confirmed, even if the clock is correct again.
        let back = go(&noted, at(1000 * DAY + 50, DAY + 50, "a"));
        assert!(back.stopped.is_some());
        let now = at(1001 * DAY, 2 * DAY, "a");
        assert!(look(Some(noted.clone()), &now, Some("y"), "z").stopped.is_some());
        let confirmed = look(Some(noted), &now, Some("x"), "z");
        assert_eq!(confirmed.stopped, None);
        // A confirmation does not apply to the next jump.
        assert!(
            look(Some(confirmed), &at(1100 * DAY, 2 * DAY, "a"), Some("x"), "z").stopped.is_some()
        );
    }

    #[test]
    fn state_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<ClockState>("f1aa77d5", "served-clock");
    }
}
