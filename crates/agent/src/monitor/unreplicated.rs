//! Searches for objects whose contents replication does not carry.

use crate::event::Event;
use anyhow::Result;
use sempre_engine::{Host, Instance};
use sempre_model::unreplicated::sample;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};

/// The shortest pause between two searches.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause is at least this many times as long as the search, which grows with the schema.
const PAUSE_FACTOR: u32 = 20;
/// A search that takes longer is abandoned.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Searches this member's server until the control loop ends.
pub async fn run(host: Arc<Host>, instance: Arc<dyn Instance>, events: mpsc::Sender<Event>) {
    let mut next = Instant::now();
    loop {
        let search =
            async { if host.is_running() { instance.unreplicated().await } else { Ok(None) } };
        if let Some(objects) = paced(&mut next, search).await.flatten()
            && events.send(Event::Unreplicated(sample(objects))).await.is_err()
        {
            return;
        }
    }
}

/// Runs a search at the time `next`, and sets the time of the following one.
pub(super) async fn paced<T>(
    next: &mut Instant,
    search: impl Future<Output = Result<T>>,
) -> Option<T> {
    sleep_until(*next).await;
    let began = Instant::now();
    let found = timeout(TIMEOUT, search).await.unwrap_or_else(|late| Err(late.into()));
    let factor = if found.is_ok() || began.elapsed() >= TIMEOUT { PAUSE_FACTOR } else { 1 };
    *next = Instant::now() + PAUSE_MIN.max(began.elapsed() * factor);
    found.inspect_err(|error| tracing::debug!(%error, "could not list unreplicated objects")).ok()
}
