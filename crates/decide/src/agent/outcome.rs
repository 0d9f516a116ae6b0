//! Applies the outcomes of jobs and of proposals.

use super::{Job, Outcome, Report, State};
use crate::{
    Millis, group,
    member::{self, DataDir},
    replica_set::member::Step as SetStep,
};
use sempre_model::{
    applied::Applied,
    codes::{self, Failure},
    command::Change,
};

/// The time for a completed reinit to appear in the cluster state before it is repeated, ms.
const REINIT_VISIBLE_MS: u64 = 10_000;
/// The interval between inspections of an unusable data directory, ms.
const REINSPECT_MS: u64 = 2_000;
/// The rule name under which the results of a step are proposed.
pub const STEP_DONE: &str = "step-done";

impl State {
    /// Records the end of `job`. The caller then applies the guard's current status, because the next
    /// step must see the job's effect on it, and calls [`State::job_succeeded`] or
    /// [`State::job_failed`].
    pub fn end_job(&mut self, job: &Job, error: Option<&Failure>, now: Millis) {
        if job.is_fence() {
            self.fencing = None;
        }
        self.busy = None;
        self.changed = true;
        self.data_changes.end(job);
        let began = if job.is_fence() { now } else { self.job_began };
        // A failed start has a longer delay of its own, and is reported with the database's state.
        let has_own_delay =
            job.is_attempt() && !matches!(job, Job::Step(member::Step::Promote { .. }));
        let error = error.filter(|_| !has_own_delay);
        self.backoff.note(job.name(), error.map(|it| it.text.as_str()), began, now);
        if matches!(job, Job::Housekeeping { .. }) {
            self.configuring &= self.settings_differ;
        }
    }

    /// Applies the outcome of `job`. Returns the changes to propose under the name [`STEP_DONE`].
    pub fn job_succeeded(&mut self, job: &Job, done: Outcome, now: Millis) -> Vec<Change> {
        self.after_job(job, !done.is_postponed, now);
        self.forget_replaced_data(job);
        if let Some(applied) = done.applied {
            if applied.sync != self.applied.sync || applied.sync_since.is_none() {
                self.sync_written_at = now;
            }
            self.applied = applied;
        }
        if let Some((data, identifier, clean_end)) = done.data {
            if matches!(data, DataDir::Unusable(_)) {
                self.retry_at = now + REINSPECT_MS;
            }
            self.data = data;
            self.system_identifier = identifier;
            self.clean_end = clean_end;
        }
        if *job == Job::Step(member::Step::ReadLogEnd) {
            self.history.end = Some((done.log_end, now));
        }
        if let Some(database) = done.observed {
            self.reports_from = now + 1;
            let report = Report { asked_at: now, database, answers: true, ..Report::default() };
            self.set_report(report, now);
        }
        if done.fenced.is_some() {
            self.fenced = done.fenced;
            self.has_errant_transactions = done.has_errant_transactions;
            self.other_domains = done.other_domains;
        }
        if done.settings_written.is_some() {
            self.schedule_housekeeping(now);
        }
        if done.settings_written == Some(self.settings_change) {
            self.settings_differ = false;
        }
        if matches!(
            job,
            Job::Step(
                member::Step::Clone { .. }
                    | member::Step::Fill { .. }
                    | member::Step::RestoreInPlace(_)
                    | member::Step::Upgrade(_)
                    | member::Step::Rejoin { .. }
                    | member::Step::Group(
                        group::member::Step::Form { .. } | group::member::Step::Join { .. }
                    )
            )
        ) {
            // Clones and rewinds lose the slots, and a reload lets a group's new member
            // accept clients.
            self.settings_differ = true;
        }
        if let Some(pending) = done.pending_restart {
            self.pending_restart = pending;
        }
        if let Some(error) = done.hba_error {
            self.hba_error = error.map(|why| codes::BAD_HBA.failure(why).text);
        }
        self.hand_over_ready |= done.hand_over_ready;
        if done.checked {
            self.not_streaming_since = None;
            if self.guard.postmaster.is_some() {
                // The history has not diverged, so the standby only needs time.
                self.retry_at = now + 1_000;
            }
        }
        let mut propose = done.propose;
        if *job == Job::Step(member::Step::Restart) && self.restarts_unasked {
            // The restart also completes a request that has arrived since it began.
            let is_requested = self.record.restarts.contains_key(&self.me);
            propose.retain(|change| is_requested || !matches!(change, Change::RestartDone(_)));
            let text = format!("{} restarts, because its programs were replaced", self.me);
            propose.push(Change::Note { rule: "programs".into(), text });
        }
        propose
    }

    /// Applies the failure of `job`. `stored` reads the applied state from the disk.
    pub fn job_failed(
        &mut self,
        job: Job,
        error: Failure,
        stored: impl FnOnce() -> Applied,
        now: Millis,
    ) {
        self.after_job(&job, false, now);
        if !job.is_fence() {
            self.reload_applied(&job, stored());
        }
        if job.is_attempt() {
            let text = format!("{}: {error}", job.name());
            self.failed(Some(job), Failure { text, ..error }, now);
        }
    }

    /// Applies the end of a job that was aborted. `stored` reads the applied state from the disk.
    pub fn job_aborted(&mut self, job: &Job, stored: impl FnOnce() -> Applied) {
        if job.is_fence() {
            self.fencing = None;
            return;
        }
        self.busy = None;
        self.changed = true;
        self.data_changes.end(job);
        self.reload_applied(job, stored());
    }

    /// The effects that a job has even if it failed.
    fn after_job(&mut self, job: &Job, is_complete: bool, now: Millis) {
        if *job == Job::Bootstrap {
            // The outcome needs time to appear in the cluster state.
            self.retry_at = now + 1_000;
        }
        if let Job::Step(
            member::Step::Clone { discard: true, .. }
            | member::Step::Fill { discard: true, .. }
            | member::Step::Ndb(crate::ndb::member::Step::Discard)
            | member::Step::Group(group::member::Step::Join { discard: true, .. }),
        ) = job
        {
            // The reinit looks pending until the cluster state records its completion.
            self.retry_at = now + REINIT_VISIBLE_MS;
        }
        match job {
            Job::Step(member::Step::ReplicaSet(SetStep::Disconnect(_))) => {
                self.timers.disconnected_at = Some(now);
            }
            Job::Step(member::Step::ReplicaSet(SetStep::Fence)) => {
                self.timers.fenced_at = Some(now);
            }
            Job::Step(member::Step::ReplicaSet(SetStep::Discard))
                if self.record.reinits.contains_key(&self.me) =>
            {
                self.retry_at = now + REINIT_VISIBLE_MS;
            }
            _ => {}
        }
        if matches!(job, Job::Step(member::Step::Restart)) {
            // The restart was requested, so the database starts even in a paused cluster.
            self.crashed_at = None;
            let request = self.record.restarts.get(&self.me).copied();
            self.restarted_for = request.filter(|_| is_complete);
        }
        if let Job::DisconnectStandby { member, .. } = job
            && let Some(cut) = self.report.database.downstreams.get_mut(member)
        {
            // The next report shows whether the WAL sender still exists.
            cut.client_addr = None;
        }
    }

    /// Reloads the applied state after an incomplete job. A job stores that state before each
    /// action, so the copy from the job's start may be stale. With the stale copy, a former primary
    /// would accept writes again.
    fn reload_applied(&mut self, job: &Job, stored: Applied) {
        // The position from which the sync set is in effect is sampled again.
        self.applied = Applied { sync_since: None, ..stored };
        // The server's configuration may differ from the stored one, so it is reloaded before use.
        self.settings_differ |= matches!(job, Job::Step(_));
        self.clean_end = None;
        self.inspect_due |= self.guard.postmaster.is_none();
    }

    /// Records the outcome of a proposal of `rule` that was made at `began`.
    pub fn proposal_ended(
        &mut self,
        rule: &'static str,
        error: Option<&str>,
        began: Millis,
        now: Millis,
    ) {
        self.rejected.note(rule, error, began, now);
        if error.is_some() && rule == STEP_DONE {
            // A restart whose completion was not committed is carried out again.
            self.restarted_for = None;
        }
    }
}
