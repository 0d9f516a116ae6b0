//! Completes the observation of a database in the group topology.

use super::State;
use crate::Millis;
use sempre_model::{
    Timeline,
    observation::{Database, Downstream, ProcessState, Role},
};

/// Whether at least half of the data members are alive but unreachable on one of their networks.
fn is_network_lost(state: &State, now: Millis) -> bool {
    let all = state.record.data_members().count();
    let others = state.record.data_members().filter(|m| m.name != state.me);
    let lost =
        others.filter(|m| (0..m.paths.len()).any(|path| state.path_lost(&m.name, path, now)));
    (all - lost.count()) * 2 <= all
}

/// Adds what only the agent knows: the database's role in the cluster, and the other members.
pub fn complete(state: &State, database: &mut Database, now: Millis) {
    let record = &state.record;
    let group = Timeline(u32::try_from(state.applied.generation.0).unwrap_or(u32::MAX));
    database.timeline = group;
    if !state.report.answers {
        database.group = None;
    }
    // The time is counted from the agent's start at the earliest.
    let process =
        state.guard.postmaster.as_ref().filter(|_| database.process == ProcessState::Starting);
    let began = process.map(|p| (p.started_at.0 / 1_000_000).max(state.started));
    database.starting_ms = began.map_or(0, |began| now.saturating_sub(began));
    let Some(view) = database.group.as_mut() else { return };
    // If all networks are lost, the group recovers by itself.
    view.cut &= is_network_lost(state, now);
    view.ready &= !view.cut;
    let ready = view.ready;
    let leads = record.primary.as_ref() == Some(&state.me);
    database.streaming_from = record.primary.clone().filter(|_| ready && !leads);
    if !leads || !ready {
        return;
    }
    database.role = Role::Primary;
    database.generation = record.generation;
    database.sync = Some(record.sync.clone());
    database.admitted = state.applied.admitted;
    let members = state.heard.iter().filter(|(name, _)| **name != state.me);
    database.downstreams = members
        .filter_map(|(name, heard)| {
            let other = heard.observation.database.as_ref()?;
            other.group.as_ref().filter(|view| view.ready)?;
            let downstream = Downstream {
                state: "streaming".into(),
                flush_lsn: other.lsn,
                replay_lsn: other.lsn,
                sync_state: "quorum".into(),
                reply_age_ms: 0,
                client_addr: None,
            };
            Some((name.clone(), downstream))
        })
        .collect();
}
