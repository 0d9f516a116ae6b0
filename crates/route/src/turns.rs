//! Lets held clients log in a few at a time, and those first that have waited longest.
//!
//! A thousand logins at once share the CPUs of a new primary, so all of them finish late, and the
//! server answers nobody meanwhile. In turns they take as long in total, but the first finish at once.

use crate::lock;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

/// The number of concurrent logins.
const TURNS: usize = 8;
/// A turn ends after this time, because a slow login may not be using a CPU.
const TURN_MAX: Duration = Duration::from_millis(250);
/// With a longer round trip, logins mostly wait for the network, so they take no turns.
const NEAR_MAX: Duration = Duration::from_millis(2);

/// The time since which a client has waited, and a serial number.
type Key = (Instant, u64);

/// The turns of a port.
#[derive(Default)]
pub struct Turns(Mutex<State>);

#[derive(Default)]
struct State {
    serial: u64,
    /// The number of consecutive connections with a long round trip.
    distant: usize,
    /// The end of each turn.
    running: BTreeMap<Key, Instant>,
    waiting: BTreeMap<Key, Arc<Notify>>,
}

/// A turn, or a place in the queue. Dropping the value gives it up.
pub(crate) struct Turn<'a>(&'a Turns, Key);

impl Turns {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No update panics half-way, so a poisoned lock still guards consistent data.
        lock(&self.0)
    }

    /// Whether a new client would overtake others.
    pub fn has_queue(&self) -> bool {
        !self.lock().waiting.is_empty()
    }

    /// Records the round trip of a new server connection.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        let mut state = self.lock();
        state.distant = if round_trip > NEAR_MAX { state.distant + 1 } else { 0 };
        state.wake_first();
    }

    /// Waits for a turn. The client has been waiting from `since` on.
    pub(crate) async fn take(&self, since: Instant) -> Turn<'_> {
        let woken = Arc::new(Notify::new());
        let turn = {
            let mut state = self.lock();
            state.serial += 1;
            let key = (since, state.serial);
            state.waiting.insert(key, woken.clone());
            Turn(self, key)
        };
        loop {
            let begun = self.lock().begin(turn.1);
            match begun {
                Ok(()) => return turn,
                Err(Some(next_end)) => drop(timeout_at(next_end, woken.notified()).await),
                Err(None) => woken.notified().await,
            }
        }
    }
}

impl State {
    /// A single long round trip may come from a busy CPU.
    fn is_distant(&self) -> bool {
        self.distant >= TURNS
    }

    /// Begins a turn if one is free and `key` is first. The first otherwise learns when one ends.
    fn begin(&mut self, key: Key) -> Result<(), Option<Instant>> {
        let now = Instant::now();
        self.running.retain(|_, end| *end > now);
        if self.waiting.keys().next() != Some(&key) {
            return Err(None);
        }
        if self.running.len() >= TURNS && !self.is_distant() {
            return Err(self.running.values().min().copied());
        }
        self.waiting.remove(&key);
        self.running.extend((!self.is_distant()).then_some((key, now + TURN_MAX)));
        self.wake_first();
        Ok(())
    }

    fn wake_first(&self) {
        if let Some(first) = self.waiting.values().next() {
            first.notify_one();
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.running.remove(&self.1);
        state.waiting.remove(&self.1);
        state.wake_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt, future::join_all};

    #[tokio::test]
    async fn longest_wait_gets_the_next_turn() {
        let (turns, now) = (Turns::default(), Instant::now());
        let mut running = join_all((0..TURNS).map(|_| turns.take(now))).await;
        let mut late = Box::pin(turns.take(now + Duration::from_secs(1)));
        let mut early = Box::pin(turns.take(now));
        assert!((&mut late).now_or_never().is_none() && (&mut early).now_or_never().is_none());
        running.pop();
        assert!((&mut late).now_or_never().is_none() && turns.has_queue());
        let _early = early.now_or_never().expect("a turn is free");
        // No other login finishes.
        late.await;
        assert!(now.elapsed() >= TURN_MAX && !turns.has_queue());
    }

    #[tokio::test]
    async fn logins_at_a_distant_server_do_not_wait() {
        let turns = Turns::default();
        turns.set_round_trip(Duration::from_millis(40));
        assert!(!turns.lock().is_distant());
        (1..TURNS).for_each(|_| turns.set_round_trip(Duration::from_millis(40)));
        let all = (0..10 * TURNS).map(|_| turns.take(Instant::now()).now_or_never());
        assert!(Vec::from_iter(all).iter().all(Option::is_some));
    }
}
