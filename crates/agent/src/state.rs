//! The state of the control loop is [`sempre_decide::agent`]. This module adds the facts that only
//! the status and the other tasks need.

#[cfg(test)]
pub mod example;

pub use sempre_decide::agent::{BackupView, Report, State, WarmUpStatus, heartbeat, history, site};

use sempre_decide::Millis;
use sempre_engine::AgentSnapshot;
use sempre_model::{Condition, Observation, Warning};

/// The result of a check of the sessions, the sockets and the database's certificate.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SessionFindings {
    pub report: sempre_model::sessions::SessionReport,
    /// The router ends TLS with the database's certificate.
    pub presents_certificate: bool,
    pub warnings: Vec<Warning>,
}

/// The warnings and reports that heartbeats carry for the status.
#[derive(Default)]
pub struct Notices {
    /// Warnings about the config file.
    pub config_warnings: Vec<Warning>,
    /// Warnings about failed hooks.
    pub hook_warnings: Vec<Warning>,
    pub served_warnings: Vec<Warning>,
    /// Where the files are that a clone has set aside.
    pub old_data_warnings: Vec<Warning>,
    /// Warnings about machines that used a member's identity.
    pub identity_warnings: Vec<Warning>,
    pub sessions: SessionFindings,
    pub open_work: sempre_model::drain::DrainReport,
}

impl Notices {
    /// Completes this member's observation.
    pub fn add_to(&self, own: &mut Observation, state: &State, now: Millis) {
        own.warnings = self.warnings(state, now);
        own.sessions = self.sessions.report.clone();
        own.sessions.drain = Some(self.open_work.clone());
    }

    fn warnings(&self, state: &State, now: Millis) -> Vec<Warning> {
        let failing = state.backoff.persistent(now).map(|(job, error)| {
            let what = format!("{} repeatedly fails at: {job}", state.me);
            Condition::JobFailing.of_part(&state.me, job).warning(
                what,
                error,
                "remove the cause; the agent keeps trying",
            )
        });
        let own =
            self.config_warnings.iter().chain(&self.hook_warnings).chain(&self.identity_warnings);
        own.chain(&self.sessions.warnings)
            .chain(&self.served_warnings)
            .chain(&self.old_data_warnings)
            .chain(&state.findings.warnings)
            .cloned()
            .chain(failing)
            .chain(state.crash_loop_warning(now))
            .collect()
    }
}

/// A copy of the state for other tasks.
pub fn snapshot(state: &State, now: Millis) -> AgentSnapshot {
    let others = state.record.members.keys().filter(|m| **m != state.me);
    AgentSnapshot {
        me: state.me.clone(),
        record: state.record.clone(),
        standing: state.standing.clone(),
        heard: state.heard.clone(),
        paths: others.map(|m| (m.clone(), state.path_views(m, now))).collect(),
        guard: state.guard.clone(),
        lease_until: state.serves_until(now),
        since: state.since,
        since_before_start: state.since_before_start,
        started: state.started,
        data_changes: state.data_changes,
    }
}
