//! The router's side of the [barrier](super::Barrier): declares the replays of a port, and has each
//! one confirmed.

use crate::{Port, VERIFY_TIMEOUT, Verifier, stream::Stream};
use sempre_model::{
    Generation, MemberId,
    replay::{Claim, Declaration},
};
use std::{
    collections::BTreeMap,
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// The pause between two questions to an agent, while a session waits or its replay is slow.
const PAUSE: Duration = Duration::from_millis(100);

/// The number of replays, by the generation of their lost primary.
type Counts = Arc<watch::Sender<BTreeMap<Generation, usize>>>;

/// The replays of a port that other work waits for.
#[derive(Debug, Default)]
pub struct ReplayOrder(Counts);

/// A replay that may pass the barrier. Other work waits until this value is dropped.
#[derive(Debug)]
pub struct Precedence {
    counts: Counts,
    claim: Claim,
    /// A former primary that still runs would release the locks if its connection were closed.
    _socket: Option<OwnedFd>,
}

impl ReplayOrder {
    /// Announces the replay of a transaction whose connection to its primary was `server`.
    pub fn announce(&self, claim: Claim, server: &Stream) -> Precedence {
        self.0.send_modify(|counts| *counts.entry(claim.lost).or_default() += 1);
        // SAFETY: the descriptor is open as long as `server` is.
        let socket = unsafe { BorrowedFd::borrow_raw(server.as_raw_fd()) };
        Precedence { counts: self.0.clone(), claim, _socket: socket.try_clone_to_owned().ok() }
    }

    /// Whether a replay is announced.
    pub(crate) fn is_busy(&self) -> bool {
        !self.0.borrow().is_empty()
    }

    /// Tells the members when the replays of `port` begin and end.
    pub(crate) async fn declare(port: Arc<Port>) {
        let mut counts = port.replays.0.subscribe();
        let mut last = Declaration { router: rand::random(), serial: 0, lost: None };
        // A dead member must not delay the next declaration.
        let mut calls = JoinSet::new();
        loop {
            let lost = counts.borrow_and_update().keys().next_back().copied();
            if lost != last.lost {
                last = Declaration { serial: last.serial + 1, lost, ..last };
                let verifier: Arc<dyn Verifier> = port.verifier.clone();
                while calls.try_join_next().is_some() {}
                calls.spawn(async move { verifier.declare(&last).await });
            }
            if counts.changed().await.is_err() {
                return;
            }
        }
    }
}

impl Precedence {
    /// Whether `member` confirms that no other work has come before this moment.
    pub async fn is_confirmed(&self, port: &Port, member: &MemberId) -> bool {
        let within = port.table.borrow().limits.barrier() + VERIFY_TIMEOUT;
        timeout(within, port.verifier.confirm(member, &self.claim)).await == Ok(true)
    }

    /// Runs a replay on `member`. Returns `None` if it was not confirmed. A slow replay is given up
    /// as soon as that is certain, because its locks delay others.
    pub async fn run<T, E>(
        &self,
        port: &Port,
        member: &MemberId,
        replay: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, E>> {
        let lapses = async {
            sleep(PAUSE).await;
            while self.is_confirmed(port, member).await {
                sleep(PAUSE).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = replay => result,
            () = lapses => return None,
        };
        (result.is_err() || self.is_confirmed(port, member).await).then_some(result)
    }
}

impl Drop for Precedence {
    fn drop(&mut self) {
        self.counts.send_modify(|counts| {
            counts.entry(self.claim.lost).and_modify(|count| *count -= 1);
            counts.retain(|_, count| *count > 0);
        });
    }
}

impl Port {
    /// Waits at the barrier with a connection that has passed it for a replay.
    pub async fn wait_for_replays(&self, member: &MemberId, generation: Generation) {
        let (since, within) = (Instant::now(), self.table.borrow().limits.barrier());
        let passes = async {
            while !self.coalescer.verify(member, generation, since).await {
                sleep(PAUSE).await;
            }
        };
        // An agent that does not answer confirms no replay either.
        let _ = timeout(within + VERIFY_TIMEOUT, passes).await;
    }
}
