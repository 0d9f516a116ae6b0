//! The precedence of a transaction that has written or locked (ADR 101). It is replayed before all
//! other work on the new primary, or not at all.

use super::{Interruption, script::Script};
use crate::{
    forward::Loss,
    pool::Permit,
    server_connection::ServerConnection,
    session::{Session, Xid},
};
use sempre_model::replay::Claim;
use sempre_route::{
    Role,
    replay::{Ending, Precedence, held_locks},
};
use sempre_wire::pg::{
    state::Footprint,
    track::{Hints, Kind, Originator, Pending},
};

/// What a session keeps from its lost connection for the replay.
pub(crate) struct Claimant {
    pub precedence: Precedence,
    /// Other clients of the pool would take the permit, and then wait for this replay.
    pub permit: Option<Permit>,
}

impl Session<'_> {
    /// Announces the replay, if the transaction may hold something that it has not lost earlier.
    pub(crate) fn claim(&mut self, work: &Interruption, link: &mut ServerConnection, loss: &Loss) {
        if work.failure.is_none() || link.role != Role::Primary {
            return;
        }
        let Ok(script) = Script::read(&work.recording, self.tracker.statements()) else { return };
        let footprint = Footprint::of(script.answered());
        let calls =
            |text: &&[u8]| self.tracker.text(text).hints.any(Hints::CALLS | Hints::SEQUENCES);
        if !(footprint.writes || footprint.locks || script.answered().iter().any(calls)) {
            return;
        }
        let transaction = match self.transaction.xid() {
            Xid::Known(identity) => identity.xid.parse().ok(),
            Xid::Unknown | Xid::Asked | Xid::None => None,
        };
        // Drivers close statements in the background, which cannot make a transaction fail.
        let may_fail = |it: &Pending| {
            it.originator == Originator::Client
                && !matches!(it.kind, Kind::CloseStatement | Kind::ClosePortal | Kind::Sync)
        };
        let is_in_request = work.in_request
            && (self.transaction.is_withholding() || self.tracker.pending().any(may_fail));
        let ending = match (loss, link.failure) {
            (Loss::Cut(_), _) => Ending::Cut { is_in_request },
            (_, Some(kind)) => Ending::Failed(kind),
            (_, None) => Ending::Closed,
        };
        // The new primary knows when a transaction has ended, but not when a subtransaction has.
        let is_provable = transaction.is_some() && !(work.recording.has_savepoint && is_in_request);
        let shared = &self.proxy.shared;
        // During a drain, nothing has checked whether the server outlived the session.
        let may_be_killed = !link.termination.is_empty() && link.ticket.cut.is_draining();
        if is_provable
            || !may_be_killed && held_locks(&link.stream, ending, &shared.table.borrow().limits)
        {
            let claim = Claim { lost: link.generation, transaction };
            let precedence = shared.replays.announce(claim, &link.stream);
            let permit = link.permit.take();
            self.replay.claimant = Some(Box::new(Claimant { precedence, permit }));
        }
    }

    /// Ends the precedence, and waits for the other replays before the connection is used further.
    pub(crate) async fn give_way(&mut self) {
        self.replay.claimant = None;
        if std::mem::take(&mut self.replay.has_passed_barrier)
            && let Some(link) = &self.link
        {
            let passes = self.proxy.shared.wait_for_replays(&link.member, link.generation);
            link.ticket.cut.during(passes).await;
        }
    }
}
