//! Finds a sequence number that a Galera member still has after a crash.
//!
//! The number also counts changes of membership, which recovery may not show. Only a commit is
//! certain to store it, and the binary log shows that there was one.

use crate::gtid::position;
use sempre_model::Lsn;
use std::time::{Duration, Instant};

/// InnoDB flushes the last record of a commit within a second.
const FLUSHED_AFTER: Duration = Duration::from_secs(2);

/// The samples of one connection.
#[derive(Default)]
pub(crate) struct DurablePosition {
    /// The last sequence number, and the position in the binary log.
    last: Option<(Lsn, Lsn)>,
    /// A position that a commit has reached.
    committed: Option<Lsn>,
    /// Such a position that waits for the flush, and since when.
    waiting: Option<(Lsn, Instant)>,
    durable: Option<Lsn>,
}

impl DurablePosition {
    /// Takes a sample, and returns the newest durable position.
    pub fn sample(&mut self, applied: Lsn, logged: Lsn, now: Instant) -> Option<Lsn> {
        if let Some((before, _)) = self.last.replace((applied, logged)).filter(|l| l.1 < logged) {
            self.committed = Some(applied.min(Lsn(before.0 + position(1).0)));
        }
        if let Some((lsn, _)) = self.waiting.take_if(|(_, since)| now - *since >= FLUSHED_AFTER) {
            self.durable = Some(lsn);
        }
        self.waiting = self.waiting.or_else(|| Some((self.committed.take()?, now)));
        self.durable
    }
}
