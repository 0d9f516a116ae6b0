//! The state of the tie-breaker, and its warnings.

use super::Status;
use crate::{
    snapshot::Snapshot,
    tie_breaker::{TieBreakerState as State, TieBreakerStatus},
};
use sempre_decide::tie_breaker::{missed_voter, pairing, unfit};
use sempre_model::{
    Condition, Member, MemberId, Warning,
    tie_breaker::{Loss, Pairing, TieReport},
};

/// The reports of the reachable members.
fn reports(snapshot: &Snapshot) -> impl Iterator<Item = (&MemberId, &TieReport)> {
    let reachable = snapshot.record.members.keys().filter(|name| !snapshot.is_silent(name));
    reachable.filter_map(|name| Some((name, snapshot.observation(name)?.tie_breaker.as_deref()?)))
}

pub(super) fn status(snapshot: &Snapshot) -> Option<TieBreakerStatus> {
    let known = &snapshot.record.tie_breaker;
    let repository = known.repository()?.to_owned();
    let state = match snapshot.raft.voters.len() {
        0 | 1 => State::Alone,
        3.. => State::Unused,
        _ if snapshot.record.is_standby_site() => State::Unused,
        _ if snapshot.with_view(missed_voter).is_some() => State::Waiting,
        _ if reports(snapshot).any(|(_, it)| it.error.is_some()) => State::Failing,
        _ if reports(snapshot).all(|(_, it)| it.tested_unix_ms.is_some())
            && snapshot.with_view(pairing::is_ready) =>
        {
            State::Ready
        }
        _ => State::Pairing,
    };
    let winner = match known.pairing {
        Pairing::Won(node) => snapshot.record.member_of_node(node).map(|it| it.name.clone()),
        _ => None,
    };
    let tested_unix_ms = reports(snapshot).filter_map(|(_, it)| it.tested_unix_ms).min();
    Some(TieBreakerStatus { repository, state, winner, tested_unix_ms })
}

/// Why `member` could not continue as the only one of two voters.
pub(super) fn obstacle(snapshot: &Snapshot, member: &Member) -> Option<String> {
    let (state, name) = (&*snapshot.record, &member.name);
    let can_claim = reports(snapshot)
        .any(|(of, it)| of == name && it.error.is_none() && it.tested_unix_ms.is_some());
    snapshot.with_view(|view| match state.tie_breaker.pairing == Pairing::Won(member.node) {
        false if !can_claim => Some(format!("{name} cannot use the tie-breaker")),
        false if !pairing::is_ready(view) => Some("the two voters are not paired".into()),
        _ => unfit(view, state, name),
    })
}

/// How an operator lets this member continue without the other.
fn remedy(snapshot: &Snapshot, loss: Option<Loss>) -> String {
    let (state, me) = (&snapshot.record, &snapshot.me);
    match loss {
        Some(Loss::OfWinner) => "; `sempre recover` would discard those commits".into(),
        _ if state.primary.as_ref() == Some(me) => String::new(),
        Some(Loss::NotReceived) => {
            format!(", or run `sempre failover --to {me} --allow-data-loss` here")
        }
        _ if state.promotion_barrier().is_some() => {
            "; if its machine is down, run `sempre maintenance off --force` here".into()
        }
        _ if state.paused => ", or run `sempre resume` here".into(),
        _ => String::new(),
    }
}

pub(super) fn warnings(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    let Some(TieBreakerStatus { repository, state, winner, .. }) = &status.tie_breaker else {
        return;
    };
    let me = &snapshot.me;
    let own = reports(snapshot).find(|(name, _)| *name == me).map(|(_, report)| report);
    let obstacle = own.and_then(|it| Some((it.obstacle.as_ref()?, it.loss)));
    match (state, winner, obstacle) {
        (State::Alone, Some(winner), _) if status.members.len() > 1 => found.push(Condition::OnlyVoter.of(winner).warning(
            format!("{winner} is the only voter: if it fails, no member takes over"),
            "it has won the tie-breaker, and the other member is down, cannot write, or does not accept its calls",
            "restore the other member, which rejoins by itself, or remove it and join a new one",
        )),
        (State::Waiting, _, Some((why, loss))) => found.push(Condition::TieBreakerWaiting.of(me).warning(
            format!("{me} does not continue without the other member"),
            why,
            format!("restore the other member or the network{}", remedy(snapshot, loss)),
        )),
        (State::Pairing, ..) if !snapshot.record.may_open_pairing() => {
            found.push(Condition::TieBreakerUnused.warning(
                "the tie-breaker is not in use, and two voters tolerate no failure",
                "a third member has joined, but does not vote yet",
                "start that member, or remove it",
            ));
        }
        _ => {}
    }
    let effect = |name| match state {
        State::Alone | State::Unused => "",
        _ if winner.as_ref() == Some(name) => "",
        _ => ": without the other member, it accepts no writes",
    };
    found.extend(reports(snapshot).filter_map(|(name, report)| {
        Some(Condition::TieBreakerFailing.of(name).warning(
            format!("{name} cannot use the tie-breaker {repository}{}", effect(name)),
            report.error.as_ref()?,
            "correct the cause; `sempre backup credentials` replaces a key, also while the other member is down",
        ))
    }));
}
