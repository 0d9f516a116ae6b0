//! Decides when this member reads the end of a repository, for the comparison with the database.

use super::{BackupSupervisor, jobs::JobKey};
use crate::state::history::RepositoryEnd;
use sempre_backup_jobs::Task;
use sempre_engine::AgentSnapshot;
use sempre_model::codes::OTHER_HISTORY;

impl BackupSupervisor {
    /// The end is needed from the agent's start until a primary serves, and for a new history.
    fn needs_end(&self, snapshot: &AgentSnapshot, name: &str) -> bool {
        let known = snapshot.record.backups.repositories.get(name);
        let is_forked =
            self.view.errors.get(name).is_some_and(|why| why.code == Some(OTHER_HISTORY));
        known.is_some_and(|known| known.is_reached_by(&snapshot.me))
            && (!self.has_seen_service || is_forked)
    }

    /// Discards the ends that are no longer needed.
    pub(super) fn forget_ends(&mut self, snapshot: &AgentSnapshot) {
        let record = &snapshot.record;
        let mut databases = snapshot.heard.values().filter_map(|h| h.observation.database.as_ref());
        self.has_seen_service |= record.is_standby_site() || databases.any(|d| d.admitted);
        self.view.ends.retain(|name, _| record.backups.repositories.contains_key(name));
        for name in record.backups.repositories.keys() {
            if !self.needs_end(snapshot, name) {
                self.view.ends.insert(name.clone(), RepositoryEnd::Unknown);
            }
        }
    }

    /// The task that reads the end of a repository, if that is due.
    pub(super) fn end_task(&self, snapshot: &AgentSnapshot, name: &str) -> Option<(JobKey, Task)> {
        let is_read = matches!(self.view.ends.get(name), Some(RepositoryEnd::Read(_)));
        if is_read || !self.needs_end(snapshot, name) {
            return None;
        }
        let location = self.access.location(&snapshot.record, name)?;
        Some((JobKey::End(name.to_owned()), Task::ReadEnd(location)))
    }
}
