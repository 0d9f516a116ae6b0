//! Passes the outcomes of jobs to the state, and proposes the changes that they ask for.

use super::ControlLoop;
use sempre_decide::{Millis, agent::STEP_DONE, member::DataDir};
use sempre_engine::{Job, Outcome};
use sempre_model::codes::Failure;

impl ControlLoop {
    pub(super) fn handle_outcome(
        &mut self,
        job: Job,
        result: Result<Box<Outcome>, Failure>,
        now: Millis,
    ) {
        if !job.is_fence() {
            self.work.job = None;
        }
        crate::compare::note_job(&self.host.dir, &job);
        self.state.end_job(&job, result.as_ref().err(), now);
        // The next step must see the job's effect on the guard.
        let status = self.host.guard.status().borrow().clone();
        self.handle_guard_status(status);
        match result {
            Ok(done) => {
                if let Some((data @ DataDir::Unusable(why), ..)) = &done.data
                    && self.state.data != *data
                {
                    tracing::error!(why = why.text, "the database cannot be started");
                }
                for change in self.state.job_succeeded(&job, *done, now) {
                    self.propose(STEP_DONE, change);
                }
            }
            Err(error) => {
                tracing::warn!(job = job.name(), %error, "a step failed");
                self.state.job_failed(job, error, || self.host.dir.applied(), now);
            }
        }
    }
}
