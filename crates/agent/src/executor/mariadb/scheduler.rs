//! Runs the event scheduler on the member that takes writes, and only there.

use super::JobContext;
use crate::executor::Executor;
use anyhow::{Context, Result};
use sempre_mysql::{Session, scheduler_wanted};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::{sync::Mutex, time::timeout};

/// A switchover waits this long for the status of events to be recorded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that the audit and the jobs share.
#[derive(Default)]
pub struct Scheduler {
    /// Held while events or the scheduler are changed.
    lock: Mutex<()>,
    /// The cluster's setting was applied. A later `SET GLOBAL` is left alone and reported.
    is_applied: AtomicBool,
}

impl Scheduler {
    pub(super) fn is_applied(&self) -> bool {
        self.is_applied.load(Ordering::Acquire)
    }

    /// The next audit applies the cluster's setting.
    pub(super) fn apply_again(&self) {
        self.is_applied.store(false, Ordering::Release);
    }
}

impl Executor {
    /// Whether this member is the only one that takes writes, so that it owns all events.
    pub(super) fn owns_events(&self) -> bool {
        let record = self.record();
        record.primary.as_ref() == Some(&self.config.name) && !record.policy.write_anywhere
    }

    /// Restores and records the status of events, and then starts the scheduler.
    pub(super) async fn maintain_events(&self) -> Result<()> {
        let mariadb = self.mariadb.as_ref().context("this member has no MariaDB")?;
        let _alone = mariadb.scheduler.lock.lock().await;
        if !self.dir.applied().admitted {
            return Ok(());
        }
        let mut session = self.mariadb_session().await?;
        let mut outcome = Ok(());
        if self.owns_events() {
            let plan = session.plan_events(false).await?;
            outcome = session.execute_plan(plan).await;
        }
        if !mariadb.scheduler.is_applied() && self.dir.applied().admitted {
            if let Some(on) = scheduler_wanted(session.flavour(), &self.record().parameters) {
                session.set_scheduler(on).await?;
            }
            mariadb.scheduler.is_applied.store(true, Ordering::Release);
        }
        session.close().await;
        Ok(outcome?)
    }
}

impl JobContext {
    /// Stops the scheduler of a primary that is being demoted.
    pub(in crate::executor) async fn stop_scheduler(&self, session: &mut Session) -> Result<()> {
        self.mariadb()?.scheduler.apply_again();
        Ok(session.set_scheduler(false).await?)
    }

    /// Records the events that were altered since the last audit. A failure does not stop the
    /// switchover: the next primary reports the events whose status it does not know.
    pub(in crate::executor) async fn record_events(&self, session: &mut Session) -> Result<()> {
        let plan = session.plan_events(true).await;
        if !self.executor.owns_events() || plan.is_ok_and(|plan| plan.is_empty()) {
            return Ok(());
        }
        let record = async {
            let _alone = self.mariadb()?.scheduler.lock.lock().await;
            let mut session = self.executor.mariadb_session().await?;
            // Events that this restores need a record, too.
            for _ in 0..2 {
                let plan = session.plan_events(true).await?;
                session.execute_plan(plan).await?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = timeout(RECORD_TIMEOUT, record).await.unwrap_or_else(|e| Err(e.into()))
        {
            tracing::warn!(error = format!("{error:#}"), "the status of events was not recorded");
        }
        Ok(())
    }
}
