//! Completes the observation of an SQL node in the NDB topology.

use super::State;
use sempre_model::observation::{Database, ProcessState, Role};

/// Adds the member's role, and the settings for which its data node needs a restart.
pub fn complete(state: &State, database: &mut Database) {
    let (cluster, Some(own)) = (&state.record, &state.ndb) else { return };
    if own.pid.is_some() {
        let desired = cluster.ndb_settings();
        let names = desired.keys().chain(own.settings.keys());
        database
            .pending_restart
            .extend(names.filter(|it| desired.get(*it) != own.settings.get(*it)).cloned());
        database.pending_restart.sort();
        database.pending_restart.dedup();
    }
    if database.process != ProcessState::Running {
        return;
    }
    if cluster.primary.as_ref() == Some(&state.me) {
        (database.role, database.generation) = (Role::Primary, cluster.generation);
        database.admitted = state.applied.admitted && own.can_write;
    } else {
        database.role = Role::Standby;
        database.streaming_from = cluster.primary.clone().filter(|_| own.can_write);
    }
}
