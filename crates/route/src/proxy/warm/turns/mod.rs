//! Around a switchover, many sessions take turns on few connections.
//!
//! *Before it*, on the old primary:
//! PostgreSQL has shut down when all of its processes have ended, and each takes some milliseconds
//! of processor time for that: with hundreds of them clients wait longer for this than for all else
//! together. A session that has its warm connection is ready to leave for good. So while the old primary
//! still serves, it gives back what it had there after each transaction, and the next one runs on any of these
//! connections. For the session that is what the switchover would be a moment later: its state is restored in the same way.
//! Then connections are closed, some at a time, down to as few as hold nobody up ([`need`]). All are in one queue from the
//! beginning: beside sessions that still have their own, those that share would get next to nothing of a busy server.
//!
//! *After it*, on the new one: a promotion makes all processes forget what they have read of the catalogs, and to read it
//! again takes several times as long as a small transaction. So the first few connections serve everybody
//! who waits, and the others come into use one by one, within 0.6 s.
//!
//! *In between* everybody keeps its place in the queue: who has waited longest is the first on the new primary.

mod need;
mod session;

use super::campaign::Campaign;
use crate::proxy::{Proxy, pool::Pools};
use need::{SHARED, Times};
use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, watch},
    time::{self, Instant},
};

/// Fewer sessions are not worth it.
const SESSIONS_MIN: usize = 3 * SHARED;
/// How long a switchover waits for connections to be closed.
const LEAVE_WITHIN: Duration = Duration::from_secs(3);
/// Some are closed so often: processes that end all at once hold up those that work. The same when they come.
const STEP: Duration = Duration::from_millis(10);
/// In so many steps all of them are closed.
const STEPS_TO_LEAVE: usize = 100;
/// In so many steps all of them come.
const STEPS_TO_COME: usize = 50;
/// None was closed for so long: those that are still there will stay.
const LEAVE_SILENCE: Duration = Duration::from_millis(200);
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
    /// Places that nobody has, and the queue for them.
    free: Semaphore,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    /// Who takes turns, at most.
    sessions: usize,
    /// So many may have a turn at once.
    places: usize,
    /// Places that were taken away while somebody had them.
    owed: usize,
    /// Connections that are still there, of places that were taken away.
    spare: usize,
    /// When somebody got a turn last. None: no primary serves, so that nobody can give one back.
    moved: Option<Instant>,
    times: Times,
}

/// The right to use one of the shared connections; given back when dropped.
pub(crate) struct Turn {
    turns: Arc<Turns>,
    phase: Phase,
    began: Instant,
    /// How long it took to restore the session on its connection.
    pub round_trip: Option<Duration>,
}

impl Turn {
    /// Is the connection to be given back after each transaction?
    pub fn lasts(&self) -> bool {
        self.phase == self.turns.phase()
    }

    /// One that came too late for the old primary is for the new one. None: there are no turns any more.
    pub fn renewed(mut self) -> Option<Self> {
        self.phase = self.turns.phase();
        (self.phase != Phase::Off).then_some(self)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut counts = self.turns.counts();
        if let Some(round_trip) = self.round_trip {
            counts.times.note(self.began.elapsed(), round_trip);
        }
        match counts.owed.checked_sub(1) {
            Some(owed) => counts.owed = owed,
            None => self.turns.free.add_permits(1),
        }
    }
}

impl Turns {
    pub fn new() -> Self {
        let counts = Counts { moved: Some(Instant::now()), ..Counts::default() };
        let phase = watch::Sender::new(Phase::Off);
        Self { phase, free: Semaphore::new(0), counts: Mutex::new(counts) }
    }

    fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has sessions take turns, and returns when as many connections as can be are closed.
    async fn begin(&self, proxy: &Proxy) {
        let sessions = &proxy.shared.sessions;
        let warm = sessions.warm();
        if warm < SESSIONS_MIN {
            return;
        }
        self.counts().sessions = warm;
        self.phase.send_replace(Phase::Leaving);
        sessions.nudge();
        let began = Instant::now();
        let mut closed = began;
        while began.elapsed() < LEAVE_WITHIN && closed.elapsed() < LEAVE_SILENCE {
            time::sleep(STEP).await;
            if self.adjust(&proxy.pools) > 0 {
                closed = Instant::now();
            }
        }
        let connections = self.counts().places;
        if connections > 0 {
            tracing::info!(sessions = warm, connections, "sessions take turns");
        }
    }

    /// Goes on until that hands over, and ends where it does not.
    pub async fn give_up(&self, pools: &Pools) {
        let began = Instant::now();
        while self.phase() == Phase::Leaving && began.elapsed() < HAND_OVER_WITHIN {
            time::sleep(STEP).await;
            self.adjust(pools);
        }
        self.end();
    }

    /// A step towards as many connections as are needed. How many it has closed.
    fn adjust(&self, pools: &Pools) -> usize {
        let spare = {
            let mut counts = self.counts();
            let step = counts.sessions.div_ceil(STEPS_TO_LEAVE);
            let next = counts.times.next(counts.places, self.free.available_permits(), step);
            // On a slow machine it takes longer, instead of all happening at once.
            if counts.owed == 0 || next > counts.places {
                counts.spare = (counts.spare + counts.places).saturating_sub(next);
                self.resize(&mut counts, next);
            }
            counts.spare.min(step)
        };
        let closed = pools.close_spare(spare, self.free.available_permits());
        self.counts().spare -= closed;
        closed
    }

    fn resize(&self, counts: &mut Counts, places: usize) {
        // Each is free, or somebody's.
        let there = counts.places + counts.owed;
        self.free.add_permits(places.saturating_sub(there));
        let too_many = there.saturating_sub(places);
        counts.owed = too_many - self.free.forget_permits(too_many);
        counts.places = places;
    }

    /// The old primary hands over.
    pub fn hand_over(&self) {
        let mut counts = self.counts();
        counts.moved = None;
        let places = counts.places.max(SHARED);
        self.resize(&mut counts, places);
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
            self.counts().moved = Some(Instant::now());
            time::sleep(FIRST).await;
            for _ in 0..STEPS_TO_COME {
                time::sleep(STEP).await;
                let mut counts = self.counts();
                let places = counts.places + counts.sessions.div_ceil(STEPS_TO_COME);
                self.resize(&mut counts, places);
            }
        }
        self.end();
    }

    /// Everybody has a connection of its own again.
    pub fn end(&self) {
        self.phase.send_replace(Phase::Off);
    }

    /// One more place, for a connection that was somebody's own.
    fn bring(self: &Arc<Self>) -> Turn {
        self.counts().places += 1;
        self.turn()
    }

    fn turn(self: &Arc<Self>) -> Turn {
        Turn { turns: self.clone(), phase: self.phase(), began: Instant::now(), round_trip: None }
    }

    /// Waits for a turn. None: there are none, or they take too long.
    async fn take(self: &Arc<Self>) -> Option<Turn> {
        let until = Instant::now() + WAIT_MAX;
        let mut changes = self.phase.subscribe();
        let mut over = pin!(changes.wait_for(|now| *now == Phase::Off));
        let mut place = pin!(self.free.acquire());
        loop {
            tokio::select! {
                biased;
                _ = &mut over => return None,
                place = &mut place => {
                    // The turn gives it back.
                    place.ok()?.forget();
                    self.moves();
                    return Some(self.turn());
                }
                () = time::sleep(PATIENCE) => if self.stands_still() || Instant::now() >= until {
                    return None;
                },
            }
        }
    }

    fn moves(&self) {
        if let Some(moved) = &mut self.counts().moved {
            *moved = Instant::now();
        }
    }

    /// Has nobody got a turn for long, though a primary serves? True for one caller at a time.
    fn stands_still(&self) -> bool {
        let moved = &mut self.counts().moved;
        let still = moved.is_some_and(|at| at.elapsed() >= PATIENCE);
        if still {
            *moved = Some(Instant::now());
        }
        still
    }
}

impl Campaign {
    /// The last part of the warm-up.
    pub(super) async fn take_turns(&self, proxy: &Proxy) {
        // All that a session leaves behind has to be undone before another one has its connection.
        let reset =
            proxy.current.borrow().pool.server_reset.trim().trim_end_matches(';').to_owned();
        if reset.eq_ignore_ascii_case("discard all") && !self.locked.load(Relaxed) {
            self.turns.begin(proxy).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// On the old primary, with all places taken.
    fn taken() -> (Arc<Turns>, Vec<Turn>) {
        let turns = Arc::new(Turns::new());
        turns.phase.send_replace(Phase::Leaving);
        let taken = (0..SHARED).map(|_| turns.bring()).collect();
        (turns, taken)
    }

    #[test]
    fn a_place_that_is_taken_away_from_somebody_is_gone_when_its_turn_ends() {
        let (turns, mut taken) = taken();
        taken.pop();
        turns.resize(&mut turns.counts(), SHARED - 3);
        for free in [0, 0, 1] {
            taken.pop();
            assert_eq!(turns.free.available_permits(), free);
        }
        turns.resize(&mut turns.counts(), 1);
        turns.resize(&mut turns.counts(), SHARED);
        drop(taken);
        assert_eq!(turns.free.available_permits(), SHARED);
    }

    #[tokio::test]
    async fn who_waits_gets_a_turn_or_a_connection_of_its_own_where_nobody_gives_one_back() {
        assert!(Arc::new(Turns::new()).take().await.is_none(), "they have not begun");
        let (turns, mut taken) = taken();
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
        let (turns, mut taken) = taken();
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
        turns.counts().sessions = STEPS_TO_COME;
        turns.hand_over();
        let mut taken = Vec::new();
        for _ in 0..SHARED {
            taken.extend(turns.take().await);
        }
        assert!((&mut Box::pin(turns.take())).now_or_never().is_none());
        turns.let_come().await;
        assert_eq!(turns.free.available_permits(), STEPS_TO_COME);
        assert_eq!(turns.phase(), Phase::Off);
    }
}
