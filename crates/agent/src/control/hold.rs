//! Begins and ends the hold of the primary's lease. [`sempre_model::hold`] has the safety rules.

use super::{ControlLoop, Event, RENEW_WITHIN};
use anyhow::{Context, Result, ensure};
use sempre_consensus::Consensus;
use sempre_decide::{
    Millis,
    hold::{SHUTDOWN_MS, Step},
};
use sempre_guard::{GuardClient, Hold, Lease, Request};
use sempre_member::clock;
use sempre_model::{Generation, command::Change};
use std::sync::Arc;

/// The name under which failures are backed off.
pub(super) const HOLD: &str = "begin or end its lease hold";

impl ControlLoop {
    /// Starts the next step. Steps run one at a time.
    pub(super) fn reconcile_hold(&mut self, now: Millis) {
        let state = &self.state;
        if self.work.changing_hold || !state.guard.connected || !state.backoff.allows(HOLD, now) {
            return;
        }
        let (generation, policy) = (state.record.generation, &state.record.policy);
        let Some((step, until)) = state.hold_step(now) else { return };
        let task = Task {
            consensus: self.consensus.clone(),
            guard: self.host.guard.clone(),
            generation,
            counted_from: now.saturating_sub(policy.lease_margin_ms),
            lease: until.map(|until| self.lease(generation, until)),
        };
        self.work.changing_hold = true;
        let events = self.events.clone();
        tokio::spawn(async move {
            let error = task.run(step).await.err().map(|error| format!("{error:#}"));
            let _ = events.send(Event::HoldChanged { began: now, error }).await;
        });
    }
}

struct Task {
    consensus: Arc<dyn Consensus>,
    guard: GuardClient,
    generation: Generation,
    /// A time before the proposal, less the margin that the guard needs to kill the database.
    counted_from: Millis,
    /// The normal lease.
    lease: Option<Lease>,
}

impl Task {
    async fn run(self, step: Step) -> Result<()> {
        let generation = self.generation;
        match step {
            Step::Begin { limit_ms } => {
                self.propose(Change::BeginHold { generation, limit_ms }).await?;
                let hold = limit_ms.map_or(Hold::Unlimited, |limit_ms| Hold::Limited {
                    stop_at: clock::boot_time(self.counted_from + limit_ms - SHUTDOWN_MS),
                    deadline: clock::boot_time(self.counted_from + limit_ms),
                });
                self.guard.request(Request::Hold { generation, hold }, RENEW_WITHIN).await?;
            }
            Step::End(hold) => {
                // The guard answers in order, so this status follows every earlier request.
                let status = self.guard.request(Request::Status, RENEW_WITHIN).await?;
                ensure!(
                    status.strays.is_empty(),
                    "processes of the previous database server are still running"
                );
                if status.postmaster.is_some_and(|server| server.hold.is_some()) {
                    let lease = self.lease.context("could not renew the lease with a majority")?;
                    self.guard.request(Request::Release(lease), RENEW_WITHIN).await?;
                }
                if let Some(hold) = hold {
                    let why = "the primary's agent released it".into();
                    self.propose(Change::EndHold { version: hold.version, why }).await?;
                }
            }
        }
        Ok(())
    }

    /// Proposes a change, and waits until this member has applied it.
    async fn propose(&self, change: Change) -> Result<()> {
        let version = self.consensus.propose(clock::stamp(change)).await?.version;
        let mut record = self.consensus.record();
        let applied = record.wait_for(|record| record.version >= version);
        // The change is committed, so the step continues even if this member applies it late.
        let _ = tokio::time::timeout(RENEW_WITHIN / 4, applied).await;
        Ok(())
    }
}
