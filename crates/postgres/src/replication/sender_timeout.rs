//! The short `wal_sender_timeout` that detects a dead standby or archiver.
//!
//! Each connection of sempre requests it, so other replication clients keep the server's default.
//! A value from the operator applies to all connections instead.

use crate::{Instance, Result, files::edit_unsynced, parameters::ConfigFile};
use nix::sys::signal::{Signal, kill};

pub(crate) const PARAMETER: &str = "wal_sender_timeout";
/// The startup option, for appending to others.
pub(crate) const OPTION: &str = " -c wal_sender_timeout=5s";
/// A line of the configuration file that precedes all of the operator's settings.
const FIRST_DEFAULT: &str = "\nlogging_collector = ";

impl Instance {
    /// [`OPTION`], unless this member's configuration has a value.
    pub(crate) fn sender_timeout_option(&self) -> &'static str {
        let config = ConfigFile::read([self.config_file().as_path()]).unwrap_or_default();
        if config.values.contains_key(PARAMETER) { "" } else { OPTION }
    }

    /// Gives all walsenders the short timeout, so that a silent client does not hold up a shutdown.
    /// The next start rewrites the configuration.
    pub fn shorten_sender_timeout(&self) -> Result<()> {
        let walsenders = self.processes_of_kind("walsender");
        if walsenders.is_empty() {
            return Ok(());
        }
        let lines = format!("\n{PARAMETER} = '5s'{FIRST_DEFAULT}");
        edit_unsynced(&self.config_file(), |text| text.replacen(FIRST_DEFAULT, &lines, 1))?;
        // The postmaster does not forward the signal during a shutdown.
        for walsender in walsenders {
            // It may have exited just now.
            let _ = kill(walsender, Signal::SIGHUP);
        }
        Ok(())
    }
}
