//! The database as this member reports it.

use super::{State, group, ndb, replica_set};
use crate::{Millis, member::DataDir};
use sempre_model::{
    Topology,
    observation::{Database, ProcessState, Role},
};

impl State {
    /// The database as this member reports it.
    pub fn database(&self, now: Millis) -> Database {
        let mut database = self.report.database.clone();
        let running = self.guard.postmaster.as_ref();
        database.process = self.process();
        let stopped_at = self.ran_at.filter(|_| database.process != ProcessState::Running);
        // A hang is declared only after it has lasted.
        let unnoticed_ms = if self.report.hung { self.record.policy.hang_ms } else { 0 };
        database.down_ms = stopped_at.map(|at| now.saturating_sub(at) + unnoticed_ms);
        database.pid = running.and_then(|p| u32::try_from(p.pid).ok());
        database.has_data = matches!(self.data, DataDir::Present { .. });
        database.system_identifier = self.system_identifier;
        database.generation = running.and_then(|p| p.generation).unwrap_or_default();
        // After a manual stop, a manually started server may have written more.
        let was_stopped_here = self.guard.last_exit.as_ref().is_none_or(|exit| exit.asked_for);
        database.clean_end_lsn = self.clean_end.filter(|_| was_stopped_here);
        database.control_error = self.report.control_error.clone();
        database.fits = self.applied.checked_for;
        database.pending_restart = self.pending_restart.clone();
        database.unreplicated.extend(self.unreplicated.iter().cloned());
        database.repair = self.repair;
        database.not_writable = self.findings.not_writable.clone();
        database.configuration_error = self.configuration_error.clone();
        database.failover_slots = self.findings.failover_slots.clone();
        database.software = self.findings.software.clone();
        database.member_parameters = self.member_parameters.clone();
        if !self.report.answers {
            database.role = Role::Unknown;
            database.streaming_from = None;
            database.downstreams.clear();
        }
        match self.record.topology() {
            Topology::Standbys => self.complete(&mut database, now),
            Topology::Ndb => ndb::complete(self, &mut database),
            Topology::Group => group::complete(self, &mut database, now),
            Topology::ReplicaSet => replica_set::complete(self, &mut database, now),
        }
        database
    }

    /// Adds what only the agent knows about a primary or a standby.
    fn complete(&self, database: &mut Database, now: Millis) {
        let running = self.guard.postmaster.as_ref();
        if database.role == Role::Primary {
            self.add_standby_positions(database);
            database.sync = Some(self.applied.sync.clone());
            database.sync_since_lsn = self.applied.sync_since;
            database.promoted = self.applied.promoted;
            database.awaits_standbys = now < self.answers_since + crate::leader::FIRST_STREAM_MS;
            database.recovered_lsn = self.applied.recovered;
            // The primary accepts clients only while it has a lease.
            let ends = running.is_some_and(|postmaster| postmaster.stopping.is_some());
            database.admitted = self.applied.admitted && self.serves_until(now).is_some() && !ends;
        } else {
            database.sync = None;
            database.admitted = false;
            if database.streaming_from.is_some() {
                database.streaming_from = self.applied.upstream.clone();
            }
        }
    }

    /// Adds the positions that standbys report, which a MariaDB or MySQL primary does not know.
    fn add_standby_positions(&self, database: &mut Database) {
        let timeline = database.timeline;
        for (member, downstream) in &mut database.downstreams {
            let known = self.heard.get(member).and_then(|h| h.observation.database.as_ref());
            let Some(standby) = known.filter(|standby| standby.role == Role::Standby) else {
                continue;
            };
            let Some(flushed) = (self.standby_position)(standby, timeline) else { return };
            downstream.flush_lsn = flushed;
            downstream.replay_lsn = standby.replay_lsn.min(downstream.flush_lsn);
        }
    }
}
