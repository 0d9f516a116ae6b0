//! The tie-breaker's part of this member's heartbeats.

use super::State;
use crate::{Millis, tie_breaker::pairing::Settling};
use sempre_model::{Observation, tie_breaker::TieReport};

/// The state from which the [`TieReport`] is made.
#[derive(Default)]
pub struct TieState {
    /// The fields that the claims and the tests set.
    pub report: TieReport,
    settling: Settling,
}

impl State {
    /// The report that belongs to the observation `own`.
    pub(super) fn tie_report(&mut self, own: &Observation, now: Millis) -> Option<Box<TieReport>> {
        if !self.record.tie_breaker.is_active() {
            return None;
        }
        let (number, TieState { report, settling }) =
            (self.record.tie_breaker.number, &mut self.tie_breaker);
        Some(Box::new(TieReport {
            number,
            token: self.incarnation.wrapping_add(report.token),
            is_settled: settling.is_settled(number, own, now),
            has_raft_fault: self.standing.fault.is_some(),
            ..report.clone()
        }))
    }
}
