//! Reports the work that a pending switchover, or a step of a rolling restart, would interrupt.

use super::Service;
use crate::{
    event::Event,
    routing::drain_acks::{DrainAcks, Versions},
};
use sempre_api::{Backend, ClientView};
use sempre_decide::{
    Millis,
    drain::{Deadline, Transactions, UNLISTED},
};
use sempre_engine::Hint;
use sempre_member::clock;
use sempre_model::{
    drain::{Attempt, DrainReport, OpenWork, PendingDrain},
    observation::ProcessState,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The interval between checks. A sample is reported one interval after it was taken, because InnoDB
/// would answer the drain's first query with the same list for 0.1 s.
const INTERVAL: Duration = Duration::from_millis(120);
/// A sample that found nothing serves for this long, ms. The pause usually begins within that time.
const CLEAR_FOR_MS: u64 = 2_000;
/// The time limit of a sample. The change waits while samples fail.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checkpoints during a wait, so that the shutdown stays short, ms.
const CHECKPOINT_INTERVAL_MS: u64 = 10_000;
/// The number of sessions in a heartbeat. It is one more than a message names.
const BLOCKERS_MAX: usize = 9;
/// The number of characters for each of them.
const BLOCKER_CHARACTERS_MAX: usize = 200;
/// The number of exempt sessions in a heartbeat.
const EXEMPT_MAX: usize = 64;

/// This member's findings for one operation.
#[derive(Default)]
struct Watch {
    transactions: Transactions,
    deadline: Deadline,
    /// What the routers must confirm before the pause. A dead one then holds no client.
    due: Versions,
    /// Until when the last sample of the server serves.
    clear_until: Millis,
    checkpoint_at: Millis,
}

impl Service {
    /// Runs until the agent stops.
    pub(crate) async fn report_open_work(self: Arc<Self>, drain_acks: Arc<DrainAcks>) {
        let (mut watch, mut attempt) = (Watch::default(), Attempt::default());
        let mut known = DrainReport::default();
        loop {
            let mut report = DrainReport::default();
            if let Some(pending) = self.record().pending_drain(clock::now_unix_ms()) {
                let began = clock::now_ms();
                let earlier = std::mem::replace(&mut attempt, pending.attempt);
                if earlier.operation != attempt.operation {
                    watch =
                        Watch { checkpoint_at: began + CHECKPOINT_INTERVAL_MS, ..Watch::default() };
                } else if earlier != attempt {
                    watch.transactions.resume();
                }
                if earlier != attempt {
                    watch.due = drain_acks.versions();
                }
                report.attempt = pending.attempt;
                let me = &self.host.config.name;
                let has_database = self.record().member(me).is_some_and(|it| !it.database_less());
                let watches_server = pending.server == *me && pending.wait_ms > 0 && has_database;
                if watches_server {
                    match known.attempt == pending.attempt && began < watch.clear_until {
                        true => report.exempt.clone_from(&known.exempt),
                        false => self.sample_server(&pending, &mut watch, &mut report).await,
                    }
                }
                sleep(INTERVAL).await;
                self.add_routed_sessions(&pending, &mut report);
                if watches_server && let Some(router) = drain_acks.awaited(watch.due) {
                    report.blockers.push(router.summary());
                }
                watch.deadline.complete(&mut report, &pending, me, (began, clock::now_ms()));
                let shorten =
                    |text: &String| text.chars().take(BLOCKER_CHARACTERS_MAX).collect::<String>();
                report.blockers = report.blockers.iter().take(BLOCKERS_MAX).map(shorten).collect();
            } else {
                sleep(INTERVAL).await;
            }
            if report != known {
                known = report.clone();
                // A send fails only if the control loop has ended.
                let _ = self.events.send(Event::OpenWork(Box::new(report))).await;
            }
        }
    }

    async fn sample_server(
        &self,
        pending: &PendingDrain,
        watch: &mut Watch,
        report: &mut DrainReport,
    ) {
        let Some(instance) = self.instance.clone() else { return };
        let sample = timeout(SAMPLE_TIMEOUT, instance.open_work()).await;
        let Ok(Ok(sample)) = sample else {
            // A server that starts or stops has no work that a wait could save.
            let has_sessions = self.snapshot.borrow().with_view(|view| {
                let database = view.database(&pending.server);
                database.is_some_and(|it| {
                    matches!(it.process, ProcessState::Running | ProcessState::Hung)
                })
            });
            report.blockers.extend(has_sessions.then(|| UNLISTED.to_owned()));
            watch.clear_until = 0;
            return;
        };
        let (now, pause_ms) = (clock::now_ms(), self.record().policy.drain_timeout_ms);
        let unfinished = watch.transactions.unfinished(&sample, pause_ms, now);
        report.blockers = unfinished.into_iter().map(OpenWork::summary).collect();
        report.exempt =
            sample.iter().filter(|it| it.is_exempt).map(|it| it.id).take(EXEMPT_MAX).collect();
        watch.clear_until = if report.blockers.is_empty() { now + CLEAR_FOR_MS } else { 0 };
        if now >= watch.checkpoint_at && !pending.is_restart {
            watch.checkpoint_at = now + CHECKPOINT_INTERVAL_MS;
            tokio::spawn(async move { instance.notify(Hint::SwitchoverPlanned).await });
        }
    }

    /// Counts the sessions that will end, and names those whose state is the cause. The others can
    /// never migrate, so no wait would help them.
    fn add_routed_sessions(&self, pending: &PendingDrain, report: &mut DrainReport) {
        let exempt = self.snapshot.borrow().with_view(|view| {
            let reported = view.observation(&pending.server)?.sessions.drain.as_ref();
            reported.map(|it| it.exempt.clone())
        });
        let (exempt, me) = (exempt.unwrap_or_default(), &self.host.config.name);
        for ClientView { user, database, backend_member, backend_id, blocker, .. } in self.clients()
        {
            let Some(blocker) =
                blocker.filter(|_| backend_member.as_ref() == Some(&pending.server))
            else {
                continue;
            };
            report.ending += 1;
            let is_exempt = backend_id.is_some_and(|id| exempt.contains(&id));
            if blocker.is_state && !is_exempt && pending.wait_ms > 0 {
                let backend = backend_id.map_or("a backend".into(), |id| format!("backend {id}"));
                let why = blocker.why;
                report.blockers.push(format!(
                    "{backend} ({user}@{database} through {me}) cannot migrate: {why}"
                ));
            }
        }
    }
}
