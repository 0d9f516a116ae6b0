//! Warm-up runs, which request warm connections from the sessions and track their completion.

use crate::Proxy;
use sempre_model::{Generation, MemberId};
use sempre_route::{Mode, Role, Table, lock, selection::Candidate};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit, watch},
    time,
};

/// The maximum number of warm connections per router. Further sessions log in after the promotion.
const WARM_MAX: usize = 2_000;
/// Concurrent logins: one for every [`ONE_IN`] sessions, within these limits. More would overload
/// the standby, which then falls behind.
const CONCURRENT: usize = 4;
const CONCURRENT_MAX: usize = 24;
const ONE_IN: usize = 10;
/// How long sessions may take to answer the call, and the pause between two checks for that.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
const ANSWER_POLL: Duration = Duration::from_millis(4);
/// How long after the promotion an unused warm connection is kept.
const UNUSED_FOR: Duration = Duration::from_secs(10);
/// After this many failed logins the standby is probably full, and the run ends.
const FAILURES_MAX: usize = 8;
/// Later rounds call the sessions that got a connection during the earlier ones.
const ROUNDS_MAX: u32 = 4;

/// The warm-up for one standby.
pub(crate) struct WarmUpRun {
    pub candidate: Candidate,
    /// One permit for each login in progress. It is closed at the end.
    turns: Semaphore,
    /// The sessions that were called and are not done.
    participants: watch::Sender<usize>,
    failures: AtomicUsize,
}

/// Counts a session as logging in until it is dropped.
pub(crate) struct Participant(pub Arc<WarmUpRun>);

impl Drop for Participant {
    fn drop(&mut self) {
        self.0.participants.send_modify(|count| *count -= 1);
    }
}

impl WarmUpRun {
    fn new(candidate: Candidate) -> Self {
        let (turns, participants) = (Semaphore::new(CONCURRENT), watch::Sender::new(0));
        Self { candidate, turns, participants, failures: AtomicUsize::new(0) }
    }

    pub fn begin(self: &Arc<Self>) -> Participant {
        self.participants.send_modify(|count| *count += 1);
        Participant(self.clone())
    }

    /// Waits until the session may log in. `None`: the run has ended.
    pub async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turns.acquire().await.ok()
    }

    /// Records a failed login.
    pub fn failed(&self) {
        if self.failures.fetch_add(1, Relaxed) + 1 >= FAILURES_MAX {
            self.end();
        }
    }

    fn end(&self) {
        self.turns.close();
    }

    /// Calls the sessions that have a connection to the primary.
    async fn run(&self, proxy: &Proxy) {
        let sessions = &proxy.shared.sessions;
        // The registry rejects connections to a standby while it is lost.
        while sessions.enter(&self.candidate).is_none() {
            time::sleep(ANSWER_POLL).await;
        }
        sessions.cancel_warm_up_requests();
        for round in 0..ROUNDS_MAX {
            let called = sessions.call(WARM_MAX.saturating_sub(sessions.warm()));
            if called == 0 {
                break;
            }
            if round == 0 {
                self.turns
                    .add_permits((called / ONE_IN).clamp(CONCURRENT, CONCURRENT_MAX) - CONCURRENT);
            }
            let answered = async {
                while sessions.called() > 0 {
                    time::sleep(ANSWER_POLL).await;
                }
            };
            let _ = time::timeout(ANSWER_WITHIN, answered).await;
            let _ = self.participants.subscribe().wait_for(|count| *count == 0).await;
        }
        self.end();
        let (member, warm) = (&self.candidate.target.member, sessions.warm());
        tracing::info!(%member, warm, "connection warm-up complete");
    }
}

/// The current warm-up run of a router, if any.
#[derive(Default)]
pub(crate) struct WarmUpRuns {
    now: Mutex<Option<Arc<WarmUpRun>>>,
    /// The member for which the warm-up is complete.
    done: watch::Sender<Option<MemberId>>,
    /// The last generation whose successor a listening session has found promoted.
    pub succeeded: tokio::sync::Mutex<Option<Generation>>,
}

/// The warm-up target that a routing table names.
fn wanted(table: &Table) -> Option<Candidate> {
    let target = table.warm.clone()?;
    let serves = table.primary.as_ref().is_some_and(|p| p.member != target.member);
    let fits = serves && !table.draining && !table.primary_stopped;
    fits.then_some(Candidate { target, role: Role::Warm, generation: table.generation })
}

/// Whether the old primary still serves, so that warm connections must not be used yet.
pub(crate) fn is_for_later(table: &Table) -> bool {
    wanted(table).is_some()
}

impl WarmUpRuns {
    pub fn now(&self) -> Option<Arc<WarmUpRun>> {
        lock(&self.now).clone()
    }

    pub fn done(&self) -> watch::Receiver<Option<MemberId>> {
        self.done.subscribe()
    }

    fn set(&self, run: Option<Arc<WarmUpRun>>) {
        let old = {
            let mut now = lock(&self.now);
            std::mem::replace(&mut *now, run)
        };
        if let Some(old) = old {
            old.end();
        }
    }

    /// Starts and ends runs as the routing table changes.
    pub async fn keep(proxy: Arc<Proxy>) {
        if proxy.shared.mode == Mode::ReadOnly {
            return;
        }
        // The loop ends when the source of routing tables is gone. Existing connections are kept.
        while proxy.warm_ups.hold_one(&proxy).await.is_ok() {}
    }

    async fn hold_one(&self, proxy: &Proxy) -> Result<(), watch::error::RecvError> {
        let mut table = proxy.shared.table.clone();
        let table_wants = table.wait_for(|table| wanted(table).is_some()).await?.clone();
        let Some(candidate) = wanted(&table_wants) else { return Ok(()) };
        let member = candidate.target.member.clone();
        let generation = candidate.generation;
        let same = |table: &Table| {
            wanted(table)
                .is_some_and(|now| now.target.member == member && now.generation == generation)
        };
        let run = Arc::new(WarmUpRun::new(candidate));
        self.set(Some(run.clone()));
        let work = async {
            run.run(proxy).await;
            self.done.send_replace(Some(member.clone()));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = work => {}
            over = table.wait_for(|table| !same(table)) => drop(over?),
        }
        run.end();
        // Wait until there is a primary, or another warm-up target.
        let leads = |table: &Table| table.primary.as_ref().is_some_and(|p| p.member == member);
        let decided = |table: &Arc<Table>| table.primary.is_some() || wanted(table).is_some();
        if leads(&table.wait_for(decided).await?.clone()) {
            let elsewhere = table.wait_for(|table| {
                wanted(table).is_some() || table.primary.is_some() && !leads(table)
            });
            if let Ok(gone) = time::timeout(UNUSED_FOR, elsewhere).await {
                drop(gone?);
            }
        }
        self.set(None);
        self.done.send_replace(None);
        proxy.shared.sessions.cut_warm();
        Ok(())
    }
}
