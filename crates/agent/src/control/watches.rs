//! Applies changes of the cluster state and of the guard's status.

use super::{ControlLoop, Event};
use sempre_decide::agent::Crash;
use sempre_engine::Hint;
use sempre_guard::GuardStatus;
use sempre_member::clock;
use sempre_model::{ClusterState, Phase};
use std::sync::Arc;

impl ControlLoop {
    pub(super) fn handle_record(&mut self, record: Arc<ClusterState>) {
        let generation = self.state.record.generation;
        let expects_switchover = |r: &ClusterState| r.pair().is_some_and(|p| p.expects_switchover);
        if expects_switchover(&record) && !expects_switchover(&self.state.record) {
            self.notify(Hint::DemotionImminent);
        }
        self.host.peers.set_members(record.members_of_all_sites());
        self.host.set_record(record.clone());
        if self.state.apply_record(record, self.host.has_database(), clock::now_ms()) {
            tracing::info!(
                generation = %self.state.record.generation,
                primary = self.state.record.primary.as_ref().map_or("none", |m| m.as_str()),
                phase = self.state.record.phase.name(),
                "the cluster state changed"
            );
            if matches!(self.state.record.phase, Phase::HandingOver { .. }) {
                // The next heartbeat tells the others that routing here is draining.
                self.publish(clock::now_ms());
                // Standbys are about to be fenced, and one will be promoted.
                self.notify(Hint::DemotionImminent);
            }
        }
        if let Some((job, handle)) = &self.work.job
            && job.is_obsolete(generation, &self.state.record)
        {
            handle.abort();
        }
    }

    pub(super) fn handle_guard_status(&mut self, status: GuardStatus) {
        let instance = self.instance.clone();
        let log_tail = move || instance.as_ref().map(|it| it.log_tail()).unwrap_or_default();
        let crash = self.state.set_guard_status(status, &log_tail, clock::now_ms());
        self.host.set_running(self.state.guard.postmaster.is_some());
        let Some(Crash { why, generation, had_answered }) = crash else { return };
        tracing::warn!(why, generation = generation.map(|g| g.0), "the database process ended");
        if had_answered {
            let events = self.events.clone();
            tokio::task::spawn_blocking(move || {
                let why = format!("the database exited ({why}): {}", log_tail());
                let _ = events.blocking_send(Event::Crashed(why));
            });
        }
    }
}
