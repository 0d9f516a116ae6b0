//! Resets a server connection in the background after its session has ended.

use super::{Permit, PoolKey, Pools};
use crate::server_connection::ServerConnection;
use sempre_wire::pg::write;
use std::{sync::Arc, time::Duration};
use tokio::time;

/// The time limit for the reset. The connection is closed afterwards.
const RESET_TIMEOUT: Duration = Duration::from_secs(10);

impl Pools {
    /// Resets a connection and returns it to the pool.
    pub fn reset(self: &Arc<Self>, key: PoolKey, mut link: ServerConnection) {
        if self.current.borrow().pool.server_reset.is_empty() {
            link.client = 0;
            self.put(&key, link);
            return;
        }
        let pools = self.clone();
        tokio::spawn(async move {
            match time::timeout(RESET_TIMEOUT, pools.undo(&mut link)).await {
                Ok(true) => pools.put(&key, link),
                _ => {
                    let permit: Option<Permit> = link.permit.take();
                    super::close_gracefully(link);
                    drop(permit);
                    pools.left.notify_waiters();
                }
            }
        });
    }

    async fn undo(&self, link: &mut ServerConnection) -> bool {
        let mut request = Vec::new();
        write::query(&mut request, self.current.borrow().pool.server_reset.as_bytes());
        let Some(answers) = link.ask(&request).await else { return false };
        link.forget_statements();
        link.client = 0;
        answers.errors.is_empty() && link.kept.is_empty()
    }
}
