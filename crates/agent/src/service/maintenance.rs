//! Begins and ends maintenance mode, and refuses commands that need a higher feature level.

use super::Service;
use sempre_api::{ActionError, action::Done, codes};
use sempre_decide::{LeaderView, hold, upgrade};
use sempre_model::{ClusterState, FeatureLevel, command::Change};
use std::time::Duration;

/// The longest wait for the primary's agent to begin or end the hold of its lease.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// The remedy when the primary's agent does not end a hold.
const START_OR_FORCE: &str = "Start the primary's agent. If its machine is down, run \
                              `sempre maintenance off --force`.";

/// Refuses a change of the primary during maintenance mode or a hold.
pub(super) fn check_barrier(record: &ClusterState, what: &str) -> Result<(), ActionError> {
    let Some(why) = record.promotion_barrier() else { return Ok(()) };
    let next = record.maintenance.map_or(START_OR_FORCE, |_| "Run `sempre maintenance off` first.");
    Err(codes::REFUSED.error(what, why).next(next))
}

impl Service {
    /// Refuses a command that needs `level`, and names the members to upgrade.
    pub(super) fn check_feature_level(&self, level: FeatureLevel) -> Result<(), ActionError> {
        let snapshot = self.snapshot.borrow().clone();
        let current = snapshot.record.feature_level;
        if level <= current {
            return Ok(());
        }
        let names = snapshot.with_view(|view| {
            let members = upgrade::members_below(view, level);
            members.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", ")
        });
        let why =
            format!("the command needs feature level {level}, and the cluster has level {current}");
        let next = match names.is_empty() || level == FeatureLevel::OLDEST {
            true => "The level is raised shortly if the cluster has a quorum. Try again.".into(),
            false => {
                format!(
                    "Upgrade and start sempre on: {names}. The level is then raised automatically."
                )
            }
        };
        Err(codes::REFUSED.error("nothing was changed", why).next(next))
    }

    pub(super) async fn begin_maintenance(&self) -> Result<Done, ActionError> {
        let what = "maintenance mode was not started";
        let snapshot = self.snapshot.borrow().clone();
        let is_guarded = snapshot.record.topology().lease_fences_primary();
        if let Some(primary) = snapshot.record.primary.as_ref().filter(|_| is_guarded)
            && snapshot
                .with_view(|view| view.observation(primary).is_some_and(|o| o.guard_outdated))
        {
            let why = format!("the database of {primary} runs under the guard of an older release");
            let next = format!("Run `sempre restart {primary}` to replace the guard.");
            return Err(codes::REFUSED.error(what, why).next(next));
        }
        let message = "maintenance mode: agents can be stopped, and no member is promoted until \
                       `sempre maintenance off`";
        let done = self.commit(Change::SetMaintenance(true), message.into()).await?;
        let is_held = |view: &LeaderView| {
            let primary = view.record.primary.as_ref().and_then(|name| view.observation(name));
            let hold = view.record.hold.filter(|hold| hold.limit_ms.is_none());
            hold.zip(primary)
                .is_some_and(|(hold, o)| o.lease_held && o.record_version >= hold.version)
        };
        if !is_guarded || self.wait_until(HOLD_TIMEOUT, is_held).await {
            return Ok(done);
        }
        if snapshot.record.maintenance.is_none() {
            self.propose(Change::SetMaintenance(false)).await?;
        }
        let why = "the primary did not confirm that it can run without its agent";
        Err(codes::REFUSED.error(what, why).next("Start the primary's agent and database first."))
    }

    pub(super) async fn end_maintenance(&self, force: bool) -> Result<Done, ActionError> {
        let what = "maintenance mode was not ended";
        let record = self.record();
        if record.promotion_barrier().is_none() {
            return Ok(Done::said("the cluster is not in maintenance mode"));
        }
        let mut changes = vec![Change::SetMaintenance(false)];
        let hold = self
            .with_fresh_state(|snapshot| {
                let (Some(hold), Some(primary)) = (snapshot.record.hold, &snapshot.record.primary)
                else {
                    return Ok(None);
                };
                if snapshot.with_view(|view| view.fresh(primary)) {
                    return Ok(None);
                }
                let why = format!("the agent of {primary} is unreachable and cannot end its hold");
                if !force {
                    return Err(codes::REFUSED.error(what, why).next(START_OR_FORCE));
                }
                if snapshot.with_view(hold::primary_is_streaming) {
                    let why =
                        format!("the database of {primary} still runs: a standby streams from it");
                    let next = format!("Start the agent of {primary}, or stop its database.");
                    return Err(codes::REFUSED.error(what, why).next(next));
                }
                Ok(Some(hold))
            })
            .await?;
        let why = "an operator confirmed that the primary is down";
        changes.extend(hold.map(|hold| Change::EndHold { version: hold.version, why: why.into() }));
        let done = self.commit(Change::Together(changes), "maintenance mode ended".into()).await?;
        let is_released = |view: &LeaderView| view.record.hold.is_none();
        if self.wait_until(HOLD_TIMEOUT, is_released).await {
            return Ok(done);
        }
        let why = "the primary's lease is still held, so no failover is possible yet";
        Err(codes::TIMED_OUT.error("maintenance mode ended", why).next(START_OR_FORCE))
    }
}
