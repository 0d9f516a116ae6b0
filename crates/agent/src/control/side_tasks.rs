//! Tasks of the control loop that run independently of the current job: marking the feature level,
//! killing a hung standby, and reporting a server that was started manually.

use super::{ControlLoop, Event, RENEW_WITHIN};
use sempre_decide::{Millis, member, upgrade};
use sempre_guard::StopMode;
use sempre_member::MemberIdentity;
use sempre_model::{FeatureLevel, command::Change};

/// The name under which failures are backed off.
pub(super) const PREPARE: &str = "mark its member directory with the feature level";

impl ControlLoop {
    /// Marks the member directory with the level that the cluster is about to have.
    pub(super) fn prepare_level(&mut self, now: Millis) {
        let state = &self.state;
        let is_due = state.prepared < FeatureLevel::SUPPORTED && !self.work.preparing;
        if !is_due || !state.backoff.allows(PREPARE, now) {
            return;
        }
        let level = upgrade::level_to_prepare(&state.view(now, &state.voters()));
        if level <= state.prepared {
            return;
        }
        self.work.preparing = true;
        let member_identity = MemberIdentity { format: level, ..self.member_identity.clone() };
        let (dir, events) = (self.host.dir.clone(), self.events.clone());
        tokio::task::spawn_blocking(move || {
            let marked = dir
                .set_identity(&member_identity)
                .map(|()| level)
                .map_err(|error| error.to_string());
            let _ = events.blocking_send(Event::Prepared(marked));
        });
    }

    /// Kills a hung standby. The normal rules start it again.
    pub(super) fn kill_hung_standby(&mut self, now: Millis) {
        if self.state.hangs_since.is_none() {
            return;
        }
        let (voters, database) = (self.state.voters(), self.state.database(now));
        if !member::must_kill_hung_standby(&self.state.local(now, &voters, &database)) {
            return;
        }
        self.state.hangs_since = None;
        let guard = self.host.guard.clone();
        tokio::spawn(async move {
            if let Err(error) = guard.stop(StopMode::Kill, RENEW_WITHIN).await {
                tracing::warn!(%error, "could not kill the hung standby");
            }
        });
        self.note("hung-standby", "its database did not answer and is being restarted");
    }

    /// Handles the kill of a server that the guard did not start.
    pub(super) fn handle_unmanaged(&mut self, pid: i32) {
        // The server may have written to the data directory, and may have made a start fail.
        self.state.inspect_due = true;
        self.state.clean_end = None;
        self.state.retry_at = 0;
        let text = format!(
            "killed a server (process {pid}) that sempre did not start; use `sempre restart MEMBER`"
        );
        self.note("unmanaged-server", &text);
    }

    fn note(&mut self, rule: &'static str, text: &str) {
        let text = format!("{}: {text}", self.state.me);
        tracing::warn!(rule, "{text}");
        self.propose(rule, Change::Note { rule: rule.into(), text });
    }
}
