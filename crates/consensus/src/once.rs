//! Deduplication of commands, so that each is applied exactly once.
//!
//! A proposal whose response was lost is resent, possibly to another leader, while the first copy
//! may still be in flight or in a log. So each proposal has an ID, and the outcomes of the newest
//! ones are part of the replicated state. The first copy in the log is applied, and later copies
//! get its outcome.

use sempre_model::{ClusterState, Command, Rejected};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The number of outcomes that are kept. A duplicate is late by seconds at most (a call is handled
/// for at most ten), and a busy cluster gets a few commands per second.
const OUTCOMES_MAX: usize = 512;

/// The random ID that the proposer gives to a proposal. 0 means no ID.
pub(crate) type RequestId = u64;

/// Generates an ID.
pub(crate) fn draw() -> RequestId {
    #[cfg(feature = "simulation")]
    if let Some(machine) = crate::simulation::machine() {
        return machine.random().max(1);
    }
    rand::random_range(1..=RequestId::MAX)
}

/// One outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Completed {
    id: RequestId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rejected: Option<Rejected>,
}

/// The newest outcomes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Outcomes(VecDeque<Completed>);

impl Outcomes {
    /// Applies the command, or returns the earlier outcome if its ID is known.
    pub fn apply(
        &mut self,
        record: &mut ClusterState,
        id: RequestId,
        command: &Command,
    ) -> Result<(), Rejected> {
        if id == 0 {
            return record.apply(command);
        }
        if let Some(known) = self.0.iter().rev().find(|done| done.id == id) {
            return known.rejected.clone().map_or(Ok(()), Err);
        }
        let outcome = record.apply(command);
        if self.0.len() == OUTCOMES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Completed { id, rejected: outcome.clone().err() });
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::command::Change;

    fn pause(paused: bool) -> Command {
        Command { at_unix_ms: 1, change: Change::SetPaused(paused) }
    }

    #[test]
    fn duplicate_proposal_gets_the_first_outcome() {
        let (mut outcomes, mut record) = (Outcomes::default(), ClusterState::default());
        outcomes.apply(&mut record, 7, &pause(true)).unwrap();
        outcomes.apply(&mut record, 8, &pause(false)).unwrap();
        outcomes.apply(&mut record, 7, &pause(true)).unwrap();
        assert_eq!((record.version, record.paused), (2, false));

        let cancel = Command { at_unix_ms: 1, change: Change::CancelSwitchover };
        let first = outcomes.apply(&mut record, 9, &cancel).unwrap_err();
        // The command would succeed now, but its proposer was already told that it was rejected.
        record.switchover = Some(sempre_model::cluster_state::Switchover::now(None));
        assert_eq!(outcomes.apply(&mut record, 9, &cancel), Err(first));
        assert!(record.switchover.is_some());
    }

    #[test]
    fn oldest_outcome_is_evicted_at_the_limit() {
        let (mut outcomes, mut record) = (Outcomes::default(), ClusterState::default());
        for id in 1..=OUTCOMES_MAX as u64 + 1 {
            outcomes.apply(&mut record, id, &pause(true)).unwrap();
        }
        assert_eq!(outcomes.0.len(), OUTCOMES_MAX);
        assert_eq!(outcomes.0.front().map(|done| done.id), Some(2));
    }
}
