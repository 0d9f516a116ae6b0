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
    replication::wal::{WalReader, followed_history, has_page},
    server::session::{get, lsn},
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
        let doing = "report its walreceiver state";
        let instance = self.own_instance()?;
        if instance.knows_an_upstream() {
            return Err(Error::DataDir {
                doing: "fence",
                data_dir: instance.layout.data_dir.clone(),
                why: "its configuration names an upstream; write it without one first".into(),
            });
        }
        let row = self.row(doing, STATE_QUERY, &[]).await?;
        if !get::<bool>(&row, 0, doing)? {
            return Err(Error::DataDir {
                doing: "fence",
                data_dir: instance.layout.data_dir.clone(),
                why: "the server is not a standby".into(),
            });
        }
        let (loaded, receiver): (bool, i64) = (get(&row, 1, doing)?, get(&row, 2, doing)?);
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
        let doing = "report its paused position";
        let look = "SELECT pg_is_wal_replay_paused(), pg_last_wal_replay_lsn()::text";
        let row = self.row(doing, look, &[]).await?;
        if !get::<bool>(&row, 0, doing)? {
            return Ok(None);
        }
        let at = lsn(&row, 1, doing)?;
        Ok(Some((self.own_instance()?.timeline_at(at)?, at)))
    }

    async fn received(&self) -> Result<(Timeline, Lsn)> {
        let doing = "report its replayed position";
        let row = self.row(doing, "SELECT pg_last_wal_replay_lsn()::text", &[]).await?;
        let replayed = lsn(&row, 0, doing)?;
        let instance = self.own_instance()?;
        let control = instance.control_data()?;
        let from = (replayed.0 > 0).then_some(replayed);
        let end = instance.scan(control, true, from).await?;
        Ok((end.timeline, end.lsn))
    }

    fn own_instance(&self) -> Result<&Instance> {
        self.instance.as_ref().ok_or_else(|| Error::Format {
            what: "the session".into(),
            why: "it is connected to another member's server".into(),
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

    /// Scans the WAL of a data directory in any state; for tests and repairs.
    #[doc(hidden)]
    pub fn walk_wal(&self, from: Lsn) -> Result<(Timeline, Lsn)> {
        let control = self.control_data()?;
        let history = followed_history(&self.wal_dir(), &control, true, from)?;
        let end = WalReader::new(&self.wal_dir(), &control, &history).end_from(from);
        Ok((end.timeline, end.lsn))
    }
}
