//! Finds the binary logs of a server that was started outside sempre.
//!
//! An old copy that runs by hand reuses the GTIDs of acknowledged commits, so its position says
//! nothing from there on. Each start begins a binary log whose first event differs from that of a
//! rotation. The data directory records which start was the agent's last.

use crate::{
    Instance,
    repair::reset::{created, file_name},
};
use sempre_wire::my::binlog::{self, MAGIC};
use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

/// The offset of the server's start time in a binary log. The time is zero after a rotation.
const STARTED_AT: usize = MAGIC.len() + binlog::STARTED_AT;

/// A recorded history, and the binary logs after it.
#[derive(Debug, Default)]
pub struct RecordedLogs {
    /// The history.
    pub history: String,
    /// The logs that the agent's server has written.
    pub own: Vec<PathBuf>,
    /// The logs from the first start outside sempre on.
    pub outside: Vec<PathBuf>,
    /// No log is missing between `history` and `own`.
    pub is_complete: bool,
    /// Logs were purged or reset that could have shown a start outside sempre.
    pub may_hide_start: bool,
}

/// The number in the name of a binary log.
pub(crate) fn log_number(log: &Path) -> u64 {
    log.extension().and_then(|number| number.to_str()?.parse().ok()).unwrap_or_default()
}

fn begins_at_start(log: &Path) -> bool {
    let mut head = [0; STARTED_AT + 4];
    let is_read = File::open(log).and_then(|mut file| file.read_exact(&mut head)).is_ok();
    is_read && head.starts_with(&MAGIC) && head[STARTED_AT..] != [0; 4]
}

impl Instance {
    /// Records that the agent starts the server. All existing logs count as its own from here on.
    pub async fn record_start(&self) {
        let _exclusive = self.shared.position.lock().await;
        let (Some(mut baseline), Ok(logs)) = (self.baseline(), self.binary_logs()) else { return };
        baseline.own_until = logs.last().map(|last| log_number(last) + 1);
        self.advance_baseline(baseline);
    }

    /// The logs of the stopped server. `None` if nothing was recorded about them.
    pub fn recorded_logs(&self) -> Option<RecordedLogs> {
        let (baseline, mut own) = (self.baseline()?, self.binary_logs().ok()?);
        let is_recorded = |log: &PathBuf| {
            file_name(Some(log)) == baseline.log
                && created(log).ok() == Some(Some(baseline.created))
        };
        let first = own.iter().position(is_recorded);
        let (history, is_complete) = (baseline.history.clone(), first.is_some());
        own.drain(..first.unwrap_or_default());
        // An earlier release recorded no starts.
        let Some(own_until) = baseline.own_until else {
            return first.map(|_| RecordedLogs { history, own, is_complete, ..Default::default() });
        };
        let may_follow = log_number(Path::new(&baseline.log)) + 1..=own_until + 1;
        if !is_complete && !may_follow.contains(&log_number(own.first()?)) {
            return Some(RecordedLogs { history, may_hide_start: true, ..Default::default() });
        }
        let start = own.iter().position(|log| log_number(log) > own_until && begins_at_start(log));
        let outside = own.split_off(start.unwrap_or(own.len()));
        Some(RecordedLogs { history, own, outside, is_complete, may_hide_start: false })
    }
}
