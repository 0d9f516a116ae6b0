//! The wait queue of a pool. It is first come, first served, has a timeout, and stops while the
//! pool is paused.

use super::{Permit, PoolKey, Pools, lock};
use crate::session::SessionEnd;
use sempre_route::{hold::gone, stream::Stream};
use sempre_wire::pg::{ErrorResponse, sqlstate};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::time::{self, Instant};

/// The error after `query_wait_timeout_ms`, with PgBouncer's message.
fn wait_timeout() -> SessionEnd {
    SessionEnd::Error(ErrorResponse::fatal(
        sqlstate::PROTOCOL_VIOLATION,
        "query_wait_timeout",
        "All server connections allowed for this user and database are in use, and none became free in time.",
        "Connect again, or raise the connection limits of the pool.",
    ))
}

/// A client in the queue.
struct Waiting<'a> {
    key: &'a PoolKey,
    number: u64,
    since: Instant,
    /// The client is not logged in yet.
    logging_in: bool,
}

impl<'a> Waiting<'a> {
    fn new(pools: &Pools, key: &'a PoolKey, logging_in: bool) -> Self {
        let (number, since) = (pools.number(), Instant::now());
        lock(&key.pool.waiting).insert(number, since);
        key.pool.coming.fetch_add(logging_in.into(), Relaxed);
        Self { key, number, since, logging_in }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        lock(&self.key.pool.waiting).remove(&self.number);
        self.key.pool.coming.fetch_sub(self.logging_in.into(), Relaxed);
        let waited = self.since.elapsed().as_micros() as u64;
        self.key.pool.counts.wait_us.fetch_add(waited, Relaxed);
    }
}

impl Pools {
    /// Takes a permit if one is available immediately.
    pub fn try_enter(&self, key: &PoolKey) -> Option<Permit> {
        if self.paused.borrow().is(&key.pool.database) {
            return None;
        }
        let permits = key.pool.limits.try_take()?;
        Some(Permit::new(&key.pool, permits))
    }

    /// Waits while the pool is paused, before a client logs in through a server.
    pub async fn running(&self, key: &PoolKey, client: &Stream) -> Result<(), SessionEnd> {
        if !self.paused.borrow().is(&key.pool.database) {
            return Ok(());
        }
        let _waiting = Waiting::new(self, key, true);
        self.resumed(key, client).await
    }

    async fn resumed(&self, key: &PoolKey, client: &Stream) -> Result<(), SessionEnd> {
        let mut paused = self.paused.subscribe();
        tokio::select! {
            _ = paused.wait_for(|paused| !paused.is(&key.pool.database)) => Ok(()),
            () = gone(client) => Err(SessionEnd::Silent),
        }
    }

    /// Waits for a permit.
    pub async fn enter(&self, key: &PoolKey, client: &Stream) -> Result<Permit, SessionEnd> {
        if let Some(permit) = self.try_enter(key) {
            return Ok(permit);
        }
        let _waiting = Waiting::new(self, key, false);
        loop {
            // Time spent paused does not count towards the timeout.
            self.resumed(key, client).await?;
            let limit = match self.current.borrow().pool.query_wait_timeout_ms {
                0 => None,
                limit => Some(Instant::now() + Duration::from_millis(limit)),
            };
            let timed_out = async {
                match limit {
                    Some(limit) => time::sleep_until(limit).await,
                    None => std::future::pending().await,
                }
            };
            let permits = tokio::select! {
                permits = key.pool.limits.take() => permits,
                () = gone(client) => return Err(SessionEnd::Silent),
                () = timed_out => return Err(wait_timeout()),
            };
            // The semaphores are never closed.
            let Ok(permits) = permits else { return Err(SessionEnd::Silent) };
            if !self.paused.borrow().is(&key.pool.database) {
                return Ok(Permit::new(&key.pool, permits));
            }
        }
    }
}
