//! Supervises the pause of a switchover or of a rolling restart, if a transaction outlasts it.

use crate::{Host, Instance, JobContext, Propose};
use sempre_decide::drain::obstacles;
use sempre_model::{
    ClusterState,
    command::Change,
    drain::{Attempt, DOUBLINGS_MAX, DrainChange, OpenWork, name_sessions},
};
use std::{future::pending, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The earliest sample of the transactions. An ordinary drain has ended by then, and pays nothing.
const SAMPLE_AFTER: Duration = Duration::from_millis(250);
/// The time limit of a sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks for the acknowledgements, and for the end of the pause.
const POLL: Duration = Duration::from_millis(10);
/// The interval between samples before a restart. InnoDB refreshes its list no faster.
const RESTART_POLL: Duration = Duration::from_millis(120);
/// The interval at which a postponement is proposed.
const PROPOSE_INTERVAL: Duration = Duration::from_millis(500);
/// How often it is proposed. By then, a leader has aborted the demotion for its duration.
const PROPOSALS_MAX: u32 = 40;

/// How the wait for the clients of a demotion ended.
pub enum Drained {
    /// The work that the demotion waits for has ended.
    Finished {
        /// The number of transactions that direct clients have begun since, and that are open.
        interrupted: usize,
    },
    /// Clients are still at work, a router has not acknowledged, or the server did not answer.
    Unfinished {
        /// The sessions whose statement or lock is older than the pause, whatever its samples show.
        long: Vec<u32>,
    },
}

/// The pause of the demotion in progress.
pub struct Pause {
    record: Arc<ClusterState>,
    host: Arc<Host>,
    instance: Arc<dyn Instance>,
    drain_acks: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    propose: Propose,
}

impl JobContext {
    /// The pause of this job's demotion.
    pub fn pause(&self) -> Pause {
        Pause {
            record: self.record.clone(),
            host: self.host.clone(),
            instance: self.instance.clone(),
            drain_acks: self.drain_acks.clone(),
            propose: self.propose.clone(),
        }
    }

    /// Continues the drain of a rolling restart, and counts what it interrupts. Returns false if the
    /// restart is postponed, because work has outlasted the longest pause of a switchover.
    pub(super) async fn finish_rolling_drain(&self, may_wait: impl Fn() -> bool) -> bool {
        let me = &self.host.config.name;
        let pending = self.record.pending_drain(sempre_member::clock::now_unix_ms());
        let Some(own) = pending.filter(|it| it.is_restart && it.server == *me) else { return true };
        let is_witness = self.record.member(me).is_none_or(|member| member.database_less());
        if is_witness || self.host.guard.status().borrow().nothing_runs() {
            return true;
        }
        let limit = Duration::from_millis(self.record.policy.drain_timeout_ms << DOUBLINGS_MAX);
        let pause = self.pause();
        let mut last = pause.sample().await;
        // The second round is for the work that a late router has begun during the first.
        let rounds = if own.wait_ms > 0 { 2 } else { 0 };
        for _ in 0..rounds {
            let (began, earlier) = (Instant::now(), last.clone());
            loop {
                let names = obstacles(earlier.as_deref(), last.as_deref(), &[]);
                if names.is_empty() {
                    break;
                }
                if began.elapsed() >= limit || !may_wait() {
                    tracing::info!(why = name_sessions(&names), "postponing the restart");
                    return false;
                }
                sleep(RESTART_POLL).await;
                last = pause.sample().await;
            }
        }
        let transactions = count_transactions(last.as_deref());
        let snapshot = self.snapshot.borrow().clone();
        let sessions: usize = snapshot.with_view(|view| {
            let members = view.record.members.keys().filter_map(|name| view.observation(name));
            let reports = members.filter_map(|it| it.sessions.drain.as_ref());
            reports.filter(|it| it.attempt == own.attempt).map(|it| it.ending).sum()
        });
        if transactions + sessions > 0 {
            let operation = own.attempt.operation;
            let counts = DrainChange::Interrupted { operation, transactions, sessions };
            (self.propose)(Change::Drain(counts));
        }
        true
    }
}

fn count_transactions(sample: Option<&[OpenWork]>) -> usize {
    sample.unwrap_or_default().iter().filter(|work| work.transaction.is_some()).count()
}

impl Pause {
    /// Runs `drain`, and counts what the demotion interrupts. Returns whether the demotion continues.
    /// If not, the job must end and leave the server running.
    pub async fn supervise(self, drain: impl Future<Output = Drained>) -> bool {
        let counted =
            self.record.demotion().and_then(|it| Some((it.attempt(), it.affected?.sessions)));
        let Some((attempt, sessions)) = counted else {
            drain.await;
            return true;
        };
        // Direct clients begin transactions during the pause. Only those count that were open when
        // the routers had stopped beginning theirs.
        let mut earlier: Option<Vec<OpenWork>> = None;
        let sample_once = async {
            sleep(SAMPLE_AFTER).await;
            while !(self.drain_acks)(self.record.version) {
                sleep(POLL).await;
            }
            earlier = self.sample().await;
            pending::<Drained>().await
        };
        let drained = tokio::select! {
            drained = drain => drained,
            never = sample_once => never,
        };
        let transactions = match drained {
            Drained::Finished { interrupted } => interrupted,
            Drained::Unfinished { long } => {
                // A sample from before the acknowledgements proves nothing.
                let is_acknowledged = (self.drain_acks)(self.record.version);
                let last = self.sample().await;
                let mut names = obstacles(earlier.as_deref(), last.as_deref(), &long);
                if !is_acknowledged {
                    names.push("a router has not confirmed the pause".to_owned());
                }
                if self.record.postponable.is_some() && !names.is_empty() {
                    self.postpone(attempt, name_sessions(&names)).await;
                    return false;
                }
                count_transactions(last.or(earlier).as_deref())
            }
        };
        if transactions > 0 {
            let operation = attempt.operation;
            let counts = DrainChange::Interrupted { operation, transactions, sessions };
            (self.propose)(Change::Drain(counts));
        }
        true
    }

    /// Like [`Self::supervise`], for a job that could not begin its drain.
    pub async fn continues_undrained(self) -> bool {
        self.supervise(std::future::ready(Drained::Unfinished { long: Vec::new() })).await
    }

    async fn sample(&self) -> Option<Vec<OpenWork>> {
        timeout(SAMPLE_TIMEOUT, self.instance.open_work()).await.ok()?.ok()
    }

    /// Returns when the pause has ended. If the job ended earlier, the next one could stop a server
    /// whose clients are about to resume.
    async fn postpone(&self, attempt: Attempt, why: String) {
        tracing::info!(why, "postponing the switchover");
        for _ in 0..PROPOSALS_MAX {
            (self.propose)(Change::Drain(DrainChange::Postpone { attempt, why: why.clone() }));
            let proposed = Instant::now();
            while proposed.elapsed() < PROPOSE_INTERVAL {
                if self.host.record().phase != self.record.phase || !self.host.is_running() {
                    return;
                }
                sleep(POLL).await;
            }
        }
    }
}
