//! Handles requests about long operations, and reports the outcomes that only a member can see.

use super::Service;
use sempre_api::{
    ActionError, Backend, Details, Done, codes,
    operations::{OperationRequest, own_start},
    protection::{Protection, ProtectionWatch},
    status::status,
};
use sempre_decide::operations::{abandoned_backup, cancel_refusal};
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{
    ClusterState,
    command::Change,
    drain::DrainChange,
    operation::{Kind, OperationChange, RENEW_WITHIN_MS, State},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The interval at which a database that was restarted or cloned is checked.
const START_POLL: Duration = Duration::from_millis(100);
/// The interval at which the members of running backups are checked.
const BACKUP_POLL: Duration = Duration::from_secs(10);
/// The protection before a scheduled switchover is noted this long before it is due, ms.
const BEFORE_SCHEDULED_MS: u64 = 2_000;

impl Service {
    pub(super) async fn operation(&self, request: OperationRequest) -> Result<Done, ActionError> {
        let mut forces = false;
        let (id, change) = match request {
            OperationRequest::Cancel { id } => {
                let refusal = self.snapshot.borrow().with_view(|view| cancel_refusal(view, id));
                if let Some(why) = refusal {
                    return Err(
                        codes::REFUSED.error(format!("operation {id} was not cancelled"), why)
                    );
                }
                let change = Change::Operation(OperationChange::Cancel(id));
                return self.commit(change, format!("operation {id} cancelled")).await;
            }
            OperationRequest::BeginRollingRestart { force } => {
                forces = force;
                self.check_return_of_all().await?;
                (None, OperationChange::BeginRollingRestart)
            }
            OperationRequest::RenewRollingRestart { id } => (Some(id), OperationChange::Renew(id)),
            OperationRequest::EndRollingRestart { id, failure } => {
                (Some(id), OperationChange::End { id, failure })
            }
        };
        let record = self.record();
        let known = record.operations.log.iter().find(|it| Some(it.id) == id);
        if let Some(other) = known.filter(|it| it.kind != Kind::RollingRestart) {
            let why = format!("operation {} is not a rolling restart", other.id);
            return Err(codes::BAD_REQUEST.error("nothing was changed", why));
        }
        let mut change = Change::Operation(change);
        if forces {
            change = Change::Together(vec![change, Change::Drain(DrainChange::ForceRestarts)]);
        }
        let record = self.propose(change).await?;
        let id = id.or(record.operations.rolling_restart().map(|it| it.id));
        Ok(Done {
            version: record.version,
            operation: id,
            data: Some(Details::RollingRestart { id }),
            ..Done::said("the rolling restart was recorded")
        })
    }

    /// Ends this member's restart or reinitialization when its database runs again, or fails to
    /// start. Runs until the agent stops.
    pub async fn report_starts(self: Arc<Self>) {
        let awaited = |record: &ClusterState| {
            let me = Some(&self.host.config.name);
            let mut own = record.operations.running().filter(|it| it.member.as_ref() == me);
            own.find(|it| record.awaits_start(it)).map(|it| it.id)
        };
        let mut states = self.consensus.record();
        while states.wait_for(|record| awaited(record).is_some()).await.is_ok() {
            sleep(START_POLL).await;
            let snapshot = Backend::snapshot(&*self);
            if let Some((id, started)) = awaited(&snapshot.record).zip(own_start(&snapshot)) {
                self.report(Change::Operation(OperationChange::End { id, failure: started.err() }))
                    .await;
            }
        }
    }

    /// Stores with a switchover to this member that it has left less protection. Runs until the agent
    /// stops.
    pub async fn report_protection(self: Arc<Self>) {
        let due = |now: &AgentSnapshot| {
            let at = now.record.switchover.as_ref()?.at_unix_ms.unwrap_or(0);
            let mut running = now.record.operations.running();
            let found = running.find(|it| matches!(it.kind, Kind::Switchover | Kind::Failback))?;
            (at <= clock::now_unix_ms() + BEFORE_SCHEDULED_MS).then_some(found.id)
        };
        let mut snapshots = self.snapshot.clone();
        while let Ok(Some(id)) =
            snapshots.wait_for(|now| due(now).is_some()).await.map(|now| due(&now))
        {
            let watch = ProtectionWatch::new(&status(&Backend::snapshot(&*self)));
            let runs = |now: &AgentSnapshot| now.record.operations.running().any(|it| it.id == id);
            if snapshots.wait_for(|now| !runs(now)).await.is_err() {
                return;
            }
            let record = self.record();
            let is_own = record.primary.as_ref() == Some(&self.host.config.name)
                && record
                    .operations
                    .log
                    .iter()
                    .any(|it| it.id == id && it.state == State::Succeeded);
            if is_own && let Protection::Reduced(why) = watch.wait(&*self).await {
                let failure = Some(format!("the cluster has less protection than before: {why}"));
                self.report(Change::Operation(OperationChange::End { id, failure })).await;
            }
        }
    }

    /// Ends a rolling restart that its command no longer renews. Runs until the agent stops.
    pub async fn expire_rolling_restarts(self: Arc<Self>) {
        let renewal = |record: &ClusterState| {
            record.operations.rolling_restart().map(|_| record.operations.renewed)
        };
        let mut states = self.consensus.record();
        while let Ok(Some(last)) =
            states.wait_for(|record| renewal(record).is_some()).await.map(|record| renewal(&record))
        {
            let renewed = states.wait_for(|record| renewal(record) != Some(last));
            let has_expired =
                timeout(Duration::from_millis(RENEW_WITHIN_MS), renewed).await.is_err();
            if has_expired {
                self.report(Change::Operation(OperationChange::Expire(last))).await;
            }
        }
    }

    /// Ends the backups of members that are gone. Runs until the agent stops.
    pub async fn end_abandoned_backups(self: Arc<Self>) {
        loop {
            sleep(BACKUP_POLL).await;
            let snapshot = self.snapshot.borrow().clone();
            let leads = snapshot.standing.leader == Some(self.host.node);
            if let Some(end) = snapshot.with_view(abandoned_backup).filter(|_| leads) {
                self.report(end).await;
            }
        }
    }

    async fn report(&self, change: Change) {
        if let Err(error) = self.consensus.propose(clock::stamp(change)).await {
            tracing::debug!(%error, "could not store the outcome of an operation");
        }
    }
}
