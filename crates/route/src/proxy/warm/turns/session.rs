//! What a session does that takes turns.

use super::{PATIENCE, Phase, Turn};
use crate::proxy::{
    link::Link,
    pool::{ClientState, goodbye},
    session::Session,
    warm::{Warm, is_for_later},
};
use sempre_wire::pg::track::Hints;
use tokio::time::{self, Instant};

/// A session with more statements than this keeps its connection: they are prepared again for each turn.
const STATEMENTS_MAX: usize = 16;

impl Session<'_> {
    /// Is next to nothing to be restored where it gets another connection, and nothing lost?
    fn may_share(&self) -> bool {
        !self.lends()
            && !self.splits()
            && !self.secret_is_spent()
            // Who waits for a place in the pool would keep it.
            && self.pool.pool.waiting().0 == 0
            && !self.carried.listens()
            && !self.carried.leaves_settings()
            && !self.asks_sequences
            && self.tracker.statements().iter().count() <= STATEMENTS_MAX
            && self.carried.stuck(self.tracker.statements()).is_none()
    }

    /// Has it one of the shared connections?
    fn has_turn(&self) -> bool {
        let place = self.link.as_ref().and_then(|link| link.place.as_ref());
        place.and_then(|place| place.turn.as_ref()).is_some_and(Turn::lasts)
    }

    /// Is its server connection to be given back between two transactions, if nothing is left on it?
    pub(in crate::proxy) fn takes_turns(&self) -> bool {
        let phase = self.turns.as_ref().map_or(Phase::Off, |turns| turns.phase());
        // One of its own: it leaves only where it is ready to leave for good.
        let ready = matches!(self.warm.as_deref(), Some(Warm::Made(_)));
        let leaves = phase == Phase::Leaving && ready;
        phase != Phase::Off && (leaves || self.has_turn()) && self.may_share()
    }

    /// Is its server connection to be given back now, between two transactions?
    pub(in crate::proxy) fn gives_way(&mut self) -> bool {
        let Some(turns) = &self.turns else { return false };
        let phase = turns.phase();
        if phase == Phase::Off && self.warm.is_none() {
            // That was the switchover.
            self.turns = None;
            return false;
        }
        let Some(link) = self.link.as_ref().filter(|_| phase != Phase::Off) else { return false };
        let quiet = self.is_quiet()
            && !self.tracker.is_out_of_step()
            && !self.touched.any(Hints::STATE | Hints::CALLS)
            && !link.ticket.cut.is_draining();
        quiet && self.takes_turns()
    }

    /// Gives it back for the others.
    pub(in crate::proxy) fn give_way(&mut self) {
        self.key.runs(None);
        self.entry.info.is(ClientState::Idle);
        let Some(mut link) = self.link.take() else { return };
        if link.cancelling.any() {
            // A cancel request must not hit the next one.
            return goodbye(link);
        }
        if let (Some(turns), Some(place)) = (&self.turns, &mut link.place) {
            place.turn.get_or_insert_with(|| turns.bring());
        }
        link.soiled = true;
        self.proxy.pools.put(&self.pool, link);
    }

    /// An idle connection of the pool. Who has a turn waits for one for a moment, unless it has a warm one.
    pub(in crate::proxy) async fn take_pooled(&self, shares: bool) -> Option<Link> {
        let until = Instant::now() + PATIENCE;
        loop {
            // Before the look: what is given back behind it counts.
            let given_back = self.proxy.pools.left.notified();
            let link = self.proxy.pools.take(&self.pool);
            let has_warm =
                || self.warm.is_some() && !is_for_later(&self.proxy.shared.table.borrow());
            if link.is_some() || !shares || has_warm() {
                return link;
            }
            time::timeout_at(until, given_back).await.ok()?;
        }
    }

    /// Waits until it may have one of the shared connections. None: it may have one of its own.
    pub(in crate::proxy) async fn take_turn(&self) -> Option<Turn> {
        let turns = self.turns.as_ref().filter(|_| self.may_share())?;
        turns.take().await
    }
}
