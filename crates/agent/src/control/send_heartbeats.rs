//! Sends heartbeats, which also renew the primary's lease.

use super::{ControlLoop, Event, HEARTBEAT_TIMEOUT_FACTOR, HEARTBEATS_IN_FLIGHT_MAX, RENEW_WITHIN};
use crate::state::{
    State,
    heartbeat::{HEARTBEAT, Heartbeat},
};
use bytes::Bytes;
use sempre_decide::Millis;
use sempre_guard::Lease;
use sempre_member::clock;
use sempre_model::{Generation, MemberId, Observation};
use std::{collections::BTreeMap, time::Duration};

impl ControlLoop {
    pub(super) fn extend_lease(&mut self, until: Millis) {
        let generation = self.state.record.generation;
        let armed = self.state.guard.postmaster.as_ref().and_then(|p| p.generation);
        if armed != Some(generation) {
            return;
        }
        let lease = self.lease(generation, until);
        let host = self.host.clone();
        tokio::spawn(async move {
            let renewed = host.guard.renew(lease, RENEW_WITHIN).await;
            if let Err(error) = host.replace_silent_guard(renewed).await {
                tracing::warn!(%error, "could not pass the renewed lease to the guard");
            }
        });
    }

    /// The lease as the guard holds it. The guard starts to kill the database a margin before
    /// expiry.
    pub(super) fn lease(&self, generation: Generation, until: Millis) -> Lease {
        let margin = self.state.record.policy.lease_margin_ms;
        Lease { generation, deadline: clock::boot_time(until.saturating_sub(margin)) }
    }

    /// Sends a heartbeat to every member on every network path, with a lease renewal if this member
    /// is the primary.
    pub(super) fn send_heartbeats(&mut self) {
        let now = clock::now_ms();
        self.work.last_heartbeat = now;
        self.state.now_unix_ms = clock::now_unix_ms();
        let complete = |state: &State, own: &mut Observation| self.notices.add_to(own, state, now);
        let (whole, until) = self.state.next_heartbeat(now, self.consensus.promised(), complete);
        if let Some(until) = until {
            self.extend_lease(until);
        }
        let interval = Duration::from_millis(self.state.record.policy.heartbeat_ms);
        let others: Vec<(MemberId, usize)> = self
            .state
            .record
            .members
            .values()
            .filter(|m| m.name != self.state.me)
            .map(|m| (m.name.clone(), m.paths.len()))
            .collect();
        let state_changed = whole.state_changed;
        let light = Heartbeat { observation: None, ..whole };
        let mut heartbeats = [light, whole];
        // Bodies are shared by all recipients. Usually only the first path carries the observation.
        let mut bodies: BTreeMap<(usize, bool), Option<Bytes>> = BTreeMap::new();
        for (to, count) in others {
            let only = self.state.observation_path(&to, count, now);
            let mut sent_whole = false;
            for path in 0..count {
                let is_whole = state_changed || only.is_none_or(|only| only == path);
                let body = bodies.entry((path, is_whole)).or_insert_with(|| {
                    let heartbeat = &mut heartbeats[usize::from(is_whole)];
                    heartbeat.path = path;
                    serde_json::to_vec(heartbeat).ok().map(Bytes::from)
                });
                let Some(body) = body.clone() else { continue };
                let in_flight = self.work.in_flight.entry((to.clone(), path)).or_default();
                if *in_flight >= HEARTBEATS_IN_FLIGHT_MAX {
                    continue;
                }
                *in_flight += 1;
                sent_whole |= is_whole;
                self.state.unanswered_since.entry((to.clone(), path)).or_insert(now);
                let (peers, events, to) =
                    (self.host.peers.clone(), self.events.clone(), to.clone());
                tokio::spawn(async move {
                    let sent = std::time::Instant::now();
                    let answer = peers
                        .call_on(&to, path, HEARTBEAT, body, interval * HEARTBEAT_TIMEOUT_FACTOR)
                        .await
                        .ok()
                        .and_then(|bytes| serde_json::from_slice(&bytes).ok());
                    let rtt_us = u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX);
                    let _ = events.send(Event::Answered { from: to, path, rtt_us, answer }).await;
                });
            }
            if state_changed && sent_whole {
                self.work.missed.remove(&to);
            } else if state_changed {
                // The change is sent again as soon as a heartbeat in flight is answered.
                self.work.missed.insert(to);
            }
        }
    }
}
