//! Scheduling of state checks for idle sessions, and the cache of function effects: see
//! [`crate::state_checks`].
//!
//! A timer for each session would slow every query ([`sempre_route::Threads`]), so one task asks the
//! sessions in turn. The query reads the server's lock table, which blocks all other sessions for a
//! moment and grows with each query that runs. Hundreds at once would therefore never catch up.

use super::{MAINTENANCE_INTERVAL, Pool, Pools, info::ServerInfo, lock};
use sempre_wire::pg::state::Routines;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// The time between the starts of two checks. The query takes about a millisecond.
const SPACING: Duration = Duration::from_millis(10);
/// The maximum number of checks that run at once.
const CONCURRENT: usize = 4;

/// The state check flags of the session that uses a server connection.
#[derive(Default)]
pub(crate) struct StateCheckFlags {
    /// The session has run a statement since its last state check.
    ran: AtomicBool,
    /// The session must check its state as soon as nothing is in flight.
    due: AtomicBool,
    /// The state query is in flight.
    running: AtomicBool,
}

impl StateCheckFlags {
    /// Notes that the session has run a statement.
    pub fn note(&self) {
        self.ran.store(true, Relaxed);
    }

    pub fn has_run(&self) -> bool {
        self.ran.load(Relaxed)
    }

    /// Requests a state check.
    pub fn ask(&self) {
        self.due.store(true, Relaxed);
    }

    pub fn are_due(&self) -> bool {
        self.due.load(Relaxed)
    }

    pub fn set_running(&self, is_running: bool) {
        self.running.store(is_running, Relaxed);
    }

    fn is_running(&self) -> bool {
        self.running.load(Relaxed)
    }

    /// Notes that no state check is needed any more.
    pub fn asked(&self) {
        self.set_running(false);
        self.ran.store(false, Relaxed);
        self.due.store(false, Relaxed);
    }
}

impl Pools {
    /// Requests state checks from the sessions that have been idle longest, a few at a time.
    pub(super) async fn schedule_state_checks(&self) {
        let mut running: Vec<Arc<ServerInfo>> = Vec::new();
        let is_due = |server: &ServerInfo| {
            server.checks.has_run()
                && !server.checks.are_due()
                && server.times.since_request() >= MAINTENANCE_INTERVAL
        };
        loop {
            let next_round = Instant::now() + MAINTENANCE_INTERVAL;
            let mut servers = self.servers();
            servers.retain(|server| is_due(server));
            servers.sort_by_cached_key(|server| server.times.requested());
            while !servers.is_empty() && Instant::now() < next_round {
                // Only this list still has a connection that was closed.
                running
                    .retain(|server| server.checks.is_running() && Arc::strong_count(server) > 1);
                if running.len() < CONCURRENT {
                    let server = servers.remove(0);
                    if !is_due(&server) {
                        continue;
                    }
                    server.checks.ask();
                    server.nudge();
                    running.push(server);
                }
                sleep(SPACING).await;
            }
            sleep_until(next_round).await;
        }
    }
}

impl Pool {
    /// The functions of the pool's database, and whether the caller must check them for changes.
    /// One caller per second must, and every caller until the functions have been read once.
    pub fn routines_to_check(&self) -> (Arc<Routines>, bool) {
        let (routines, checked) = &mut *lock(&self.routines);
        let is_due = routines.version.is_empty() || checked.elapsed() >= MAINTENANCE_INTERVAL;
        if is_due {
            *checked = Instant::now();
        }
        (routines.clone(), is_due)
    }

    pub fn routines(&self) -> Arc<Routines> {
        lock(&self.routines).0.clone()
    }

    pub fn set_routines(&self, routines: Routines) {
        *lock(&self.routines) = (Arc::new(routines), Instant::now());
    }
}
