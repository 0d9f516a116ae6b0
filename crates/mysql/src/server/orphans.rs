//! Kills the temporary servers and tools that a killed agent left running. They hold resources that
//! their successors need.

use crate::Instance;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::fs;

impl Instance {
    /// Kills orphaned temporary processes, but not the managed server. Call this before starting
    /// any process.
    pub fn kill_orphans(&self) {
        let option = self.tmp_dir_option();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let pid = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
            let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if let Some(pid) = pid
                && words.split(|byte| *byte == 0).any(|word| word == option.as_bytes())
            {
                tracing::info!(pid, "killing an orphaned process of an earlier agent");
                // The process may have exited already.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
}
