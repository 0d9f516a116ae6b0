//! Lets a command wait for as long as the cluster makes progress.

use crate::terminal::Progress;
use sempre_api::{Client, Status, progress::Tracker};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between two checks for progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a long wait says what it waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the result of `work`, or `None` if the cluster has made no progress for `limit`.
pub async fn while_advancing<T>(
    client: &Client,
    limit: Duration,
    progress: Option<&Progress>,
    work: impl Future<Output = T>,
) -> Option<T> {
    while_tracking(client, Tracker::default(), limit, progress, work).await
}

/// Like [`while_advancing`], but only the members of `tracker` count.
pub async fn while_tracking<T>(
    client: &Client,
    tracker: Tracker,
    limit: Duration,
    progress: Option<&Progress>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = stalls(client, tracker, limit, progress) => None,
    }
}

async fn stalls(
    client: &Client,
    mut tracker: Tracker,
    limit: Duration,
    progress: Option<&Progress>,
) {
    let mut reported = Instant::now();
    while tracker.idle < limit {
        let began = Instant::now();
        sleep(CHECK_INTERVAL).await;
        let status: Option<Status> = client.status().await.ok();
        let members = status.map(|status| status.members).unwrap_or_default();
        if let Some(activity) = tracker.update(&members, began.elapsed())
            && reported.elapsed() >= REPORT_INTERVAL
        {
            reported = Instant::now();
            let line = format!("waiting: {}", sempre_api::render::clean(&activity));
            match progress {
                Some(progress) => progress.line(&line),
                None => eprintln!("{line}"),
            }
        }
    }
}
