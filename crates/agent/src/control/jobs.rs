//! Starts the control loop's jobs, and aborts those that the cluster state has made obsolete.

use super::{ControlLoop, Event};
use sempre_decide::{Millis, group::member::interrupts_join, member, rollback};
use sempre_engine::{Job, JobInputs, execute};
use sempre_member::{Applied, clock};
use sempre_model::observation::Stopping;
use std::sync::Arc;

impl ControlLoop {
    /// Whether `job` may start. A failed job waits for its retry, and a stopping member starts no
    /// database.
    pub(super) fn may_start(&self, job: &Job, now: Millis) -> bool {
        let state = &self.state;
        let stays_down =
            state.stopping == Some(Stopping::Member) && state.guard.postmaster.is_none();
        state.backoff.allows(job.name(), now) && (is_fence(job) || !stays_down)
    }

    pub(super) fn start(&mut self, job: Job) {
        let now = clock::now_ms();
        if matches!(job, Job::Housekeeping { .. }) {
            self.housekeeping_at = now;
        }
        let generation = self.state.record.generation;
        let lease = self.state.lease_until(now).map(|until| self.lease(generation, until));
        let (events, drain_acks) = (self.events.clone(), self.drain_acks.clone());
        let voters = self.state.voters();
        let view = self.state.view(now, &voters);
        let (log_sample, forked_repositories) =
            (rollback::sample_to_match(&view), rollback::forked_repositories(&view));
        if job == Job::Step(member::Step::ReadLogEnd) {
            self.state.history.compared_with = log_sample;
        }
        let inputs = JobInputs {
            record: self.host.record(),
            applied: self.state.applied.clone(),
            lease,
            hosts: self.replication_hosts(),
            settings_change: self.settings_change,
            progress: Arc::new(move |text| drop(events.try_send(Event::Busy(Some(text))))),
            forked_repositories,
            log_sample,
            drain_acks: Arc::new(move |version| drain_acks.all_acknowledged(version)),
        };
        let task = {
            let (host, instance) = (self.host.clone(), self.instance.clone());
            let (job, events) = (job.clone(), self.events.clone());
            async move {
                let result = execute(host, instance, &job, inputs).await;
                let result =
                    result.map(Box::new).map_err(|error| sempre_engine::failure_of(&error));
                let _ = events.send(Event::Done { job, result }).await;
            }
        };
        if let Job::Step(member::Step::SetSync { .. }) = &job {
            // A position that was sampled earlier is no longer valid.
            self.state.applied.sync_since = None;
        }
        if let Job::Step(
            member::Step::Follow { upstream: Some(_) }
            | member::Step::RestoreInPlace(_)
            | member::Step::Upgrade(_),
        ) = &job
        {
            self.state.fenced = None;
        }
        if let Job::Step(member::Step::StartPrimary { generation, .. }) = &job {
            self.state.history.starts_primary(*generation);
        }
        self.state.busy = job.busy().map(str::to_owned);
        self.state.last_job = Some(job.clone());
        let running = tokio::spawn(task);
        if !is_fence(&job) {
            self.job_began = now;
            self.job = Some((job.clone(), running.abort_handle()));
        }
        let events = self.events.clone();
        tokio::spawn(async move {
            // The event is sent only after the task has stopped.
            if running.await.is_err() {
                let _ = events.send(Event::Aborted(job)).await;
            }
        });
    }

    /// Aborts a running step that `next` must not wait for. This is as safe as an exit of the
    /// agent: data directories are replaced as a whole, and the step's temporary servers end with
    /// it.
    pub(super) fn abort_obsolete_step(&self, next: &member::Step, now: Millis) {
        let waited = now.saturating_sub(self.state.since);
        if let Some((Job::Step(running), handle)) = &self.job
            && interrupts_join(running, next, waited)
        {
            handle.abort();
        }
    }

    /// Handles a job that was aborted and has stopped.
    pub(super) fn handle_aborted(&mut self, job: &Job) {
        if is_fence(job) {
            self.fencing = None;
            return;
        }
        self.job = None;
        self.state.busy = None;
        self.state_changed = true;
        self.reload_applied(job);
    }

    /// Reloads the applied state after an incomplete job. A job stores that state before each
    /// action, so the copy from the job's start may be stale. With the stale copy, a former primary
    /// would accept writes again.
    pub(super) fn reload_applied(&mut self, job: &Job) {
        // The position from which the sync set is in effect is sampled again.
        self.state.applied = Applied { sync_since: None, ..self.host.dir.applied() };
        // The server's configuration may differ from the stored one, so it is reloaded before use.
        self.state.settings_differ |= matches!(job, Job::Step(_));
        self.state.clean_end = None;
        self.inspect_due |= self.state.guard.postmaster.is_none();
    }
}

/// Whether `job` is a fence. A fence runs alongside other jobs and does not change their inputs.
pub(super) fn is_fence(job: &Job) -> bool {
    matches!(job, Job::Step(member::Step::Fence { .. }))
}
