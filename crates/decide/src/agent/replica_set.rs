//! Completes the observation of a database in a replica set, and tracks the set's vacancies.

use super::{Report, State};
use crate::{Millis, replica_set};
use sempre_model::{
    Generation,
    observation::{Database, ProcessState, Role},
    replica_set::ServerState,
};

/// Adds what only the agent knows.
pub fn complete(state: &State, database: &mut Database, now: Millis) {
    let (record, report) = (&state.record, &state.report);
    let is_witness = record.member(&state.me).is_some_and(|member| member.database_less());
    database.has_data &= !is_witness;
    database.set_data = state.applied.set_data.clone();
    if record.fencing_restore().is_some() {
        let since = state.timers.fenced_at.unwrap_or(state.started);
        database.set_data.fenced_ms = now.saturating_sub(since);
    }
    // The last view of a hung server shows whether clients wait for it.
    if !report.answers && !report.hung {
        database.replica_set = None;
    }
    let Some(set) = database.replica_set.as_mut() else { return };
    set.age_ms = now.saturating_sub(state.observed_at);
    set.after_failure = state.timers.vacant_since.is_some_and(|since| report.asked_at >= since);
    if database.role != Role::Primary || database.process != ProcessState::Running {
        return;
    }
    database.generation = Generation(set.term);
    database.sync = Some(record.sync.clone());
    // An isolated primary steps down only after MongoDB's election timeout.
    database.admitted = set.hears_majority(record.policy.lease_ttl_ms)
        && state.newest_elected <= database.generation;
    let copies = set.data_voters().filter(|voter| voter.replicates(record.policy.lease_ttl_ms));
    let (copies, needed) = (copies.count(), set.write_majority());
    if copies < needed {
        database.not_writable = Some(format!(
            "majority writes wait for {needed} members with data and a vote, and only {copies} is available"
        ));
    }
}

impl State {
    /// Notes whether the set has a primary. Returns true if a vacancy began or ended.
    pub fn track_vacancy(&mut self, now: Millis) -> bool {
        if !self.record.is_replica_set() {
            return false;
        }
        let (voters, earlier) = (self.voters(), self.timers.vacant_since);
        let view = self.view(now, &voters);
        let (since, newest) =
            (replica_set::vacant_since(&view, earlier), replica_set::generation(&view));
        (self.timers.vacant_since, self.newest_elected) = (since, newest);
        since != earlier
    }

    /// Whether the other members' elections or routing may be waiting for this report.
    pub(super) fn is_urgent_for_set(&self, report: &Report) -> bool {
        let detect_ms = self.record.policy.detect_ms;
        let summary = |report: &Report| {
            let set = report.database.replica_set.as_ref()?;
            let mut primaries = set.members.iter().filter(|m| m.state == ServerState::Primary);
            let is_heard = primaries.any(|primary| primary.is_heard(detect_ms));
            let vacancy = self.timers.vacant_since;
            let position = vacancy.map(|since| (report.asked_at >= since, report.database.lsn));
            Some((set.state, set.term, set.config_version, is_heard, position))
        };
        summary(report) != summary(&self.report)
    }
}
