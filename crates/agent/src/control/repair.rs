//! Advances this member's place in the queue for automatic repairs.

use super::ControlLoop;
use sempre_decide::{Millis, repair::Turn};

impl ControlLoop {
    pub(super) fn advance_repair_turn(&mut self, now: Millis) {
        let (state, job_runs) = (&self.state, self.work.job.is_some());
        self.host.repair_turn.send_if_modified(|turn| {
            let before = turn.clone();
            if before != Turn::default() {
                turn.advance(&state.view(now, &state.voters()), &state.database(now), job_runs);
            }
            turn.claim() != before.claim() || turn.behind != before.behind
        });
        let claim = self.host.repair_turn.borrow().claim();
        self.state.changed |= std::mem::replace(&mut self.state.repair, claim) != claim;
    }
}
