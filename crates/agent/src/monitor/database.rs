//! The database watcher: polls the running database for its role, position and liveness.
//!
//! A server is hung only if it gives no sign of life for `hang_ms`. An error that the server itself
//! returns is a sign of life, and so is a new login while a query is blocked. An overloaded server
//! gets more time.

use super::overload::is_overloaded;
use crate::{event::Event, state::Report};
use anyhow::Result;
use sempre_engine::{Hint, Host, Instance, Observer};
use sempre_guard::GuardStatus;
use sempre_member::clock;
use sempre_model::{
    observation::{Database, Role},
    replica_set::{ServerState, SetMember},
};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinSet, spawn_blocking},
    time::{sleep, timeout},
};

/// The polling interval in steady state.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// The polling interval while a change is expected.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(25);
/// The interval between connection probes, ms.
const PROBE_EVERY_MS: u64 = 1_000;
/// A start that takes this long may have stalled, ms. Earlier, the log may be the previous
/// server's.
const START_STALLED_MS: u64 = 10_000;
/// The period over which the I/O of a starting server is measured.
const START_PERIOD: Duration = Duration::from_secs(8);
/// A start counts as advancing for this long without I/O, ms. Parts of a recovery need none.
const START_IDLE_MS: u64 = 600_000;
/// A control error is reported after it has lasted this long, ms.
const NO_CONTROL_MS: u64 = 1_000;
/// A blocked query is abandoned after this time, ms.
const BLOCKED_MAX_MS: u64 = 10_000;
/// An overload explains a silence for this long after it was last seen, ms. Most sessions may be
/// waiting for a lock at the moment of a sample.
const OVERLOAD_LASTS_MS: u64 = 10_000;
/// An overloaded server is hung after this time without a sign of life, ms. Its threads may spin.
const OVERLOADED_MAX_MS: u64 = 60_000;

/// Watches one database.
pub struct Watcher {
    host: Arc<Host>,
    instance: Arc<dyn Instance>,
    guard: watch::Receiver<GuardStatus>,
    hang_ms: watch::Receiver<u64>,
    events: mpsc::Sender<Event>,
    observer: Option<Box<dyn Observer>>,
    answered_at: u64,
    answered_pid: Option<i32>,
    /// The server's process ID, and when it was first seen.
    seen: (i32, u64),
    probed_at: u64,
    /// Measures whether the start advances.
    start_progress: JoinSet<bool>,
    start_advanced_at: u64,
    /// The time since which the server has been alive without returning an observation.
    no_control_since: Option<u64>,
    /// The time since which only its overload has kept the server from counting as hung.
    overloaded_since: Option<u64>,
    /// When this server process was last seen overloaded.
    overloaded_at: Option<u64>,
    report: Report,
}

impl Watcher {
    pub fn new(
        host: Arc<Host>,
        instance: Arc<dyn Instance>,
        hang_ms: watch::Receiver<u64>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Self {
            guard: host.guard.status(),
            host,
            instance,
            hang_ms,
            events,
            observer: None,
            answered_at: 0,
            answered_pid: None,
            seen: (0, 0),
            probed_at: 0,
            start_progress: JoinSet::new(),
            start_advanced_at: 0,
            no_control_since: None,
            overloaded_since: None,
            overloaded_at: None,
            report: Report::default(),
        }
    }

    /// Runs until the control loop ends.
    pub async fn run(mut self) {
        loop {
            let process = self.guard.borrow_and_update().postmaster.clone();
            let probes_shutdown = self.host.record().capabilities().probe_during_shutdown;
            match process.filter(|p| probes_shutdown || p.stopping.is_none()).map(|p| p.pid) {
                None => {
                    self.observer = None;
                    self.answered_pid = None;
                    if self.guard.changed().await.is_err() {
                        return;
                    }
                    continue;
                }
                Some(pid) => self.poll(pid).await,
            }
            let report = Box::new(self.report.clone());
            if self.events.send(Event::Report(report)).await.is_err() {
                return;
            }
            let pause = match self.report.control_error {
                Some(_) => Duration::from_millis(NO_CONTROL_MS.min(*self.hang_ms.borrow() / 2)),
                None if self.expects_change() => ACTIVE_INTERVAL,
                None => IDLE_INTERVAL,
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                changed = self.guard.changed() => if changed.is_err() { return },
            }
        }
    }

    fn expects_change(&self) -> bool {
        let record = self.host.record();
        // A failover begins as soon as no server has heard from the primary for `detect_ms`.
        let is_overdue = |member: &SetMember| {
            member.state == ServerState::Primary && 2 * member.silent_ms > record.policy.detect_ms
        };
        let set = self.report.database.replica_set.as_ref();
        !self.report.answers
            || set.is_some_and(|set| set.members.iter().any(is_overdue))
            || !record.is_settled()
            || (self.report.database.role == Role::Standby
                && self.report.database.streaming_from.is_none())
    }

    async fn poll(&mut self, pid: i32) {
        let now = clock::now_ms();
        if self.seen.0 != pid {
            self.seen = (pid, now);
            self.start_progress = JoinSet::new();
            (self.start_advanced_at, self.overloaded_at) = (now, None);
            (self.no_control_since, self.overloaded_since) = (None, None);
        }
        if self.answered_pid != Some(pid) {
            self.watch_start(pid, now);
        }
        let limit = *self.hang_ms.borrow();
        let probes = now.saturating_sub(self.probed_at) >= PROBE_EVERY_MS;
        if probes {
            self.probed_at = now;
        }
        let (instance, half) = (self.instance.clone(), Duration::from_millis(limit.max(100) / 2));
        let mut asked = pin!(ask(&instance, self.observer.take(), probes, limit));
        let (observer, outcome) = loop {
            let probe = async {
                sleep(half).await;
                timeout(half, answers_login(&instance)).await.unwrap_or(false)
            };
            let mut is_alive = tokio::select! {
                answer = &mut asked => break answer,
                is_alive = probe => is_alive,
            };
            let waited_ms = clock::now_ms().saturating_sub(now);
            if is_alive {
                self.alive(
                    pid,
                    now,
                    format!("a query has been blocked for {} s", waited_ms / 1_000),
                );
            } else {
                is_alive = self.unanswered_unless_overloaded(pid, now, limit).await;
            }
            if is_alive {
                let _ = self.events.send(Event::Report(Box::new(self.report.clone()))).await;
            }
            if !is_alive && waited_ms >= limit || waited_ms >= BLOCKED_MAX_MS.max(limit) {
                return;
            }
        };
        self.observer = observer;
        match outcome {
            Ok(database) => {
                self.answered_at = clock::now_ms();
                self.answered_pid = Some(pid);
                (self.no_control_since, self.overloaded_since) = (None, None);
                self.report =
                    Report { asked_at: now, database, answers: true, ..Report::default() };
            }
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "the database does not answer");
                if timeout(half, instance.is_refusal(&error)).await.unwrap_or(false) {
                    self.alive(pid, now, format!("{error:#}"));
                } else {
                    self.unanswered_unless_overloaded(pid, now, limit).await;
                }
                if self.answered_pid != Some(pid)
                    && now.saturating_sub(self.seen.1) >= START_STALLED_MS
                {
                    self.instance.notify(Hint::StartStalled).await;
                }
            }
        }
    }

    fn watch_start(&mut self, pid: i32, now: u64) {
        if let Some(Ok(true)) = self.start_progress.try_join_next() {
            self.start_advanced_at = now;
        }
        self.report.database.start_advances =
            now.saturating_sub(self.start_advanced_at) < START_IDLE_MS;
        if self.start_progress.is_empty() {
            let pid = u32::try_from(pid).ok();
            self.start_progress.spawn(sempre_fs_util::makes_progress(pid, START_PERIOD));
        }
    }

    /// Records a sign of life without an observation. The last observation is kept.
    fn alive(&mut self, pid: i32, asked_at: u64, why: String) {
        let now = clock::now_ms();
        let since = *self.no_control_since.get_or_insert(asked_at);
        (self.answered_at, self.overloaded_since) = (now, None);
        self.report.asked_at = asked_at;
        self.report.is_old = true;
        self.report.hung = false;
        self.report.answers = self.answered_pid == Some(pid);
        self.report.control_error = (now.saturating_sub(since) >= NO_CONTROL_MS).then_some(why);
    }

    /// Records a missing response. Returns true if an overload explains it.
    async fn unanswered_unless_overloaded(&mut self, pid: i32, asked_at: u64, limit: u64) -> bool {
        let (now, since) = (clock::now_ms(), self.overloaded_since.unwrap_or(self.answered_at));
        let may_be_excused =
            self.answered_pid == Some(pid) && now.saturating_sub(since) < OVERLOADED_MAX_MS;
        if may_be_excused && spawn_blocking(move || is_overloaded(pid)).await.unwrap_or(false) {
            self.overloaded_at = Some(now);
        }
        let is_recent = |at: u64| now.saturating_sub(at) < OVERLOAD_LASTS_MS;
        let is_excused = may_be_excused && self.overloaded_at.is_some_and(is_recent);
        if is_excused {
            self.alive(
                pid,
                asked_at,
                "the server is overloaded: its sessions wait for a CPU".into(),
            );
            self.overloaded_since = Some(since);
        } else {
            self.unanswered(pid, asked_at, limit);
        }
        is_excused
    }

    /// Records a missing response. A server that never responded is still starting. Any other
    /// server is hung after `limit`.
    fn unanswered(&mut self, pid: i32, now: u64, limit: u64) {
        self.report.asked_at = now;
        self.report.is_old = true;
        self.report.control_error = None;
        let did = self.answered_pid == Some(pid);
        let silent = clock::now_ms().saturating_sub(self.answered_at);
        self.report.hung = did && silent >= limit;
        self.report.answers =
            did && !self.report.hung && now.saturating_sub(self.answered_at) < limit;
    }
}

/// Asks for an observation. Returns the connection too, if it can be used again.
async fn ask(
    instance: &Arc<dyn Instance>,
    observer: Option<Box<dyn Observer>>,
    probes: bool,
    hang_ms: u64,
) -> (Option<Box<dyn Observer>>, Result<Database>) {
    let observer = match observer {
        Some(observer) => Ok(observer),
        None => instance.clone().observer(hang_ms).await,
    };
    let mut observer = match observer {
        Ok(observer) => observer,
        Err(error) => return (None, Err(error)),
    };
    if probes && let Err(error) = instance.clone().probe().await {
        return (None, Err(error));
    }
    let observed = observer.observe().await;
    let is_usable = observed.as_ref().err().is_none_or(|error| observer.survives(error));
    (is_usable.then_some(observer), observed)
}

/// Whether the server accepts or refuses a new login.
async fn answers_login(instance: &Arc<dyn Instance>) -> bool {
    let login = async {
        instance.clone().probe().await?;
        instance.log_in().await
    };
    match login.await {
        Ok(()) => true,
        Err(error) => instance.is_refusal(&error).await,
    }
}
