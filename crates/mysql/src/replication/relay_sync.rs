//! Chooses how often a MariaDB standby syncs its relay log.
//!
//! An acknowledgement needs a sync after every event, which is five for a small transaction. The
//! primary is slowed down accordingly. A standby that does not acknowledge has no such effect, and
//! would fall behind without end. It therefore leaves the syncs to its agent, which makes each
//! position durable before it reports it.
//!
//! MySQL always syncs, because its applier stores a position in the relay log, and would not find
//! that position after a power failure.

use crate::{Error, Flavour, Instance, Result, Session};
use std::{fs::File, io::ErrorKind};

/// `sync_relay_log` of a standby that does not acknowledge. It is the server's default.
pub(crate) const RARELY: &str = "10000";

impl Session {
    /// Whether the relay log may have events that are not on disk.
    pub(crate) async fn syncs_relay_log_rarely(&mut self) -> Result<bool> {
        Ok(self.flavour == Flavour::Mariadb
            && self.query("SELECT @@global.sync_relay_log").await?.value() == RARELY)
    }

    /// Switches the acknowledgements, and the syncs that they need. The receiver must be stopped.
    pub(crate) async fn set_acknowledges(&mut self, is_on: bool) -> Result<()> {
        if is_on && self.syncs_relay_log_rarely().await? {
            // The server syncs a log when it closes it.
            self.run(["FLUSH LOCAL RELAY LOGS", "SET GLOBAL sync_relay_log = 1"]).await?;
        }
        let set = self.translate("SET GLOBAL rpl_semi_sync_slave_enabled");
        self.run([format!("{set} = {}", u8::from(is_on))]).await?;
        let relaxes = !is_on && self.flavour == Flavour::Mariadb;
        self.run(relaxes.then(|| format!("SET GLOBAL sync_relay_log = {RARELY}"))).await
    }
}

impl Instance {
    /// Makes everything durable that the standby has received so far.
    pub(crate) async fn sync_relay_log(&self) -> Result<()> {
        let Some(log) = self.relay_logs()?.pop() else { return Ok(()) };
        let sync = move || match File::open(&log).and_then(|file| file.sync_data()) {
            // The server removes a log only after it has applied it.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            synced => synced.map_err(Error::io("sync", &log)),
        };
        tokio::task::spawn_blocking(sync).await.map_err(|e| Error::InvalidState(e.to_string()))?
    }
}
