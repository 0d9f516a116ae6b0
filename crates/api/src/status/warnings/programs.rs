//! The warning about a server whose programs were replaced while it ran.

use super::advice;
use crate::snapshot::Snapshot;
use sempre_model::{Condition, MemberId, Warning, observation::Role, operation::Kind};

/// Whether replaced programs are the reason why a standby does not replicate.
pub(super) fn block_replication(snapshot: &Snapshot, name: &MemberId) -> bool {
    let programs = snapshot.observation(name).and_then(|seen| seen.programs());
    programs.is_some_and(|it| it.blocks_replication)
        && snapshot.database(name).is_some_and(|it| it.streaming_from.is_none())
}

pub(super) fn warning(snapshot: &Snapshot, name: &MemberId) -> Option<Warning> {
    let programs = snapshot.observation(name)?.programs()?;
    let path = programs.replaced.as_ref()?;
    let what = format!("the database programs of {name} were replaced");
    if !block_replication(snapshot, name) {
        let why = format!("the server still runs the former {path}");
        return Some(Condition::ProgramsReplaced.of(name).warning(
            what,
            why,
            remedy(snapshot, name),
        ));
    }
    let restart = advice::restart(snapshot, name);
    Some(Condition::ProgramsIncompatible.of(name).warning(
        format!("{what}, and it cannot replicate until it is restarted"),
        format!("the server still runs the former {path}, which cannot load the new libraries"),
        match &programs.next_start {
            Some(Err(why)) => format!("correct what prevents its automatic restart: {why}"),
            _ if snapshot.record.paused => format!("the cluster is paused, so {restart}"),
            _ => format!("wait for its automatic restart after the installation, or {restart}"),
        },
    ))
}

/// A rolling restart, or what must precede it.
fn remedy(snapshot: &Snapshot, name: &MemberId) -> String {
    const ROLLING: &str = "`sempre restart --rolling`";
    let state = &snapshot.record;
    let is_detached = state.topology().has_log()
        && snapshot.database(name).is_some_and(|it| {
            it.role == Role::Standby && it.streaming_from.is_none() && !it.replays_backlog
        });
    if is_detached || !snapshot.has_quorum() {
        advice::restart(snapshot, name)
    } else if let Some(operation) = state.conflicting_operation(Kind::RollingRestart) {
        format!("restart {name} later, because {operation}")
    } else if state.paused {
        format!("run {}, then {ROLLING}", advice::resume(state))
    } else {
        format!("when every member has the new programs, run {ROLLING}")
    }
}
