//! Validates a configuration change, which is accepted or rejected as a whole.

use super::Service;
use bytes::Bytes;
use sempre_api::{Action, ActionError};
use sempre_engine::{
    Candidate,
    member_settings::{Parameters, merge},
    validate::{configuration, unchecked},
};
use sempre_model::{ClusterState, Command};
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
        } else if let Some(instance) = self.instance.as_ref().filter(|_| self.host.has_database()) {
            notes.extend(instance.override_notes(action));
        }
        notes.extend(self.member_notes(&candidate.changed_parameters(&current)));
        Ok(notes)
    }

    /// Notes about the members on which a changed parameter has no effect.
    fn member_notes(&self, changed: &Parameters) -> Vec<String> {
        let snapshot = self.snapshot.borrow().clone();
        let mut notes = Vec::new();
        for (member, heard) in &snapshot.heard {
            let own = heard.observation.database.iter().flat_map(|d| &d.member_parameters);
            let hidden = own.filter(|name| changed.contains_key(*name));
            notes
                .extend(hidden.map(|name| format!("{member} overrides {name} in its config file")));
        }
        notes
    }

    /// Checks new `[parameters]` with this member's server binary, if it has data.
    pub(super) async fn check_member_parameters(
        &self,
        own: &Parameters,
    ) -> Result<(), ActionError> {
        let current = self.record();
        self.check_merged(&current, merge(&current.parameters, own), current.hba.clone())
            .await
            .map(drop)
    }

    /// Checks a configuration against the one that this member's server has now.
    async fn check_merged(
        &self,
        record: &ClusterState,
        parameters: Parameters,
        hba: Vec<String>,
    ) -> Result<bool, ActionError> {
        let current = ClusterState { parameters: self.host.parameters(record), ..record.clone() };
        let candidate = Candidate { parameters, hba };
        match self.instance.as_ref().filter(|_| self.host.has_database()) {
            Some(instance) => instance.check_configuration(&current, &candidate).await,
            None => Ok(false),
        }
    }

    /// Checks with this member's server binary. Returns false if the member has no binary or no
    /// data.
    pub async fn check_here(&self, candidate: &Candidate) -> Result<bool, ActionError> {
        let current = self.record();
        // The member's own value must not hide a bad value from the check.
        let (changed, mut own) =
            (candidate.changed_parameters(&current), self.host.member_parameters());
        own.retain(|name, _| !changed.contains_key(name));
        let parameters = merge(&candidate.parameters, &own);
        let is_checked = self.check_merged(&current, parameters, candidate.hba.clone()).await?;
        Ok(is_checked || candidate.only_resets(&current))
    }

    /// Asks the other members in turn. Returns false if none could check.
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
