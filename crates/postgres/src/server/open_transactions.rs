//! Reads which transactions of the old primary were open at its failure (ADR 101).
//!
//! A transaction writes its abort record before it releases its locks. So no commit has used the
//! locks of a transaction that the WAL leaves open, or whose abort no commit follows. After the
//! promotion, the server calls all these transactions aborted.

use crate::{Result, Session, replication::wal::WalReader};
use sempre_model::Lsn;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// Only this many of the latest transactions are examined, which takes about 50 ms.
const EXAMINED_MAX: u32 = 100_000;
/// The interval at which the progress of replay is checked.
const REPLAY_POLL: Duration = Duration::from_millis(2);
/// A promotion is delayed by at most this time, if replay stops short of the expected position.
const REPLAY_STALL: Duration = Duration::from_millis(250);

const OPEN: &str = "SELECT next, (SELECT string_agg(id::text, ',') \
      FROM generate_series(greatest(oldest, next - $1), next - 1) id \
      WHERE pg_xact_status(id::text::xid8) = 'in progress') \
    FROM (SELECT pg_snapshot_xmin(s)::text::int8, pg_snapshot_xmax(s)::text::int8 \
      FROM pg_current_snapshot() s) ids(oldest, next)";
/// A transaction that the snapshot shows as running has not released its locks.
const COMMITTED: &str = "SELECT EXISTS (SELECT FROM pg_current_snapshot() s, \
    generate_series($1::int8, pg_snapshot_xmax(s)::text::int8 - 1) id \
    WHERE pg_xact_status(id::text::xid8) = 'committed')";

/// The transactions of a standby that has replayed all its WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransactions {
    /// The replay position before the reading.
    replayed: Lsn,
    /// No transaction with this ID or a higher one had ended.
    next: u64,
    /// The open transactions with lower IDs.
    open: BTreeSet<u64>,
}

impl Session {
    /// Waits until this standby has replayed its WAL up to `end`, as its promotion must anyway, and
    /// reads its transactions. `None` if replay is held up.
    pub async fn open_transactions(&self, end: Lsn) -> Result<Option<OpenTransactions>> {
        let mut progress = (Lsn(0), Instant::now());
        let replayed = loop {
            let Some(state) = self.replay_state().await? else { return Ok(None) };
            if state.replayed >= end {
                break state.replayed;
            }
            if state.replayed > progress.0 {
                progress = (state.replayed, Instant::now());
            }
            if state.wait.is_some() || progress.1.elapsed() >= REPLAY_STALL {
                return Ok(None);
            }
            sleep(REPLAY_POLL).await;
        };
        let row = self.row("report its open transactions", OPEN, &[&EXAMINED_MAX]).await?;
        let open = row.get::<Option<String>>(1)?.unwrap_or_default();
        let open = open.split(',').filter_map(|id| id.parse().ok()).collect();
        Ok(Some(OpenTransactions { replayed, next: row.get(0)?, open }))
    }
}

impl OpenTransactions {
    /// Whether the server, which is now promoted, has replayed no WAL after the reading and has
    /// committed nothing.
    pub async fn is_latest(&self, session: &Session) -> Result<bool> {
        let sql = format!("{COMMITTED}, pg_last_wal_replay_lsn()");
        let row = session.row("report its commits", &sql, &[&self.next]).await?;
        Ok(!row.get::<bool>(0)? && row.lsn(1)? == self.replayed)
    }

    /// Whether no commit of the old primary can have used the locks of this transaction. `session`
    /// is connected to the promoted server.
    pub async fn held_locks(&self, session: &Session, id: u64) -> Result<bool> {
        if id >= self.next || self.open.contains(&id) {
            return Ok(true);
        }
        // A clean shutdown aborts all transactions.
        let (instance, history) = (session.own_instance()?, session.history().await?);
        let mut wal = WalReader::new(&instance.wal_dir(), &instance.control_data()?, &history);
        // A WAL record has the lower half of an ID.
        Ok(sempre_fs_util::run_blocking(|| wal.is_aborted_last(self.replayed, id as u32)))
    }
}
