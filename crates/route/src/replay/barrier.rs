//! The barrier of a new primary, which lets replays run before the other routed clients.
//!
//! Routers declare their replays to every member during the election. The first other client opens
//! the barrier when those routers have finished, or after a time limit. A replay counts only if the
//! barrier is still closed at its end, so a late or lost declaration causes only errors.

use sempre_model::{Generation, replay::Declaration};
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The most routers that are tracked. The barrier does not wait for further ones.
const ROUTERS_MAX: usize = 1_000;
/// A declaration is forgotten after this time, because its router may have died.
const LIFETIME: Duration = Duration::from_secs(600);

/// The barrier of one member.
#[derive(Debug)]
pub struct Barrier(watch::Sender<State>);

#[derive(Debug)]
struct State {
    /// The latest generation in which a client has passed.
    opened: Generation,
    /// The generation whose clients wait, and the end of their wait.
    waiting: Option<(Generation, Instant)>,
    /// The latest declaration of each router, and its arrival.
    routers: BTreeMap<u64, (Declaration, Instant)>,
}

impl State {
    fn holds(&self, generation: Generation) -> bool {
        let replays = |(declaration, at): &(Declaration, Instant)| {
            declaration.lost.map(Generation::next) == Some(generation) && at.elapsed() < LIFETIME
        };
        self.opened < generation && self.routers.values().any(replays)
    }
}

impl Barrier {
    /// Creates a barrier that is open up to the generation `opened`.
    pub fn new(opened: Generation) -> Self {
        Self(watch::Sender::new(State { opened, waiting: None, routers: BTreeMap::new() }))
    }

    /// Records a declaration, unless a later one of its router has overtaken it.
    pub fn declare(&self, declaration: Declaration) {
        self.0.send_modify(|State { routers, .. }| {
            routers.retain(|_, (_, at)| at.elapsed() < LIFETIME);
            let is_new = match routers.get(&declaration.router) {
                Some((known, _)) => known.serial < declaration.serial,
                None => routers.len() < ROUTERS_MAX,
            };
            if is_new {
                routers.insert(declaration.router, (declaration, Instant::now()));
            }
        });
    }

    /// Whether no client has passed in this generation.
    pub fn is_closed(&self, generation: Generation) -> bool {
        self.0.borrow().opened < generation
    }

    /// Lets a client of `generation` pass. It waits at most until `limit` after the first one came.
    pub async fn pass(&self, generation: Generation, limit: Duration) {
        if !self.is_closed(generation) {
            return;
        }
        let mut until = Instant::now() + limit;
        self.0.send_if_modified(|state| {
            match state.waiting {
                Some((known, end)) if known == generation => until = end,
                _ => state.waiting = Some((generation, until)),
            }
            false
        });
        let mut state = self.0.subscribe();
        let is_late = timeout_at(until, state.wait_for(|it| !it.holds(generation))).await.is_err();
        self.0.send_modify(|state| {
            if is_late && state.opened < generation {
                tracing::warn!(%generation, "replays did not end in time; their clients get errors");
            }
            state.opened = state.opened.max(generation);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const NEW: Generation = Generation(2);
    const FOR_EVER: Duration = Duration::from_secs(3_600);

    fn declare(barrier: &Barrier, router: u64, serial: u64, lost: Option<u64>) {
        barrier.declare(Declaration { router, serial, lost: lost.map(Generation) });
    }

    fn passes(barrier: &Barrier) -> bool {
        barrier.pass(NEW, FOR_EVER).now_or_never().is_some()
    }

    #[tokio::test]
    async fn client_does_not_wait_without_a_replay_from_the_previous_generation() {
        let barrier = Barrier::new(Generation(1));
        declare(&barrier, 1, 1, Some(0));
        // These two arrive in the wrong order.
        declare(&barrier, 2, 2, None);
        declare(&barrier, 2, 1, Some(1));
        assert!(barrier.is_closed(NEW) && passes(&barrier));
        declare(&barrier, 3, 1, Some(1));
        assert!(!barrier.is_closed(NEW) && passes(&barrier), "the barrier does not close again");
        assert!(barrier.is_closed(NEW.next()));
    }

    #[tokio::test]
    async fn client_waits_for_the_last_router() {
        let barrier = Barrier::new(Generation(1));
        (1..=2).for_each(|router| declare(&barrier, router, 1, Some(1)));
        for router in 1..=2 {
            assert!(!passes(&barrier) && barrier.is_closed(NEW));
            declare(&barrier, router, 2, None);
        }
        assert!(passes(&barrier));
    }

    #[tokio::test]
    async fn dead_router_delays_all_clients_until_the_limit_of_the_first() {
        let barrier = Barrier::new(Generation(1));
        declare(&barrier, 1, 1, Some(1));
        let (start, limit) = (Instant::now(), Duration::from_millis(20));
        // The first client gives up.
        let _ = barrier.pass(NEW, limit).now_or_never();
        barrier.pass(NEW, FOR_EVER).await;
        assert!(start.elapsed() >= limit && !barrier.is_closed(NEW));
    }
}
