//! Decides when two voters are paired, and when the voters may change.

use super::cannot_store_log;
use crate::{LeaderView, Millis, Reasons};
use sempre_model::{
    NodeId, Observation, Phase,
    command::Change,
    observation::Stopping,
    tie_breaker::{Pairing, TieChange, TieReport},
};
use std::collections::{BTreeMap, BTreeSet};

/// Determines [`TieReport::is_settled`].
///
/// A winner waits only for its own grants. So a pairing opens only after the end of every lease that
/// one of the two has not granted.
#[derive(Clone, Debug, Default)]
pub struct Settling {
    of: (u64, BTreeSet<NodeId>),
    until: Millis,
}

impl Settling {
    /// Takes each observation of this member, with the number of its pairing.
    pub fn is_settled(&mut self, number: u64, own: &Observation, now: Millis) -> bool {
        if self.of.0 != number || self.of.1 != own.voters {
            *self = Self {
                of: (number, own.voters.clone()),
                until: now + own.grant_ms.max(own.old_grant_ms),
            };
        }
        now >= self.until
    }
}

fn observation<'a>(view: &'a LeaderView, node: NodeId) -> Option<&'a Observation> {
    view.observation(&view.record.member_of_node(node)?.name).filter(|seen| seen.node == node)
}

/// The reports of two voters that agree on the voters and on the pairing.
fn reports<'a>(view: &'a LeaderView) -> Option<BTreeMap<NodeId, &'a TieReport>> {
    let voters = &view.observation(view.me).filter(|own| own.voters.len() == 2)?.voters;
    let report = |node: &NodeId| {
        let seen = observation(view, *node).filter(|seen| seen.voters == *voters)?;
        let report = seen.tie_breaker.as_deref()?;
        (report.number == view.record.tie_breaker.number).then_some((*node, report))
    };
    voters.iter().map(report).collect()
}

fn open(reports: &BTreeMap<NodeId, &TieReport>) -> Pairing {
    Pairing::Open(reports.iter().map(|(node, report)| (*node, report.token)).collect())
}

/// Whether both voters know an open pairing that neither has tried to claim.
pub fn is_ready(view: &LeaderView) -> bool {
    reports(view).is_some_and(|reports| open(&reports) == view.record.tie_breaker.pairing)
}

/// The primary, if the other member is shutting down. It then continues without the repository.
pub fn heir(view: &LeaderView) -> Option<NodeId> {
    let primary = view.record.primary.as_ref().filter(|_| view.record.phase == Phase::Serving)?;
    let stops =
        |name| view.observation(name).is_some_and(|it| it.stopping == Some(Stopping::Member));
    view.observation(primary)
        .filter(|it| it.stopping.is_none() && view.voters.iter().any(stops))
        .map(|it| it.node)
}

/// A pairing would make the primary depend on a repository that the standby cannot use.
fn is_better_unpaired(
    view: &LeaderView,
    winner: NodeId,
    reports: &BTreeMap<NodeId, &TieReport>,
) -> bool {
    view.record.member_of_node(winner).map(|it| &it.name) == view.record.primary.as_ref()
        && reports.iter().any(|(node, it)| {
            *node != winner && (it.error.is_some() || it.tested_unix_ms.is_none())
        })
}

/// The Raft leader's rule.
pub(crate) fn keep_pairing(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let known = Some(&view.record.tie_breaker).filter(|it| it.is_active())?;
    let own = view.observation(view.me)?;
    let has_third = view
        .record
        .members
        .values()
        .any(|it| !own.voters.contains(&it.node) && can_vote(view, it.node));
    let must_close = has_third || !view.record.may_open_pairing();
    let settled = || reports(view).filter(|all| all.values().all(|it| it.is_settled));
    let heir = heir(view).filter(|node| own.voters.contains(node)).map(Pairing::Won);
    let pairing = match (&known.pairing, own.voters.len()) {
        (Pairing::Closed, 1) if view.voters.len() == 1 => Pairing::Won(own.node),
        (Pairing::Open(_), 2) if must_close => Pairing::Closed,
        (Pairing::Open(_), 2) if heir.is_some() => heir?,
        (Pairing::Open(pair), 2) if pair.keys().eq(&own.voters) => open(&reports(view)?),
        // Two other voters must not become a majority during a lease that the winner granted alone.
        (_, 2) if must_close => settled().map(|_| Pairing::Closed)?,
        (Pairing::Won(_), 2) if heir.is_some() => settled().and(heir)?,
        (Pairing::Won(winner), 2) if is_better_unpaired(view, *winner, &reports(view)?) => {
            return None;
        }
        (_, 2) => open(&settled()?),
        _ => return None,
    };
    (pairing != known.pairing)
        .then_some(Change::TieBreaker(TieChange::Pair { expect: known.number, pairing }))
}

fn can_vote(view: &LeaderView, node: NodeId) -> bool {
    observation(view, node).is_some_and(|seen| !cannot_store_log(seen))
}

/// Whether a learner may be added to `voters` voters.
///
/// Three voters grant a lease without one of them, so both of two must know first that they can no
/// longer continue alone.
pub fn may_add_voter(view: &LeaderView, voters: usize, node: NodeId) -> bool {
    let known = &view.record.tie_breaker;
    !known.is_active() || can_vote(view, node) && (voters < 2 || known.pairing == Pairing::Closed)
}
