//! Kills servers that are started by hand while no agent is connected. A connected agent does
//! this itself, because it runs private servers on the data directory.

use super::Guard;
use crate::boot::{BootTime, boot_now};
use std::time::Duration;

/// The interval between two searches.
const INTERVAL: Duration = Duration::from_millis(100);

impl Guard {
    /// Searches if a search is due. Returns the time of the next one.
    pub fn kill_unmanaged(&mut self) -> Option<BootTime> {
        let (data_dir, next) = self.watched.as_mut().filter(|_| self.database.is_none())?;
        if boot_now() >= *next {
            let killed = self.state.kill_servers(data_dir);
            if !killed.is_empty() {
                self.disk.log(format!("killed a server that no guard started: {killed:?}"));
            }
            *next = boot_now().after(INTERVAL);
        }
        Some(*next)
    }
}
