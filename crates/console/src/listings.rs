//! The cache of repository listings for the Backups page.
//!
//! A listing reads the whole repository, which is slow and costs money in S3. All open pages
//! therefore share one, and a task refreshes it, so that a slow repository delays no page.

use crate::view::View;
use sempre_api::{
    ActionError,
    backup::{Listing, responses::BackupList},
    codes,
    http::Gateway,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The maximum age of a listing while nothing indicates a change.
const AGE_MAX: Duration = Duration::from_secs(300);
/// The age at which a listing is replaced if it may be outdated.
const AGE_MIN: Duration = Duration::from_secs(5);
/// The age at which a failed listing is repeated.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// How long a page waits for the first listing before it is sent without one.
const FIRST_WAIT: Duration = Duration::from_millis(300);

/// The outcome of listing one repository.
pub struct Listed {
    /// The start of the listing.
    pub at_unix_ms: u64,
    pub result: Result<Option<Listing>, ActionError>,
    ended: Instant,
    /// The newest event and the repository's WAL gap at the start. Every backup job adds an event.
    marker: Marker,
}

type Marker = (Option<u64>, Option<bool>);

/// The listings by repository. A cluster without repositories has the one key `None`, whose result
/// tells whether the engine supports backups.
pub type ByRepository = BTreeMap<Option<String>, Arc<Listed>>;

#[derive(Default)]
struct Entry {
    listed: Option<Arc<Listed>>,
    running: bool,
}

#[derive(Default)]
pub struct Listings(Mutex<BTreeMap<Option<String>, Entry>>);

impl Listed {
    fn is_due(&self, marker: Marker, now: Instant) -> bool {
        // The WAL that completes a new backup reaches the repository shortly after the backup.
        let awaits_wal = |listing: &Listing| {
            listing.backups.last().is_some_and(|newest| {
                let age =
                    Duration::from_millis(self.at_unix_ms.saturating_sub(newest.ended_unix_ms));
                newest.reach < newest.stop && age < AGE_MAX
            })
        };
        let limit = match &self.result {
            _ if marker != self.marker => AGE_MIN,
            Ok(Some(listing)) if awaits_wal(listing) => AGE_MIN,
            Ok(_) => AGE_MAX,
            Err(_) => RETRY_TIME,
        };
        now.duration_since(self.ended) >= limit
    }
}

impl Listings {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Option<String>, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the known listings, and starts to refresh those that are due.
    pub async fn get(self: &Arc<Self>, gateway: &Gateway, view: &View) -> ByRepository {
        let first = self.refresh(gateway, view);
        // A listing that is late appears with a later event.
        let _late = tokio::time::timeout(FIRST_WAIT, futures_util::future::join_all(first)).await;
        let entries = self.lock();
        entries.iter().filter_map(|(name, e)| Some((name.clone(), e.listed.clone()?))).collect()
    }

    /// Returns the tasks of the repositories that have no listing yet.
    fn refresh(
        self: &Arc<Self>,
        gateway: &Gateway,
        view: &View,
    ) -> Vec<tokio::task::JoinHandle<()>> {
        let event = view.snapshot.record.events.last().map(|event| event.seq);
        let repositories = view.status.repositories.iter();
        let mut wanted: BTreeMap<_, Marker> = repositories
            .map(|r| (Some(r.name.clone()), (event, r.archive.map(|a| a.gap.is_some()))))
            .collect();
        if wanted.is_empty() {
            wanted.insert(None, (event, None));
        }
        let mut entries = self.lock();
        entries.retain(|name, entry| entry.running || wanted.contains_key(name));
        let mut first = Vec::new();
        for (name, marker) in wanted {
            let entry = entries.entry(name.clone()).or_default();
            let is_due = entry.listed.as_ref().is_none_or(|l| l.is_due(marker, Instant::now()));
            if entry.running || !is_due {
                continue;
            }
            entry.running = true;
            let (listings, gateway, at_unix_ms) = (self.clone(), gateway.clone(), view.now());
            let task = tokio::spawn(async move {
                let result = list(&gateway, name.clone()).await;
                let listed = Listed { at_unix_ms, result, ended: Instant::now(), marker };
                let entry = Entry { listed: Some(Arc::new(listed)), running: false };
                listings.lock().insert(name, entry);
            });
            first.extend(entry.listed.is_none().then_some(task));
        }
        first
    }
}

async fn list(
    gateway: &Gateway,
    repository: Option<String>,
) -> Result<Option<Listing>, ActionError> {
    let what = "the repository was not listed";
    let limit = sempre_api::http::REQUEST_TIME;
    let answer = tokio::time::timeout(limit, gateway.list_backups(repository));
    let answer = answer.await.map_err(|_| {
        codes::REPOSITORY.error(what, format!("it did not respond within {} s", limit.as_secs()))
    })??;
    let list: BackupList = serde_json::from_value(answer)
        .map_err(|why| codes::INTERNAL.error(what, why.to_string()))?;
    Ok(list.repositories.into_iter().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_is_refreshed_soon_only_after_a_change_or_a_failure() {
        let (ended, marker, changed) = (Instant::now(), (Some(1), None), (Some(2), None));
        let listed = Listed { at_unix_ms: 0, result: Ok(None), ended, marker };
        assert!(!listed.is_due(marker, ended + RETRY_TIME));
        assert!(listed.is_due(marker, ended + AGE_MAX));
        assert!(!listed.is_due(changed, ended));
        assert!(listed.is_due(changed, ended + AGE_MIN));
        let failed = Listed { result: Err(codes::REPOSITORY.error("", "")), ..listed };
        assert!(!failed.is_due(marker, ended + AGE_MIN));
        assert!(failed.is_due(marker, ended + RETRY_TIME));
    }
}
