//! Warnings about conditions that would defeat the next failover, or that keep clients out.

use super::{Oddity, oddities::odd};
use crate::{snapshot::Snapshot, units::show_ms};
use sempre_model::{
    MemberId,
    observation::{Database, ProcessState, Role},
};

/// Warnings about the cluster as a whole.
pub(super) fn cluster(snapshot: &Snapshot, found: &mut Vec<Oddity>) {
    let record = &snapshot.record;
    if record.maintenance.is_some() {
        found.push(odd(
            "the cluster is in maintenance mode: no member is promoted",
            "an operator asked for it",
            "start every agent, then `sempre maintenance off`",
        ));
    } else if let Some(hold) = record.hold {
        let limit = hold.limit_ms.map(|ms| format!(", for at most {}", show_ms(ms)));
        found.push(odd(
            "no failover is possible: the primary's lease is held",
            format!(
                "an agent was stopped, and the primary runs without renewals{}",
                limit.unwrap_or_default()
            ),
            "start the agent; if the primary's machine is down, `sempre maintenance off --force`",
        ));
    }
    if record.members.len() == 2 {
        found.push(odd(
            "two voters tolerate no failure",
            "a majority needs both members, so the loss of either stops writes",
            "join a third member; a witness needs no database",
        ));
    }
    for (name, seen) in &snapshot.seen {
        let supported = seen.observation.features.supported;
        if supported < record.feature_level && record.members.contains_key(name) {
            found.push(odd(
                format!("{name} runs a sempre that is too old for this cluster"),
                format!("it supports feature level {supported}, not {}", record.feature_level),
                format!("upgrade sempre on {name}"),
            ));
        }
    }
}

/// Warnings about the database of a member that is heard.
pub(super) fn database(name: &MemberId, database: &Database, found: &mut Vec<Oddity>) {
    if let Some(why) = &database.control_error {
        found.push(odd(
            format!("the agent of {name} cannot log in to its database or query it"),
            why,
            format!("remove the cause; until then {name} cannot be fenced or promoted"),
        ));
    }
    if let Some(why) = &database.configuration_error {
        found.push(odd(
            format!("{name} did not start with the current configuration"),
            why,
            "correct it with `sempre config`; restarts and switchovers are refused until then",
        ));
    }
    if database.process != ProcessState::Running {
        return;
    }
    if let Some(why) = database.not_writable.as_ref().filter(|_| database.role == Role::Primary) {
        found.push(odd(format!("new clients cannot write on {name}"), why, "remove the cause"));
    }
    if database.role == Role::Standby && database.replay.paused {
        found.push(odd(
            format!("replay is paused on {name}"),
            database
                .replication_error
                .as_deref()
                .unwrap_or("it was paused by hand, or by the server"),
            "resume replay there; the standby gets no read-only clients meanwhile",
        ));
    }
}

/// The warning about a standby that streams, and replays late.
pub(super) fn late_replay(name: &MemberId, database: &Database) -> Option<Oddity> {
    (database.replay.is_stale() && !database.replay.paused).then(|| {
        let usual =
            "a query holds replay up, replay is delayed by a setting, or the server is slow";
        odd(
            format!("replay on {name} is {} behind", show_ms(database.replay.delay_ms)),
            database.replication_error.as_deref().unwrap_or(usual),
            "look for long queries there; the standby gets no read-only clients meanwhile",
        )
    })
}
