//! Applies the outcomes of jobs and the reports of the database watcher to the state.

use super::{
    ControlLoop, HOUSEKEEPING_MS, REINIT_VISIBLE_MS, REINSPECT_MS, SETTINGS_SETTLE_MS, STEP_DONE,
    jobs::is_fence,
};
use crate::state::Report;
use sempre_api::codes;
use sempre_decide::{
    Millis, group,
    member::{self, DataDir},
    replica_set::member::Step as SetStep,
};
use sempre_engine::{Job, Outcome};
use sempre_model::observation::Role;

impl ControlLoop {
    pub(super) fn handle_report(&mut self, mut report: Report, now: Millis) {
        if report.is_old && report.answers {
            // A job may have made a newer observation than the watcher's last one.
            report.database = self.state.report.database.clone();
        }
        self.state.measure_replay(&mut report, now);
        let old = &self.state.report;
        let in_group = |report: &Report| {
            report.database.group.as_ref().map(|group| (group.ready, group.cut, group.size))
        };
        self.state_changed |= old.answers != report.answers
            || old.hung != report.hung
            || old.database.role != report.database.role
            || self.state.is_urgent_for_set(&report)
            || in_group(old) != in_group(&report)
            || (!self.state.record.is_settled()
                && (old.database.downstreams != report.database.downstreams
                    || old.database.lsn != report.database.lsn));
        if report.answers && !old.answers {
            self.state.answers_since = now;
            self.state.succeeded();
            self.state.configuring = true;
            self.schedule_housekeeping(now);
        }
        // A delayed standby connects only when it has replayed the log that it has.
        let is_delayed =
            report.database.replays_backlog && self.state.record.is_delayed(&self.state.me);
        let streams = report.database.streaming_from.is_some() || is_delayed;
        self.state.not_streaming_since = match (report.answers, report.database.role) {
            (true, Role::Standby)
                if !streams && !report.is_old && self.state.applied.upstream.is_some() =>
            {
                self.state.not_streaming_since.or(Some(now))
            }
            _ => None,
        };
        if report.answers && !report.is_old {
            self.state.observed_at = now;
        }
        self.state.report = report;
    }

    /// Schedules housekeeping after a reload, to find the settings that need a restart.
    fn schedule_housekeeping(&mut self, now: Millis) {
        self.housekeeping_at = (now + SETTINGS_SETTLE_MS).saturating_sub(HOUSEKEEPING_MS);
    }

    pub(super) fn handle_outcome(
        &mut self,
        job: Job,
        result: Result<Box<Outcome>, codes::Failure>,
        now: Millis,
    ) {
        if is_fence(&job) {
            self.fencing = None;
        } else {
            self.job = None;
        }
        self.state.busy = None;
        crate::compare::note_job(&self.host.dir, &job);
        self.state_changed = true;
        let began = if is_fence(&job) { now } else { self.job_began };
        // A failed start has a longer delay of its own, and is reported with the database's state.
        let has_own_delay =
            job.is_attempt() && !matches!(job, Job::Step(member::Step::Promote { .. }));
        let error = result.as_ref().err().filter(|_| !has_own_delay);
        self.state.backoff.note(job.name(), error.map(|it| it.text.as_str()), began, now);
        if matches!(job, Job::Housekeeping { .. }) {
            self.state.configuring &= self.state.settings_differ;
        }
        // The next step must see the job's effect on the guard.
        let status = self.guard.status().borrow().clone();
        self.handle_guard_status(status);
        if job == Job::Bootstrap {
            // The outcome needs time to appear in the cluster state.
            self.state.retry_at = now + 1_000;
        }
        if let Job::Step(
            member::Step::Clone { discard: true, .. }
            | member::Step::Fill { discard: true, .. }
            | member::Step::Ndb(sempre_decide::ndb::member::Step::Discard)
            | member::Step::Group(group::member::Step::Join { discard: true, .. }),
        ) = &job
        {
            // The reinit looks pending until the cluster state records its completion.
            self.state.retry_at = now + REINIT_VISIBLE_MS;
        }
        match &job {
            Job::Step(member::Step::ReplicaSet(SetStep::Disconnect(_))) => {
                self.state.timers.disconnected_at = Some(now);
            }
            Job::Step(member::Step::ReplicaSet(SetStep::Fence)) => {
                self.state.timers.fenced_at = Some(now);
            }
            Job::Step(member::Step::ReplicaSet(SetStep::Discard))
                if self.state.record.reinits.contains_key(&self.state.me) =>
            {
                self.state.retry_at = now + REINIT_VISIBLE_MS;
            }
            _ => {}
        }
        if matches!(job, Job::Step(member::Step::Restart)) {
            // The restart was requested, so the database starts even in a paused cluster.
            self.state.crashed_at = None;
            let request = self.state.record.restarts.get(&self.state.me).copied();
            self.state.restarted_for = request.filter(|_| result.is_ok());
        }
        if let Job::DisconnectStandby { member, .. } = &job
            && let Some(cut) = self.state.report.database.downstreams.get_mut(member)
        {
            // The next report shows whether the WAL sender still exists.
            cut.client_addr = None;
        }
        match result {
            Ok(done) => {
                let done = *done;
                if let Some(applied) = done.applied {
                    if applied.sync != self.state.applied.sync || applied.sync_since.is_none() {
                        self.sync_written_at = now;
                    }
                    self.state.applied = applied;
                }
                if let Some((data, identifier, clean_end)) = done.data {
                    if let DataDir::Unusable(why) = &data {
                        if self.state.data != data {
                            tracing::error!(why = why.text, "the database cannot be started");
                        }
                        self.state.retry_at = now + REINSPECT_MS;
                    }
                    self.state.data = data;
                    self.state.system_identifier = identifier;
                    self.state.clean_end = clean_end;
                }
                if job == Job::Step(member::Step::ReadLogEnd) {
                    self.state.history.end = Some((done.log_end, now));
                }
                if let Some(database) = done.observed {
                    self.reports_from = now + 1;
                    let report =
                        Report { asked_at: now, database, answers: true, ..Report::default() };
                    self.handle_report(report, now);
                }
                if done.fenced.is_some() {
                    self.state.fenced = done.fenced;
                    self.state.has_errant_transactions = done.has_errant_transactions;
                    self.state.other_domains = done.other_domains;
                }
                if done.settings_written.is_some() {
                    self.schedule_housekeeping(now);
                }
                if done.settings_written == Some(self.settings_change) {
                    self.state.settings_differ = false;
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
                    self.state.settings_differ = true;
                }
                if let Some(pending) = done.pending_restart {
                    self.state.pending_restart = pending;
                }
                if let Some(error) = done.hba_error {
                    self.state.hba_error = error.map(|why| codes::BAD_HBA.failure(why).text);
                }
                self.state.hand_over_ready |= done.hand_over_ready;
                if done.checked {
                    self.state.not_streaming_since = None;
                    if self.state.guard.postmaster.is_some() {
                        // The history has not diverged, so the standby only needs time.
                        self.state.retry_at = now + 1_000;
                    }
                }
                for change in done.propose {
                    self.propose(STEP_DONE, change);
                }
            }
            Err(error) => {
                tracing::warn!(job = job.name(), %error, "a step failed");
                if !is_fence(&job) {
                    self.reload_applied(&job);
                }
                if job.is_attempt() {
                    let text = format!("{}: {error}", job.name());
                    self.state.failed(Some(job), codes::Failure { text, ..error });
                }
            }
        }
    }
}
