//! Samples the counts of transaction replay in this member's routers, and sums them over all members.

use super::Service;
use crate::{journal::Journal, peer::REPLAYS, routing::view};
use futures_util::future::join_all;
use sempre_api::{
    Backend,
    replays::{ReplayCounts, Replays, Sample},
};
use sempre_engine::peer_call::{read, write};
use sempre_fs_util::locked;
use sempre_member::clock;
use sempre_model::MemberId;
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// The time between two samples, which limits the error of their times.
const INTERVAL: Duration = Duration::from_millis(250);
/// The wait for another member. The console waits this long before it updates a page.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The number of samples that are kept: 20 for each entry of a full history. An interval without an
/// interrupted transaction has none.
const SAMPLES_MAX: usize = 20 * sempre_model::cluster_state::HISTORY_MAX;

/// The samples of this member.
#[derive(Default)]
pub struct ReplayLog(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    /// The routers' counters at the last sample.
    counters: ReplayCounts,
    /// The samples, oldest first.
    all: Vec<Sample>,
    /// The number of samples at the end of `all` that are not stored yet.
    unstored: usize,
}

impl Service {
    /// The samples, after adding what the routers have counted since the last one.
    fn current_samples(&self) -> MutexGuard<'_, Samples> {
        let mut samples = locked(&self.replay_log.0);
        let counters = view::counters(self.routers().iter()).replays;
        let counts = counters.since(&samples.counters);
        samples.counters = counters;
        if !counts.is_empty() {
            samples.all.push(Sample { at_unix_ms: clock::now_unix_ms(), counts });
            let excess = samples.all.len().saturating_sub(SAMPLES_MAX);
            samples.all.drain(..excess);
            samples.unstored = SAMPLES_MAX.min(samples.unstored + 1);
        }
        samples
    }

    pub(super) fn own_replays(&self, since_unix_ms: u64) -> Replays {
        let (state, samples) = (self.record(), self.current_samples());
        Replays::of(samples.all.iter().filter(|it| it.at_unix_ms >= since_unix_ms), &state.history)
    }

    async fn replays_of(&self, member: &MemberId, since_unix_ms: u64) -> Option<Replays> {
        if *member == self.host.config.name {
            return Some(self.own_replays(since_unix_ms));
        }
        if Backend::snapshot(self).is_silent(member) {
            return None;
        }
        let request = write(&since_unix_ms).ok()?;
        read(&self.host.peers.call(member, REPLAYS, request, TIMEOUT).await.ok()?).ok()
    }

    pub(super) async fn all_replays(&self, since_unix_ms: u64) -> Replays {
        let state = self.record();
        let calls: Vec<_> =
            state.members.keys().map(|member| self.replays_of(member, since_unix_ms)).collect();
        let answers = join_all(calls).await;
        let mut all = Replays::default();
        for (member, answer) in state.members.keys().zip(answers) {
            match answer {
                Some(replays) => all.include(&replays),
                None => all.missing_members.push(member.clone()),
            }
        }
        all
    }

    /// The samples that are not stored yet, and all samples. `None` if all are stored.
    fn take_unstored_samples(&self) -> Option<(Vec<Sample>, Vec<Sample>)> {
        let mut samples = self.current_samples();
        let unstored = std::mem::take(&mut samples.unstored);
        let new = &samples.all[samples.all.len() - unstored..];
        (unstored > 0).then(|| (new.to_vec(), samples.all.clone()))
    }

    /// Runs until the agent stops.
    pub async fn sample_replays(self: Arc<Self>) {
        let (mut journal, stored) =
            Journal::open::<Sample>(self.host.dir.root().join("replays.jsonl"));
        self.current_samples().all.splice(..0, stored);
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Some((new, all)) = self.take_unstored_samples()
                && let Err(error) = journal.store(&new, &all)
            {
                tracing::warn!(%error, "could not store the counts of interrupted transactions");
            }
        }
    }
}
