//! The state of an in-place restore of a replica set (ADR 77).
//!
//! The restored data form a new set, with another key and a higher term. Each member knows which
//! restore its data descend from, so no list of outdated members is needed.

use super::Vacancy;
use crate::{
    ClusterState, Generation, Rejected,
    backup::{BackupEnded, InPlace, Stage},
    cluster_state::Cause,
    refusal::stale,
};
use serde::{Deserialize, Serialize};

/// The in-place restores of a replica set. A restore is identified by the version of its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restores {
    /// The restore from which the set's data descend, or 0.
    pub current: u64,
    /// The term of that restore. Every election of the restored set has a higher one.
    pub term: Generation,
    /// The state version at which the servers were last told to stop for a restore.
    pub fence: u64,
}

/// A member's part in the in-place restores. The member stores it, and reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SetData {
    /// The restore from which its data descend, or 0.
    pub restore: u64,
    /// The member acts on no cluster state with a lower version. It may have one after a restart.
    pub known_version: u64,
    /// The configuration that its server had when it was fenced.
    pub last_config: Option<LastConfig>,
    /// Its staging directory may exist.
    pub is_staged: bool,
    /// How long its server has been fenced, ms. It is only reported.
    pub fenced_ms: u64,
}

/// The voters of a configuration of the set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastConfig {
    /// The newest term that the server knew.
    pub term: u64,
    /// The version of the configuration.
    pub version: i64,
    /// The hosts that have a vote.
    pub voters: Vec<String>,
}

impl ClusterState {
    /// The in-place restore for which all servers of the replica set must be stopped now.
    pub fn fencing_restore(&self) -> Option<&InPlace> {
        let restores = &self.replica_set.restores;
        let order = self.backups.in_place.as_ref()?;
        (order.stage == Stage::Beside && order.version < restores.fence).then_some(order)
    }

    pub(super) fn fence_for_restore(&mut self, at: u64, version: u64) -> Result<String, Rejected> {
        let order = self.backups.in_place.as_ref().filter(|order| order.version == version);
        let order = order.filter(|o| o.stage == Stage::Beside && self.fencing_restore().is_none());
        let order = order.ok_or_else(|| stale("the request was cancelled or replaced"))?;
        let text = format!("{} has restored its data; stopping all servers", order.member);
        let (cause, evidence) = (Cause::RestoredInPlace, vec![text.clone()]);
        self.vacate(at, Vacancy { cause, served_until_unix_ms: at, evidence });
        self.switchover = None;
        self.replica_set.restores.fence = self.version + 1;
        Ok(text)
    }

    pub(super) fn commit_restore(
        &mut self,
        at: u64,
        version: u64,
        term: Generation,
    ) -> Result<String, Rejected> {
        let is_due = self.fencing_restore().is_some_and(|order| order.version == version)
            && term > self.generation.max(self.replica_set.restores.term);
        let order = self.backups.in_place.as_mut().filter(|_| is_due);
        let order = order.ok_or_else(|| stale("the request was cancelled or replaced"))?;
        order.stage = Stage::Alone;
        let member = order.member.clone();
        self.replica_set.restores =
            Restores { current: version, term, ..self.replica_set.restores };
        self.replica_set.reform = None;
        self.reinits.remove(&member);
        self.sync = Default::default();
        for (repository, order) in std::mem::take(&mut self.backups.orders) {
            let outcome = Err("an in-place restore replaced the data".to_owned());
            let ended = BackupEnded { member: order.member, at_unix_ms: at, outcome };
            self.backups.ended.insert(repository, ended);
        }
        Ok(format!("the servers have stopped; {member} forms the replica set again"))
    }

    /// Ends the restore whose set holds its first election. Returns the cause for the history.
    pub(super) fn settle_election(
        &mut self,
        generation: Generation,
        cause: &Cause,
    ) -> Result<Cause, Rejected> {
        let restores = self.replica_set.restores;
        if self.fencing_restore().is_some() || generation < restores.term {
            return Err(stale("an in-place restore has replaced that primary"));
        }
        if self.generation >= restores.term {
            // The servers may have been stopped for a restore that was abandoned.
            let was_abandoned = *cause == Cause::RestoredInPlace;
            return Ok(if was_abandoned { Cause::Election } else { cause.clone() });
        }
        self.backups.in_place.take_if(|order| order.version == restores.current);
        // The newest backups may belong to the discarded history, so new ones are due.
        self.backups.newest_unix_ms.values_mut().for_each(|newest| *newest = 0);
        Ok(Cause::RestoredInPlace)
    }
}
