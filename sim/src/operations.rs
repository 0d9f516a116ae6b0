//! The invariants of the log of long operations.

mod requests;
mod upgrade;

use sempre_model::{
    ClusterState, Phase,
    operation::{Kind, Operation, State},
};

/// The name under which a violation is reported.
pub const INVARIANT: &str = "one-outcome";

/// Checks that each request has one entry, that an outcome never changes, and that a success had its
/// effect.
pub fn check(before: &ClusterState, after: &ClusterState) -> Result<(), String> {
    for old in &before.operations.log {
        let new = after.operations.log.iter().find(|new| new.id == old.id);
        let is_sound = match (old.state, new) {
            (State::Running, Some(new)) if new.state == State::Succeeded => had_effect(after, new),
            (State::Running, Some(new)) => (new.state == State::Running) == new.why.is_none(),
            (State::Running, None) => false,
            (_, new) => new.is_none_or(|new| new == old),
        };
        if !is_sound {
            return Err(format!("{old:?} became {new:?}"));
        }
    }
    let count =
        |is_it: fn(&Operation) -> bool| after.operations.running().filter(|it| is_it(it)).count();
    let is_changing = after.phase != Phase::Serving;
    let agrees = count(|it| it.kind.is_switchover() && it.demoted.is_none())
        == after.switchover.iter().count()
        && count(|it| it.demoted.is_some()) <= usize::from(is_changing)
        && count(|it| it.kind == Kind::Restore) == after.backups.in_place.iter().count()
        && count(|it| it.kind == Kind::Backup) == after.backups.orders.len()
        && count(|it| it.kind == Kind::Restart) >= after.restarts.len()
        && count(|it| it.kind == Kind::Reinit) >= after.reinits.len();
    match agrees {
        true => Ok(()),
        false => Err(format!(
            "the requests differ from {:?}",
            Vec::from_iter(after.operations.running())
        )),
    }
}

fn had_effect(state: &ClusterState, operation: &Operation) -> bool {
    let serves = state.last_serving() == operation.member.as_ref();
    match operation.kind {
        Kind::SiteSwitchover => serves && state.is_standby_site(),
        Kind::Switchover | Kind::Failback => {
            serves && state.phase == Phase::Serving && state.primary != operation.demoted
        }
        Kind::Restore if state.is_replica_set() => {
            state.replica_set.restores.current == operation.version
        }
        Kind::Upgrade => {
            state.upgrades.installed.as_ref().is_some_and(|it| it.version >= operation.version)
        }
        Kind::Rotation => !state.rotations.replaced_unix_ms.is_empty(),
        Kind::Restore => serves && state.phase == Phase::Serving,
        _ => true,
    }
}
