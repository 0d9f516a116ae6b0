//! Samples the load of the whole cluster, so that every member's console has the graphs.

use super::Service;
use crate::journal::Journal;
use futures_util::future::join_all;
use sempre_api::{
    Backend,
    status::status,
    usage::{INTERVAL_MS, KEPT_MS, Sample},
};
use sempre_engine::{applications::Counters, peer_call::read};
use sempre_member::clock;
use sempre_model::{MemberId, observation::ProcessState};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The peer call that returns a [`Reading`].
pub const USAGE: &str = "usage";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The first interval, ms. It doubles up to [`INTERVAL_MS`], so that a new cluster soon has graphs.
const FIRST_INTERVAL_MS: u64 = 5_000;

/// The measurements of one data member.
#[derive(Serialize, Deserialize)]
pub struct Reading {
    counters: Option<Counters>,
    disk_percent: Option<f64>,
}

impl Service {
    pub(super) async fn own_reading(&self) -> Reading {
        let database = Backend::snapshot(self).database(&self.host.config.name).cloned();
        let mut counters = None;
        if let Some(database) = database.filter(|it| it.process == ProcessState::Running)
            && let Some(instance) = &self.instance
        {
            let counted = self.record().engine().transactions(database.lsn.0);
            let read = timeout(TIMEOUT / 2, instance.counters()).await.ok().and_then(Result::ok);
            counters = read.map(|it| Counters { commits: it.commits.or(counted), ..it });
        }
        let volume = sempre_fs_util::run_blocking(|| rustix::fs::statvfs(self.host.dir.data()));
        let disk_percent = volume.ok().map(|volume| {
            let used = volume.f_blocks.saturating_sub(volume.f_bfree);
            100.0 * used as f64 / (used + volume.f_bavail).max(1) as f64
        });
        Reading { counters, disk_percent }
    }

    async fn reading_of(&self, member: &MemberId) -> Option<(MemberId, Reading)> {
        let reading = match *member == self.host.config.name {
            true => self.own_reading().await,
            false => {
                read(&self.host.peers.call(member, USAGE, Default::default(), TIMEOUT).await.ok()?)
                    .ok()?
            }
        };
        Some((member.clone(), reading))
    }

    fn largest_lag(&self) -> Option<u64> {
        let snapshot = Backend::snapshot(self);
        let members = status(&snapshot).members.into_iter();
        let members = members.filter(|it| !it.tags.is_delayed() && !snapshot.is_silent(&it.name));
        let lags =
            members.filter_map(|member| match snapshot.record.topology().measures_lag_in_time() {
                true => member.database?.lag_ms,
                false => member.database?.replay_lag_bytes,
            });
        lags.max()
    }

    /// Runs until the agent stops.
    pub async fn sample_usage(self: Arc<Self>) {
        let (mut journal, mut all) =
            Journal::open::<Sample>(self.host.dir.root().join("usage.jsonl"));
        let (mut interval_ms, mut previous) = (FIRST_INTERVAL_MS, None);
        loop {
            let now = clock::now_unix_ms();
            all.retain(|it| (now.saturating_sub(KEPT_MS)..=now).contains(&it.at_unix_ms));
            self.usage.send_replace(all.clone());
            sleep(Duration::from_millis(interval_ms)).await;
            interval_ms = INTERVAL_MS.min(2 * interval_ms);
            let state = self.record();
            let readings = join_all(state.data_members().map(|it| self.reading_of(&it.name))).await;
            let readings: BTreeMap<_, _> = readings.into_iter().flatten().collect();
            let commits = state.primary.as_ref().and_then(|it| readings.get(it)?.counters?.commits);
            let current = commits.map(|commits| (state.generation, clock::now_ms(), commits));
            // The counters of two primaries cannot be compared.
            let pair =
                std::mem::replace(&mut previous, current).zip(current).filter(|(a, b)| a.0 == b.0);
            let connections = readings.values().filter_map(|it| Some(it.counters?.connections));
            let sample = Sample {
                at_unix_ms: clock::now_unix_ms(),
                commits_per_s: pair.and_then(|((_, then, before), (_, now, after))| {
                    Some(after.checked_sub(before)? as f64 * 1e3 / (now - then) as f64)
                }),
                lag: self.largest_lag(),
                connections: connections.reduce(u64::saturating_add),
                disk_percent: readings.values().filter_map(|it| it.disk_percent).reduce(f64::max),
            };
            all.push(sample);
            if let Err(error) = journal.store(&[sample], &all) {
                tracing::debug!(%error, "could not store a sample for the graphs");
            }
        }
    }
}
