//! The loop in which every command waits for the cluster, and its time limits.
//!
//! A member that does not answer ends no wait by itself, because the operation continues without it.

mod request;

pub use request::{Outcome, Request};

use crate::terminal::{Progress, fail::Fail};
use sempre_api::{Client, Status, codes, progress::Tracker};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The usual interval between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time without an answer of any member after which a command gives up.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between two checks for progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a long wait says what it waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The result of one poll.
pub enum Poll<T> {
    /// No member has answered with a state that contains the request.
    Unanswered,
    /// The wait continues.
    Pending,
    /// The wait continues without a pause, because the member has waited before it answered.
    Again,
    /// The wait ends with this result.
    Ready(T),
}

impl<T> From<Option<T>> for Poll<T> {
    fn from(result: Option<T>) -> Self {
        result.map_or(Self::Pending, Self::Ready)
    }
}

/// When a wait gives up.
pub enum Limit<'a> {
    /// Never.
    None,
    /// After this time.
    Total(Duration),
    /// When no member has answered for this time.
    Silence(Duration),
    /// When the members of the tracker have made no progress for this time.
    Stall(Duration, Tracker, Option<&'a Progress>),
}

/// A wait for the cluster.
pub struct Wait<'a> {
    client: &'a Client,
    limit: Limit<'a>,
    interval: Duration,
}

impl<'a> Wait<'a> {
    /// A wait that polls at the usual interval.
    pub fn new(client: &'a Client, limit: Limit<'a>) -> Self {
        Self { client, limit, interval: POLL_INTERVAL }
    }

    /// A wait that gives up when no member has made progress for `limit`.
    pub fn advancing(client: &'a Client, limit: Duration, progress: Option<&'a Progress>) -> Self {
        Self::new(client, Limit::Stall(limit, Tracker::default(), progress))
    }

    /// Sets the interval between two polls.
    pub fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Repeats `poll` until it has a result or fails. Returns `None` at the limit.
    pub async fn until<T>(
        self,
        mut poll: impl AsyncFnMut() -> Result<Poll<T>, Fail>,
    ) -> Result<Option<T>, Fail> {
        let Self { client, limit, interval } = self;
        let total = if let Limit::Total(total) = limit { total } else { Duration::MAX };
        let silence = if let Limit::Silence(time) = limit { time } else { Duration::MAX };
        let polls = async {
            let (began, mut answered) = (Instant::now(), Instant::now());
            loop {
                match poll().await? {
                    Poll::Ready(result) => return Ok(Some(result)),
                    Poll::Pending => answered = Instant::now(),
                    Poll::Again => {
                        answered = Instant::now();
                        continue;
                    }
                    Poll::Unanswered => {}
                }
                if began.elapsed() >= total || answered.elapsed() >= silence {
                    return Ok(None);
                }
                sleep(interval).await;
            }
        };
        let Limit::Stall(limit, tracker, progress) = limit else { return polls.await };
        while_tracking(client, tracker, limit, progress, polls).await.unwrap_or(Ok(None))
    }

    /// Passes each status that contains `version` of the cluster state to `check`, until that has a
    /// result or fails. Returns `None` at the limit.
    pub async fn until_status<T>(
        self,
        version: u64,
        mut check: impl AsyncFnMut(Status) -> Result<Option<T>, Fail>,
    ) -> Result<Option<T>, Fail> {
        let client = self.client;
        self.until(async || match client.status().await {
            Ok(status) if status.record_version >= version => check(status).await.map(Poll::from),
            _ => Ok(Poll::Unanswered),
        })
        .await
    }
}

/// The error for a wait that timed out. The operation may still complete.
pub fn too_long(what: impl Into<String>) -> Fail {
    Fail::coded(codes::TIMED_OUT, what, "the command timed out while waiting for progress")
}

/// Returns the result of `work`, or `None` if the cluster has made no progress for `limit`.
pub async fn while_advancing<T>(
    client: &Client,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    while_tracking(client, Tracker::default(), limit, None, work).await
}

/// Like [`while_advancing`], but only the members of `tracker` count.
async fn while_tracking<T>(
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The result of a wait whose first three polls return `early`, and whose fourth is ready.
    async fn wait(limit: Limit<'_>, early: fn() -> Poll<()>) -> Option<()> {
        let (client, mut polls) = (Client::new(Vec::<String>::new(), None).unwrap(), 0);
        let poll = async || {
            polls += 1;
            Ok(if polls > 3 { Poll::Ready(()) } else { early() })
        };
        Wait::new(&client, limit).until(poll).await.unwrap()
    }

    #[tokio::test]
    async fn only_the_limit_ends_a_wait_without_a_result() {
        assert_eq!(wait(Limit::None, || Poll::Unanswered).await, Some(()));
        assert_eq!(wait(Limit::Silence(POLL_INTERVAL), || Poll::Unanswered).await, None);
        assert_eq!(wait(Limit::Silence(2 * POLL_INTERVAL), || Poll::Pending).await, Some(()));
        assert_eq!(wait(Limit::Total(POLL_INTERVAL), || Poll::Pending).await, None);
    }
}
