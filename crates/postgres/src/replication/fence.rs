//! Determines the exact position of a fenced standby.
//!
//! Fencing has three steps. The configuration is written without an upstream, which first empties
//! the password file. The server reloads it. This module then waits for the walreceiver to exit.
//!
//! The absence of a walreceiver is not enough by itself: the startup process reloads at its own
//! pace, and could start another one with the old connection string. That walreceiver would have no
//! password, though, and every member requires one. So once the password file is empty and no
//! walreceiver runs, the standby can receive no more WAL.
//!
//! A walreceiver flushes before it exits, so the WAL on disk is then complete. Its end is found by
//! reading the files from the replay position onward. The server's functions are not exact:
//! `pg_last_wal_receive_lsn()` is NULL after a restart, and the replay position lags during replay
//! or a recovery conflict.

use crate::{
    Error, Instance, Result, Session,
    replication::wal::{followed_history, has_page},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use sempre_model::ids::{Lsn, Timeline};

const STATE_QUERY: &str = "\
SELECT pg_is_in_recovery(), current_setting('primary_conninfo') = '',
 (SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE backend_type = 'walreceiver')";

impl Session {
    /// The timeline and end of the last complete record of a standby without an upstream. Returns
    /// `None` while the standby may still receive WAL; call again then.
    pub async fn fence_position(&self) -> Result<Option<(Timeline, Lsn)>> {
        let instance = self.own_instance()?;
        if instance.knows_an_upstream() {
            let why = "its configuration names an upstream; write it without one first";
            return Err(instance.cannot("fence", why));
        }
        let row = self.row("report its walreceiver state", STATE_QUERY, &[]).await?;
        if !row.get::<bool>(0)? {
            return Err(instance.cannot("fence", "the server is not a standby"));
        }
        let (loaded, receiver): (bool, i64) = (row.get(1)?, row.get(2)?);
        if receiver > 0 {
            if let (true, Ok(pid)) = (loaded, i32::try_from(receiver)) {
                // The startup process would stop the walreceiver, but not during a recovery conflict
                // or a replay delay. `pg_terminate_backend` does not signal auxiliary processes. The
                // process may have exited just now.
                let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            }
            return Ok(None);
        }
        if !loaded {
            return Ok(None);
        }
        self.received().await.map(Some)
    }

    /// The timeline and position: a primary's flush position, or the end of a standby's last
    /// complete record.
    pub async fn position(&self) -> Result<(Timeline, Lsn)> {
        if self.is_primary().await? {
            return Ok((self.history().await?.timeline, self.flush_lsn().await?));
        }
        self.received().await
    }

    /// The position at which recovery has paused at its target, or `None` if it has not paused.
    pub async fn replay_paused_at(&self) -> Result<Option<(Timeline, Lsn)>> {
        let look = "SELECT pg_is_wal_replay_paused(), pg_last_wal_replay_lsn()::text";
        let row = self.row("report its paused position", look, &[]).await?;
        if !row.get::<bool>(0)? {
            return Ok(None);
        }
        let at = row.lsn(1)?;
        Ok(Some((self.own_instance()?.timeline_at(at)?, at)))
    }

    async fn received(&self) -> Result<(Timeline, Lsn)> {
        let doing = "report its replayed position";
        let row = self.row(doing, "SELECT pg_last_wal_replay_lsn()::text", &[]).await?;
        let replayed = row.lsn(0)?;
        let instance = self.own_instance()?;
        let control = instance.control_data()?;
        let from = (replayed.0 > 0).then_some(replayed);
        instance.scan(control, true, from).await
    }

    pub(crate) fn own_instance(&self) -> Result<&Instance> {
        self.instance.as_ref().ok_or_else(|| {
            Error::format("the session", "it is connected to another member's server")
        })
    }
}

impl Instance {
    /// The timeline of the WAL that ends at `lsn`, from the files in `pg_wal`.
    pub(crate) fn timeline_at(&self, lsn: Lsn) -> Result<Timeline> {
        let control = self.control_data()?;
        let dir = self.wal_dir();
        let history = followed_history(&dir, &control, true, lsn)?;
        for (timeline, begin) in history.begins() {
            // A newer timeline's file may exist without reaching this position.
            if begin < lsn && has_page(&dir, &control, timeline, lsn) {
                return Ok(timeline);
            }
        }
        Ok(control.timeline.max(control.min_recovery_timeline))
    }
}
