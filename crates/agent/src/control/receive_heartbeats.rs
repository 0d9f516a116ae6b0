//! Applies the heartbeats of other members, and reacts to urgent changes in them.

use super::ControlLoop;
use crate::state::{
    State,
    heartbeat::{Answer, Heartbeat},
};
use sempre_decide::Millis;
use sempre_engine::Hint;
use sempre_model::{MemberId, observation::ProcessState};

impl ControlLoop {
    pub(super) fn receive_heartbeat(
        &mut self,
        from: &MemberId,
        heartbeat: Heartbeat,
        now: Millis,
    ) -> Answer {
        let (answer, ended) = receive_and_detect_crash(&mut self.state, from, heartbeat, now);
        if ended {
            self.notify(Hint::PeerDatabaseEnded);
        }
        answer
    }
}

/// Applies a heartbeat. The flag is true if the sender's database has just crashed.
fn receive_and_detect_crash(
    state: &mut State,
    from: &MemberId,
    heartbeat: Heartbeat,
    now: Millis,
) -> (Answer, bool) {
    let ran = last_reported_as(state, from, &ProcessState::Running);
    let answer = state.receive_heartbeat(from, heartbeat, now);
    (answer, ran && last_reported_as(state, from, &ProcessState::Crashed))
}

fn last_reported_as(state: &State, member: &MemberId, process: &ProcessState) -> bool {
    let heard = state.heard.get(member);
    let database = heard.and_then(|heard| heard.observation.database.as_ref());
    database.is_some_and(|database| database.process == *process)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::example::{self, name};
    use sempre_model::{ClusterState, Observation, observation::Database};

    #[test]
    fn peer_database_crash_is_detected_once() {
        let mut state = example::state(ClusterState::default(), &["a", "b"], &["10.0.0.1"]);
        let mut ends = |process: Option<ProcessState>| {
            let observation = process.map(|process| {
                let database = Some(Database { process, ..Database::default() });
                Box::new(Observation { database, ..Observation::empty(name("b"), 2) })
            });
            let heartbeat = Heartbeat { path: 0, observation, state_changed: false, renewal: None };
            receive_and_detect_crash(&mut state, &name("b"), heartbeat, 1_000).1
        };
        assert!(!ends(Some(ProcessState::Crashed)), "the database was not running before");
        assert!(!ends(Some(ProcessState::Running)));
        assert!(!ends(None), "a heartbeat without an observation");
        assert!(ends(Some(ProcessState::Crashed)));
        assert!(!ends(Some(ProcessState::Crashed)));
        assert!(!ends(Some(ProcessState::Running)));
        assert!(!ends(Some(ProcessState::Stopping)), "a planned stop is not a crash");
    }
}
