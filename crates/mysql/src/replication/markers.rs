//! Counts the marker transactions that the observation of a MariaDB primary writes. Its GTIDs do
//! not tell them from the commits of clients.

use crate::Result;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// The time limit for a standby to acknowledge a marker.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(500);

/// See the module.
#[derive(Clone, Default)]
pub struct Markers(Arc<watch::Sender<Counts>>);

#[derive(Default)]
struct Counts {
    running: u64,
    committed: u64,
}

impl Markers {
    pub(crate) async fn count(&self, write: impl Future<Output = Result<()>>) -> Result<()> {
        self.0.send_modify(|counts| counts.running += 1);
        let written = write.await;
        self.0.send_modify(|counts| {
            counts.running -= 1;
            counts.committed += u64::from(written.is_ok());
        });
        written
    }

    /// The markers that have committed or may do so.
    pub fn at_most(&self) -> u64 {
        let counts = self.0.borrow();
        counts.committed + counts.running
    }

    /// The markers that have committed, after a short wait for the running ones.
    pub async fn at_least(&self) -> u64 {
        let mut counts = self.0.subscribe();
        let settled = async { counts.wait_for(|counts| counts.running == 0).await.is_ok() };
        let _ = timeout(SETTLE_TIMEOUT, settled).await;
        self.0.borrow().committed
    }
}
