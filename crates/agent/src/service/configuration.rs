//! Validates a configuration change, which is accepted or rejected as a whole.

use super::Service;
use bytes::Bytes;
use sempre_api::{Action, ActionError};
use sempre_engine::{
    Candidate,
    validate::{configuration, unchecked},
};
use sempre_model::Command;
use std::time::Duration;

/// The peer call that checks a [`Candidate`].
pub const CHECK: &str = "config/check";
/// The longest wait for another member's trial start.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

impl Service {
    /// Checks the parameters and `pg_hba.conf` lines that result from a change with a server
    /// binary: this member's, or another's if this one has no database. Returns notes for the user.
    pub(super) async fn check_known(&self, action: &Action) -> Result<Vec<String>, ActionError> {
        let current = self.record();
        let (change, _) = configuration(self.driver, &current, action.clone())?;
        let mut next = (*current).clone();
        next.apply(&Command { at_unix_ms: 0, change })?;
        let mut notes = self.check_virtual_ips(&next.policy).await?;
        let is_changed = (&next.parameters, &next.hba) != (&current.parameters, &current.hba);
        let candidate = Candidate { parameters: next.parameters, hba: next.hba };
        if is_changed
            && !self.check_here(&candidate).await?
            && !self.check_elsewhere(&candidate).await?
        {
            let note = "no member could check the change; each member tests it before applying it";
            notes.push(note.into());
        } else if self.host.has_database() {
            notes.extend(self.instance.override_notes(action));
        }
        Ok(notes)
    }

    /// Checks with this member's server binary. Returns false if the member has no binary or no
    /// data.
    pub async fn check_here(&self, candidate: &Candidate) -> Result<bool, ActionError> {
        let current = self.record();
        let is_checked = self.host.has_database()
            && self.instance.check_configuration(&current, candidate).await?;
        Ok(is_checked || candidate.only_resets(&current))
    }

    /// Asks the other members in turn. Returns false if none could check. A member of feature level
    /// 1 cannot.
    async fn check_elsewhere(&self, candidate: &Candidate) -> Result<bool, ActionError> {
        let body = Bytes::from(serde_json::to_vec(candidate).map_err(unchecked)?);
        let snapshot = self.snapshot.borrow().clone();
        for member in snapshot.record.data_members().filter(|member| member.name != snapshot.me) {
            let answer =
                self.host.peers.call(&member.name, CHECK, body.clone(), CHECK_TIMEOUT).await;
            let checked: Option<Result<bool, ActionError>> =
                answer.ok().and_then(|answer| serde_json::from_slice(&answer).ok());
            if checked.transpose()? == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
