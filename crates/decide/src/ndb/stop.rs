//! Decides what the planned stop of a member waits for, and whether it ends the writes.

use super::{has_arbitrator, is_started, node_report, report, why_fatal};
use crate::LeaderView;
use sempre_model::{MemberId, ndb::partner, observation::Stopping};

pub(super) fn is_stopping(view: &LeaderView, member: &MemberId) -> bool {
    view.observation(member).is_some_and(|it| it.stopping == Some(Stopping::Member))
}

/// Whether the stops in progress end the cluster. Writes must then end first, so that a checkpoint
/// has all commits.
pub fn ends_cluster(view: &LeaderView) -> bool {
    view.record.data_members().any(|it| is_stopping(view, &it.name))
        && why_fatal(view, |it| is_stopping(view, it)).is_some()
}

/// Whether the other data nodes may still lose the arbitration that a stop causes. They accept commits
/// until they notice the exit, so writes that have ended must not resume yet.
pub fn is_undecided(view: &LeaderView) -> bool {
    let ndb = &view.record.ndb;
    let stops = |id| ndb.member_of(id).is_some_and(|it| is_stopping(view, it));
    let keeps_arbitrator =
        has_arbitrator(view) && !ndb.manager.iter().any(|it| is_stopping(view, &it.member));
    !keeps_arbitrator
        && ndb.grouped().all(|id| stops(id) || stops(partner(id)))
        && ndb
            .grouped()
            .any(|id| !stops(id) && node_report(view, id).is_some_and(|it| it.pid.is_some()))
}

/// Whether this member should delay the stop of its node. The caller limits the delay.
///
/// The witness waits for the data nodes that may be shutting down. A data member waits for an
/// arbitrator that is about to return.
pub fn waits(view: &LeaderView) -> bool {
    let (state, ndb) = (view.record, &view.record.ndb);
    let Some(witness) = ndb.manager.as_ref().filter(|_| is_stopping(view, view.me)) else {
        return false;
    };
    let mut others = state.members.keys().filter(|it| *it != view.me);
    if witness.member == *view.me {
        return others.any(|member| {
            let is_busy = view.observation(member).is_some_and(|it| it.busy.is_some());
            (is_busy || is_stopping(view, member))
                && report(view, member).is_some_and(|it| it.pid.is_some() && it.is_prepared)
        });
    }
    ends_cluster(view)
        && ndb.grouped().all(|id| is_started(view, id))
        && report(view, &witness.member).is_some_and(|it| it.failure.is_none())
        && !others.any(|it| is_stopping(view, it))
}
