//! The audit of scheduled events on a member that takes writes.

use super::Audited;
use anyhow::Result;
use sempre_engine::short_list;
use sempre_model::{Condition, Warning};
use sempre_mysql::{EventPlan, Session, scheduler_wanted};
use std::time::{Duration, SystemTime};
use tokio::{task::JoinHandle, time::Instant};

/// The pause after events could not be restored or recorded.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Writes wait for standbys, so they run in a task, one at a time.
#[derive(Default)]
pub(crate) struct EventAuditor {
    task: Option<JoinHandle<Result<()>>>,
    failure: Option<(Instant, String)>,
    upgraded_at: Option<SystemTime>,
}

impl EventAuditor {
    pub(crate) async fn audit(
        &mut self,
        audited: &Audited<'_>,
        session: &mut Session,
        warnings: &mut Vec<Warning>,
    ) -> Result<()> {
        if let Some(task) = self.task.take_if(|task| task.is_finished()) {
            self.failure = task.await?.err().map(|error| (Instant::now(), format!("{error:#}")));
        }
        // `mariadb-upgrade` resets the scheduler to the value in the option file, which is off.
        let upgraded_at = audited.server.instance.upgraded_at();
        if self.task.is_none() && upgraded_at != self.upgraded_at {
            self.upgraded_at = upgraded_at;
            audited.server.scheduler.apply_again();
        }
        let is_settled = self.task.is_none() && audited.server.scheduler.is_applied();
        let plan = match audited.server.owns_events() {
            true => session.plan_events(false).await?,
            false => EventPlan::default(),
        };
        if is_settled && plan.is_empty() {
            self.failure = None;
        } else if self.task.is_none()
            && self.failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= RETRY_AFTER)
        {
            let server = audited.server.clone();
            self.task = Some(tokio::spawn(async move { server.maintain_events().await }));
        }
        let me = &audited.server.instance.me;
        if let Some((_, error)) = self.failure.as_ref().filter(|_| !plan.is_empty()) {
            warnings.push(Condition::EventStatusFailed.of(me).warning(
                format!("{me} cannot restore or record the status of scheduled events"),
                error,
                "Remove the cause. Until then, events may stay disabled after a change of primary.",
            ));
        }
        if !plan.unknown.is_empty() {
            warnings.push(Condition::EventsDisabled.of(me).warning(
                format!("scheduled events do not run on {me}: {}", short_list(&plan.unknown)),
                "they are disabled on the replica, and their status on the former primary is not known",
                "Run `ALTER DEFINER = ... EVENT ... ENABLE` or `DISABLE` for each on the primary.",
            ));
        }
        let wanted = scheduler_wanted(session.flavour(), &audited.record.parameters) == Some(true);
        let differs = |health: &sempre_mysql::Health| health.scheduler == Some(!wanted);
        // The task may have switched the scheduler after the first read.
        if is_settled
            && plan.enabled > 0
            && differs(&audited.health)
            && differs(&session.health().await?)
        {
            let (here, next) = if wanted { ("off", "run") } else { ("on", "not run") };
            warnings.push(Condition::EventSchedulerDiffers.of(me).warning(
                format!("`event_scheduler` was switched {here} on {me} only"),
                format!("the next primary will {next} the scheduled events"),
                format!(
                    "Run `sempre reload` on {me} to undo the change, or set `event_scheduler` for \
                     all members with `sempre config edit`."
                ),
            ));
        }
        Ok(())
    }
}
