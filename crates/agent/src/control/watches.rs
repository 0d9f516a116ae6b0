//! Applies changes of the cluster state and of the guard's status.

use super::{ControlLoop, Event};
use sempre_api::codes;
use sempre_decide::sync::enforced;
use sempre_engine::Hint;
use sempre_guard::GuardStatus;
use sempre_member::clock;
use sempre_model::{ClusterState, Phase};
use std::sync::Arc;

impl ControlLoop {
    pub(super) fn handle_record(&mut self, record: Arc<ClusterState>) {
        let generation = self.state.record.generation;
        let settings = |r: &ClusterState| {
            (r.shared_settings(), r.members_of_all_sites().cloned().collect::<Vec<_>>())
        };
        let expects_switchover = |r: &ClusterState| r.pair().is_some_and(|p| p.expects_switchover);
        if expects_switchover(&record) && !expects_switchover(&self.state.record) {
            self.notify(Hint::DemotionImminent);
        }
        // A MariaDB or MySQL standby connects differently while it is synchronous.
        let me = &self.state.me;
        let waited_for = |r: &ClusterState| enforced(r).members.contains(me);
        let password = |r: &ClusterState| r.cluster.as_ref().map(|c| c.secrets.replication.clone());
        let differ = settings(&record) != settings(&self.state.record)
            || password(&record) != password(&self.state.record)
            || record.replica_names() != self.state.record.replica_names()
            || record.policy != self.state.record.policy
            || record.ndb.data_nodes != self.state.record.ndb.data_nodes
            || record.capabilities().sync_membership_needs_reload
                && record.primary.as_ref().is_some_and(|primary| primary != me)
                && waited_for(&record) != waited_for(&self.state.record);
        // A new member inspected its data directory before it knew the cluster's identifier.
        let identifier = |r: &ClusterState| r.cluster.as_ref().and_then(|c| c.system_identifier);
        self.inspect_due |= identifier(&record) != identifier(&self.state.record)
            && self.host.has_database()
            && self.state.guard.postmaster.is_none();
        // Commands return when every member reports their result.
        self.state_changed |= record.version != self.state.record.version;
        self.peers.set_members(record.members_of_all_sites());
        self.host.set_record(record.clone());
        if self.state.set_record(record) {
            self.state_changed = true;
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
        let newer = generation != self.state.record.generation;
        if let Some((job, handle)) = &self.job
            && (newer && job.ends_with_generation() || job.is_cancelled(&self.state.record))
        {
            handle.abort();
        }
        if differ {
            self.state.configuring = true;
            self.settings_change += 1;
            self.state.settings_differ = true;
        }
    }

    pub(super) fn handle_raft_status(&mut self, status: sempre_consensus::RaftStatus) {
        // The winner of a tie-breaker must renew its lease without delay.
        self.state_changed |= status.voters != self.state.standing.voters;
        self.state.standing = status;
    }

    pub(super) fn handle_guard_status(&mut self, status: GuardStatus) {
        let had = self.state.guard.postmaster.take();
        // A killed guard reports no exit status, and its database dies with it.
        let exit_status =
            status.last_exit.as_ref().filter(|e| had.as_ref().is_some_and(|h| h.pid == e.pid));
        let asked_for = exit_status.is_some_and(|e| e.asked_for);
        let by_lease = exit_status.is_some_and(|e| e.by_lease);
        let crashed = !asked_for;
        if had.is_some() && status.postmaster.is_none() {
            self.state_changed = true;
            if crashed {
                let why = status.last_exit.as_ref().map_or("its guard exited".into(), |e| {
                    if e.by_lease {
                        "its lease ended, so the guard killed it".into()
                    } else {
                        format!("exit code {:?}, signal {:?}", e.code, e.signal)
                    }
                });
                let generation = had.as_ref().and_then(|h| h.generation).map(|g| g.0);
                tracing::warn!(why, generation, "the database process ended");
                self.state.crashed_at = Some(clock::now_ms());
                self.state.ended_by_lease = by_lease;
                let answered = self.state.report.answers || self.state.report.hung;
                let instance = self.instance.clone();
                let log_tail = move || instance.map(|it| it.log_tail()).unwrap_or_default();
                if !answered {
                    let log = log_tail();
                    let why = format!("the database exited during startup ({why}): {log}");
                    self.state.failed(None, codes::DATABASE_DOES_NOT_START.failure(why));
                } else {
                    let events = self.events.clone();
                    tokio::task::spawn_blocking(move || {
                        let why = format!("the database exited ({why}): {}", log_tail());
                        let _ = events.blocking_send(Event::Crashed(why));
                    });
                }
            }
            self.state.findings = Default::default();
            self.state.pending_restart.clear();
            self.state.report.control_error = None;
            self.state.report.answers = false;
            self.state.report.hung = false;
            // A late answer from the old process is not a sign of life.
            self.reports_from = clock::now_ms() + 1;
        }
        if had.as_ref().is_some_and(|h| !h.dying)
            && status.postmaster.as_ref().is_some_and(|p| p.dying)
        {
            self.state_changed = true;
        }
        self.state_changed |= status.fenced_below != self.state.guard.fenced_below;
        self.state.guard = status;
        self.host.set_running(self.state.guard.postmaster.is_some());
        if self.state.guard.postmaster.is_some() {
            // The end position of an earlier server is obsolete.
            self.state.clean_end = None;
        }
        // After an exit, the data directory is inspected before the next decision.
        self.inspect_due |= had.is_some() && self.state.guard.postmaster.is_none();
    }
}
