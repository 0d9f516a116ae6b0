//! This member's copy of the audit log. The members exchange their entries directly and not through
//! Raft, because requests must also be logged while the cluster has no quorum.

use crate::journal::Journal;
use futures_util::future::join_all;
use sempre_api::audit::{AuditEntry, AuditLog, AuditResult};
use sempre_engine::{
    Host,
    peer_call::{read, write},
};
use sempre_fs_util::locked;
use std::{
    mem::take,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// The peer call with new entries.
pub const AUDIT_ADD: &str = "audit/add";
/// The peer call with a digest of the caller's log. The answer is the whole log if it differs.
pub const AUDIT_FETCH: &str = "audit/fetch";

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which a member fetches the entries that it has missed.
const PERIOD: Duration = Duration::from_secs(10);
/// The refusals in a period that get entries of their own, with and without a known token.
const REFUSALS_PER_PERIOD: usize = 20;

#[derive(Default)]
struct Inner {
    log: Arc<AuditLog>,
    seq: u64,
    unstored: Vec<AuditEntry>,
    /// The number of refusals in this period, and the last one beyond the limit.
    refusals: [(usize, Option<AuditEntry>); 2],
}

pub struct AuditStore {
    host: Arc<Host>,
    inner: Mutex<Inner>,
    journal: Mutex<Journal>,
    changed: Notify,
}

impl AuditStore {
    pub fn open(host: Arc<Host>) -> Arc<Self> {
        let (journal, entries) = Journal::open(host.dir.root().join("audit.jsonl"));
        let mut inner = Inner::default();
        Arc::make_mut(&mut inner.log).merge(entries);
        Arc::new(Self {
            host,
            inner: inner.into(),
            journal: journal.into(),
            changed: Notify::new(),
        })
    }

    pub(super) fn log(&self) -> Arc<AuditLog> {
        locked(&self.inner).log.clone()
    }

    /// Logs a request that this member has received.
    pub(super) fn add(&self, mut entry: AuditEntry) {
        let mut inner = locked(&self.inner);
        inner.seq += 1;
        entry.seq = inner.seq;
        if entry.result == AuditResult::Refused {
            let (count, last) = &mut inner.refusals[usize::from(entry.name.is_some())];
            *count += 1;
            if *count > REFUSALS_PER_PERIOD {
                *last = Some(entry);
                return;
            }
        }
        drop(inner);
        let (name, result) = (entry.name.as_deref().unwrap_or("-"), entry.result_text());
        tracing::info!(name, address = %entry.address, request = entry.request, result, "audit");
        let (host, entries) = (self.host.clone(), vec![entry]);
        self.merge(entries.clone());
        tokio::spawn(async move { call_all(&host, AUDIT_ADD, &entries).await });
    }

    pub(super) fn merge(&self, entries: Vec<AuditEntry>) {
        let mut inner = locked(&self.inner);
        let new = Arc::make_mut(&mut inner.log).merge(entries);
        inner.unstored.extend(new);
        self.changed.notify_one();
    }

    fn digest(&self) -> u64 {
        let add = |sum: u64, it: &AuditEntry| sum.rotate_left(5).wrapping_add(it.at_unix_ms);
        self.log().entries.iter().fold(0, add)
    }

    /// Answers [`AUDIT_FETCH`].
    pub(super) fn unless_equal(&self, digest: u64) -> Vec<AuditEntry> {
        if digest == self.digest() { Vec::new() } else { self.log().entries.clone() }
    }

    /// Writes new entries to the file.
    pub async fn store(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            let new = take(&mut locked(&self.inner).unstored);
            let mut journal = locked(&self.journal);
            if !new.is_empty()
                && let Err(error) = journal.store(&new, &self.log().entries)
            {
                tracing::warn!(%error, "could not write the audit log");
            }
        }
    }

    /// Fetches missed entries, and logs the number of refusals beyond the limit.
    pub async fn exchange(self: Arc<Self>) {
        // A new member knows the others only after it has received the cluster state.
        let mut next = Instant::now() + PERIOD / 10;
        loop {
            for entries in call_all(&self.host, AUDIT_FETCH, &self.digest()).await {
                self.merge(entries);
            }
            sleep_until(next).await;
            next = Instant::now() + PERIOD;
            let refusals = take(&mut locked(&self.inner).refusals);
            for (count, last) in refusals {
                let Some(last) = last else { continue };
                let request = format!(
                    "{} more requests, the last: {}",
                    count - REFUSALS_PER_PERIOD,
                    last.request
                );
                self.add(AuditEntry { request, ..last });
            }
        }
    }
}

/// The answers of the other members that have entries.
async fn call_all(host: &Host, method: &str, body: &impl serde::Serialize) -> Vec<Vec<AuditEntry>> {
    let (state, body) = (host.record(), write(body).unwrap_or_default());
    let others = state.members.keys().filter(|name| **name != host.config.name);
    let answers =
        join_all(others.map(|name| host.peers.call(name, method, body.clone(), CALL_TIMEOUT)));
    let lists = answers.await.into_iter().flatten().flat_map(|bytes| read::<Vec<_>>(&bytes));
    lists.filter(|entries| !entries.is_empty()).collect()
}
