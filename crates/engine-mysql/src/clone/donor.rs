//! The donor's side of a MariaDB clone.

use super::{CHUNK_TIMEOUT, ChunkRequest, OUTAGE_MAX};
use crate::MysqlServer;
use anyhow::Result;
use bytes::Bytes;
use sempre_model::MemberId;
use sempre_mysql::{Session, Source};
use sempre_net::RpcError;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

/// A donor answers within this time, even if `mariadb-backup` has yet to write the chunk.
const ANSWER_WITHIN: Duration = Duration::from_secs(50);
/// While clients wait for the clone's backup lock, a donor that cannot read ahead waits this long
/// for a request.
const BLOCKING_MAX: Duration = Duration::from_secs(10);
/// Reading ahead lets a request through after this time.
const READ_AHEAD_TURN: Duration = Duration::from_secs(1);

/// Whether the donor reads the stream before the recipient asks for it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadAhead {
    Off,
    On,
    Failed,
}

/// A clone that this member is serving.
struct ServedClone {
    to: MemberId,
    copy: u64,
    /// The number of the next chunk. The last chunk is kept, because a response may be lost, and a
    /// request may arrive over two networks.
    next: u64,
    last: Bytes,
    asked: Instant,
    source: Source,
    ahead: ReadAhead,
}

impl ServedClone {
    /// Whether all chunks were sent.
    fn is_complete(&self) -> bool {
        self.next > 0 && self.last.is_empty()
    }
}

/// The clone that this member is serving. MariaDB allows only one backup at a time.
#[derive(Default)]
pub struct CloneDonor {
    reading: Arc<Mutex<Option<ServedClone>>>,
}

impl CloneDonor {
    /// Ends a clone whose recipient has given up. Its `mariadb-backup` may hold a backup lock, and
    /// it keeps copying the redo log to a temporary file.
    pub(crate) fn end_abandoned(&self) {
        if let Ok(mut slot) = self.reading.try_lock() {
            slot.take_if(|reading| reading.asked.elapsed() > OUTAGE_MAX + 2 * CHUNK_TIMEOUT);
        }
    }

    /// Releases the clients that wait for the backup lock of a clone: the rest of the clone is read
    /// ahead. Without space for that, a stalled clone is ended, and its recipient is returned.
    pub(crate) async fn release_clients(&self, session: &mut Session) -> Result<Option<MemberId>> {
        let may_block =
            |reading: &ServedClone| !reading.is_complete() && reading.ahead != ReadAhead::On;
        if !self.reading.try_lock().is_ok_and(|slot| slot.as_ref().is_some_and(may_block)) {
            return Ok(None);
        }
        let waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
            WHERE STATE = 'Waiting for backup lock' AND USER <> 'system user' AND TIME >= 1";
        if session.query(waiting).await?.value() == "0" {
            return Ok(None);
        }
        let Ok(mut slot) = self.reading.try_lock() else { return Ok(None) };
        if let Some(reading) = slot.as_mut().filter(|reading| reading.ahead == ReadAhead::Off) {
            reading.ahead = ReadAhead::On;
            tokio::spawn(read_ahead(self.reading.clone(), reading.copy));
        }
        let ended = slot.take_if(|reading| {
            reading.ahead == ReadAhead::Failed && reading.asked.elapsed() > BLOCKING_MAX
        });
        Ok(ended.map(|reading| reading.to))
    }
}

/// Reads the rest of a clone into a temporary file.
async fn read_ahead(slot: Arc<Mutex<Option<ServedClone>>>, copy: u64) {
    loop {
        let mut slot = slot.lock().await;
        let Some(reading) = slot.as_mut().filter(|reading| reading.copy == copy) else { return };
        match timeout(READ_AHEAD_TURN, reading.source.read_ahead()).await {
            Ok(Ok(true)) | Err(_) => {}
            Ok(Ok(false)) => return,
            Ok(Err(error)) => {
                tracing::warn!(%error, "clients wait for the backup lock of a clone");
                reading.ahead = ReadAhead::Failed;
                return;
            }
        }
    }
}

impl MysqlServer {
    /// Answers [`COPY`].
    pub async fn serve_chunk(
        &self,
        from: &MemberId,
        asked: &ChunkRequest,
    ) -> Result<Bytes, RpcError> {
        let failed = |error: anyhow::Error| RpcError::Failed(format!("{error:#}"));
        let mut slot = self.donor.reading.lock().await;
        let is_requested =
            |reading: &ServedClone| reading.to == *from && reading.copy == asked.copy;
        if asked.number == 0 && !slot.as_ref().is_some_and(is_requested) {
            if let Some(other) = slot.as_ref()
                && other.to != *from
                && !other.is_complete()
                && other.asked.elapsed() < CHUNK_TIMEOUT
            {
                return Err(RpcError::Busy(format!(
                    "the donor is serving a clone to {}",
                    other.to
                )));
            }
            // A member that starts a new clone has abandoned its previous one.
            *slot = None;
            *slot = Some(self.begin_clone(from, asked.copy).map_err(failed)?);
        }
        let Some(reading) = slot.as_mut().filter(|reading| is_requested(reading)) else {
            return Err(RpcError::Refused("this clone is no longer in progress".into()));
        };
        reading.asked = Instant::now();
        if asked.number == reading.next {
            let chunk = timeout(ANSWER_WITHIN, reading.source.next()).await;
            let chunk = chunk.map_err(|_| RpcError::Busy("`mariadb-backup` is running".into()))?;
            reading.last = chunk.map_err(|e| failed(e.into()))?.into();
            reading.next += 1;
        } else if asked.number + 1 != reading.next {
            return Err(RpcError::BadRequest(
                "the requested chunk of the clone is no longer available".into(),
            ));
        }
        Ok(reading.last.clone())
    }

    fn begin_clone(&self, to: &MemberId, copy: u64) -> Result<ServedClone> {
        let source = self.instance.begin_reading(&self.secrets()?.admin)?;
        let (to, asked) = (to.clone(), Instant::now());
        Ok(ServedClone {
            to,
            copy,
            next: 0,
            last: Bytes::new(),
            asked,
            source,
            ahead: ReadAhead::Off,
        })
    }
}
