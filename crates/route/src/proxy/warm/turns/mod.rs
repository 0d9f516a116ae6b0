//! Around a switchover, many sessions take turns on few connections.
//!
//! *Before it*, on the old primary:
//! PostgreSQL has shut down when all of its processes have ended, and each takes some milliseconds
//! of processor time for that: with hundreds of them clients wait longer for this than for all else
//! together. A session that has its warm connection is ready to leave for good. So while the old primary
//! still serves, it gives back what it had there after each transaction, most of these
//! connections are closed, and the next transaction runs on one of those that are left. For the session that is what
//! the switchover would be a moment later: its state is restored in the same way.
//!
//! *After it*, on the new one: a promotion makes all processes forget what they have read of the catalogs, and to read it
//! again takes several times as long as a small transaction. So the first few connections serve everybody
//! who waits, and the others come into use one by one, within 0.6 s.
//!
//! *In between* everybody keeps its place in the queue: who has waited longest is the first on the new primary.

use super::{Warm, campaign::Campaign, is_for_later};
use crate::{
    proxy::{
        Proxy,
        link::Link,
        pool::{ClientState, goodbye},
        session::Session,
    },
    sessions::Sessions,
};
use sempre_wire::pg::track::Hints;
use std::{
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{self, Instant},
};

/// Connections that are shared: enough for two processors and the disk to be busy all the time.
const SHARED: usize = 16;
/// Fewer sessions are not worth it.
const SESSIONS_MIN: usize = 3 * SHARED;
/// How long all sessions may take to give back their own connections.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);
/// Some may leave so often: processes that end all at once hold up those that work. The same when they come.
const STEP: Duration = Duration::from_millis(10);
/// In so many steps all of them leave, and come.
const STEPS: usize = 50;
/// Nobody has left for so long: those that are still there will not.
const LEAVE_SILENCE: Duration = Duration::from_millis(100);
/// Where nobody has got a turn for so long, long transactions have them all: the next session gets a connection of
/// its own.
const PATIENCE: Duration = Duration::from_millis(20);
/// The first connections to the new primary have it to themselves for so long.
const FIRST: Duration = Duration::from_millis(100);
/// The longest that one waits for a turn on the old primary. (Where as many as can be are at work all the time, turns
/// take long, and connections of their own would take them all longer.)
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The hand-over begins within this time, or everybody has a connection again: others are still warming up, or the
/// primary has much to write.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(10);
/// A session with more statements than this keeps its connection: they are prepared again for each turn.
const STATEMENTS_MAX: usize = 16;

/// Who takes turns, where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Nobody.
    Off,
    /// On the old primary.
    Leaving,
    /// On the new one, as soon as that serves.
    Coming,
}

/// See the module.
pub(crate) struct Turns {
    phase: watch::Sender<Phase>,
    places: Arc<Semaphore>,
    /// So many sessions may give back their own connections now.
    may_leave: AtomicUsize,
    /// How many more may come at each step.
    step: AtomicUsize,
    /// When somebody got a turn last. None: no primary serves, so that nobody can give one back.
    moved: Mutex<Option<Instant>>,
}

/// The right to use one of the shared connections; given back when dropped.
pub(crate) struct Turn {
    turns: Arc<Turns>,
    phase: Phase,
    _place: OwnedSemaphorePermit,
}

impl Turn {
    /// Is the connection to be given back after each transaction?
    pub fn lasts(&self) -> bool {
        self.phase == self.turns.phase()
    }

    /// One that came too late for the old primary is for the new one. None: there are no turns any more.
    pub fn renewed(self) -> Option<Self> {
        let phase = self.turns.phase();
        (phase != Phase::Off).then_some(Self { phase, ..self })
    }
}

impl Turns {
    pub fn new() -> Self {
        Self {
            phase: watch::Sender::new(Phase::Off),
            places: Arc::new(Semaphore::new(SHARED)),
            may_leave: AtomicUsize::new(0),
            step: AtomicUsize::new(0),
            moved: Mutex::new(Some(Instant::now())),
        }
    }

    fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Has sessions take turns, and returns when as many as can be have given back their own connections.
    pub async fn begin(&self, sessions: &Sessions) {
        let warm = sessions.warm();
        if warm < SESSIONS_MIN {
            return;
        }
        let step = warm.div_ceil(STEPS);
        self.step.store(step, Relaxed);
        self.phase.send_replace(Phase::Leaving);
        let began = Instant::now();
        let mut left = began;
        while began.elapsed() < LEAVE_WITHIN && left.elapsed() < LEAVE_SILENCE {
            if self.may_leave.swap(step, Relaxed) < step {
                left = Instant::now();
            }
            sessions.nudge();
            time::sleep(STEP).await;
        }
    }

    /// Ends where that does not hand over.
    pub async fn give_up(&self) {
        time::sleep(HAND_OVER_WITHIN).await;
        self.end();
    }

    /// The old primary hands over.
    pub fn hand_over(&self) {
        *self.moved() = None;
        self.phase.send_if_modified(|phase| {
            let leaving = *phase == Phase::Leaving;
            if leaving {
                *phase = Phase::Coming;
            }
            leaving
        });
    }

    /// The new primary serves: more and more may come at once.
    pub async fn let_come(&self) {
        if self.phase() == Phase::Coming {
            *self.moved() = Some(Instant::now());
            time::sleep(FIRST).await;
            for _ in 0..STEPS {
                time::sleep(STEP).await;
                self.places.add_permits(self.step.load(Relaxed));
            }
        }
        self.end();
    }

    /// Everybody has a connection of its own again.
    pub fn end(&self) {
        self.phase.send_replace(Phase::Off);
    }

    /// Waits for a turn. None: there are none, or they take too long.
    pub async fn take(self: &Arc<Self>) -> Option<Turn> {
        let until = Instant::now() + WAIT_MAX;
        let mut changes = self.phase.subscribe();
        let mut over = pin!(changes.wait_for(|now| *now == Phase::Off));
        let mut place = pin!(self.places.clone().acquire_owned());
        loop {
            tokio::select! {
                biased;
                _ = &mut over => return None,
                place = &mut place => {
                    self.moves();
                    return Some(Turn { turns: self.clone(), phase: self.phase(), _place: place.ok()? });
                }
                () = time::sleep(PATIENCE) => if self.stands_still() || Instant::now() >= until {
                    return None;
                },
            }
        }
    }

    fn moved(&self) -> MutexGuard<'_, Option<Instant>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn moves(&self) {
        if let Some(moved) = &mut *self.moved() {
            *moved = Instant::now();
        }
    }

    /// Has nobody got a turn for long, though a primary serves? True for one caller at a time.
    fn stands_still(&self) -> bool {
        let mut moved = self.moved();
        let still = moved.is_some_and(|at| at.elapsed() >= PATIENCE);
        if still {
            *moved = Some(Instant::now());
        }
        still
    }
}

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
        if !quiet || !self.takes_turns() {
            return false;
        }
        let may_leave = |left: usize| left.checked_sub(1);
        self.has_turn() || turns.may_leave.fetch_update(Relaxed, Relaxed, may_leave).is_ok()
    }

    /// Gives it back: for the others, or to be closed.
    pub(in crate::proxy) fn give_way(&mut self) {
        let place = self.link.as_ref().and_then(|link| link.place.as_ref());
        let shared = place.is_some_and(|place| place.turn.is_some());
        let free = self.turns.as_ref().map_or(0, |turns| turns.places.available_permits());
        let wanted = shared || free > self.pool.pool.idle();
        self.key.runs(None);
        self.entry.info.is(ClientState::Idle);
        match self.link.take() {
            Some(link) if wanted && !link.cancelling.any() => {
                self.proxy.pools.reset(self.pool.clone(), link);
            }
            Some(link) => goodbye(link),
            None => {}
        }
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

impl Campaign {
    /// The last part of the warm-up.
    pub(super) async fn take_turns(&self, proxy: &Proxy) {
        // All that a session leaves behind has to be undone before another one has its connection.
        let reset =
            proxy.current.borrow().pool.server_reset.trim().trim_end_matches(';').to_owned();
        if reset.eq_ignore_ascii_case("discard all") && !self.locked.load(Relaxed) {
            self.turns.begin(&proxy.shared.sessions).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn who_waits_gets_a_turn_or_a_connection_of_its_own_where_nobody_gives_one_back() {
        let turns = Arc::new(Turns::new());
        assert!(turns.take().await.is_none(), "they have not begun");
        turns.phase.send_replace(Phase::Leaving);
        let mut taken = Vec::new();
        for _ in 0..SHARED {
            taken.extend(turns.take().await);
        }
        assert_eq!(taken.len(), SHARED);
        let mut next = Box::pin(turns.take());
        assert!((&mut next).now_or_never().is_none());
        taken.pop();
        taken.extend(next.await);
        assert_eq!(taken.len(), SHARED, "one was given back");
        let before = Instant::now();
        assert!(turns.take().await.is_none(), "long transactions have them all");
        assert!(before.elapsed() >= PATIENCE);
        turns.end();
        assert!(turns.take().await.is_none());
    }

    #[tokio::test]
    async fn who_waited_for_the_old_primary_is_the_first_on_the_new_one() {
        let turns = Arc::new(Turns::new());
        turns.phase.send_replace(Phase::Leaving);
        let mut taken = Vec::new();
        for _ in 0..SHARED {
            taken.extend(turns.take().await);
        }
        let (mut early, mut late) = (Box::pin(turns.take()), Box::pin(turns.take()));
        assert!((&mut early).now_or_never().is_none());
        turns.hand_over();
        assert!(!taken.iter().any(Turn::lasts), "they were of the old primary");
        assert!((&mut late).now_or_never().is_none());
        time::sleep(PATIENCE).await;
        assert!(!turns.stands_still(), "nobody serves yet");
        let renewed = taken.pop().and_then(Turn::renewed);
        assert!(renewed.as_ref().is_some_and(Turn::lasts));
        drop(renewed);
        let early = early.await;
        assert!(early.as_ref().is_some_and(Turn::lasts));
        assert!(late.await.is_none(), "nobody waits for ever");
    }

    #[tokio::test]
    async fn more_and_more_come_to_the_new_primary() {
        let turns = Arc::new(Turns::new());
        turns.hand_over();
        assert!(turns.take().await.is_none(), "few sessions take no turns");
        turns.phase.send_replace(Phase::Leaving);
        turns.step.store(1, Relaxed);
        turns.hand_over();
        let mut taken = Vec::new();
        for _ in 0..SHARED {
            taken.extend(turns.take().await);
        }
        assert!((&mut Box::pin(turns.take())).now_or_never().is_none());
        turns.let_come().await;
        assert_eq!(turns.places.available_permits(), STEPS);
        assert_eq!(turns.phase(), Phase::Off);
    }
}
