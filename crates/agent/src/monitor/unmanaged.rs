//! Kills a server that runs on the member's data directory without the guard, such as one that
//! `pg_ctl restart` or an init script started. No lease limits such a server. A server whose data
//! are not known to be this cluster's is left alone.

use crate::event::Event;
use sempre_engine::{Host, Instance};
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, task::spawn_blocking, time::sleep};

/// The interval between two searches while the guard runs no database.
const INTERVAL: Duration = Duration::from_millis(100);

/// Searches until the control loop ends.
pub async fn run(host: Arc<Host>, instance: Arc<dyn Instance>, events: mpsc::Sender<Event>) {
    let mut guard = host.guard.status();
    while guard.wait_for(|status| status.nothing_runs()).await.is_ok() {
        sleep(INTERVAL).await;
        let data = host.dir.data();
        let found = spawn_blocking(move || sempre_guard::orphaned_processes(&data)).await;
        if found.unwrap_or_default().is_empty() || !instance.owns_data().await {
            continue;
        }
        let (dir, status) = (host.dir.clone(), guard.clone());
        let killed = spawn_blocking(move || {
            // Until sempre has configured it once, a running server waits for its adoption.
            if !status.borrow().nothing_runs() || !dir.was_configured() {
                return Vec::new();
            }
            // The programs of a major upgrade start servers that accept no clients.
            if dir.applied().conversion.is_some() {
                return Vec::new();
            }
            sempre_guard::kill_unmanaged(&dir.data(), || status.borrow().guard_pid)
        });
        if let Some(pid) = killed.await.unwrap_or_default().first()
            && events.send(Event::Unmanaged(*pid)).await.is_err()
        {
            return;
        }
    }
}
