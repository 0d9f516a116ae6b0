//! Prepares a planned stop: a hold of the lease if only the agent stops, or a switchover.

use crate::{event::Event, proposal::wait_until};
use sempre_consensus::Consensus;
use sempre_decide::{hold, leader, tie_breaker::pairing};
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{
    Phase, cluster_state::Switchover, command::Change, drain::Patience, observation::Stopping,
    tie_breaker::Pairing,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout, timeout_at},
};

/// The longest wait for a hold. It includes one Raft election.
const HOLD_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest wait for a switchover. systemd kills a service after 90 s by default.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(45);
/// The part of that time in which the target may apply its log, while writes continue.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(20);

/// Why the agent stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The agent is expected back, and the database keeps running.
    Agent,
    /// It is not known whether the machine shuts down. A primary switches over.
    Unknown,
    /// The member stops. A primary switches over, then the database is shut down.
    Member,
    /// All members stop together, so the database is shut down without a switchover.
    Cluster,
}

/// Prepares a stop while the control loop still runs.
pub(crate) struct Preparation {
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    pub consensus: Arc<dyn Consensus>,
    pub events: mpsc::Sender<Event>,
}

impl Preparation {
    pub async fn run(mut self, stop: Stop) {
        let announced = match stop {
            Stop::Agent => Stopping::Agent,
            Stop::Unknown | Stop::Member => Stopping::Member,
            Stop::Cluster => return,
        };
        let _ = self.events.send(Event::Stopping(announced)).await;
        // Members that stop at the same time learn of each other's stop.
        self.two_heartbeats().await;
        self.await_second_voter().await;
        if stop != Stop::Agent || !self.lease_survives().await {
            self.switch_over().await;
        }
        if stop != Stop::Agent {
            self.leave_vote().await;
        }
    }

    /// With a tie-breaker, a member that has just returned can take over only once it votes.
    async fn await_second_voter(&self) {
        wait_until(&self.snapshot, HOLD_TIMEOUT, |view| {
            view.record.tie_breaker.place.is_none()
                || !view.voters.contains(view.me)
                || view.record.members.keys().all(|it| view.voters.contains(it) || !view.fresh(it))
        })
        .await;
    }

    /// With a tie-breaker, waits until the primary knows that it may continue without this member.
    async fn leave_vote(&self) {
        let state = self.snapshot.borrow().record.clone();
        if state.tie_breaker.place.is_none() || state.members.len() != 2 {
            return;
        }
        let limit = HOLD_TIMEOUT + Duration::from_millis(state.policy.lease_ttl_ms);
        wait_until(&self.snapshot, limit.min(REPLAY_TIMEOUT), |view| {
            let known = &view.record.tie_breaker;
            let primary = view
                .record
                .primary
                .as_ref()
                .and_then(|name| view.observation(name)?.tie_breaker.as_ref());
            pairing::heir(view).is_none_or(|heir| {
                known.pairing == Pairing::Won(heir)
                    && primary.is_some_and(|it| it.number == known.number)
            })
        })
        .await;
    }

    async fn two_heartbeats(&self) {
        let heartbeat_ms = self.snapshot.borrow().record.policy.heartbeat_ms;
        sleep(Duration::from_millis(2 * heartbeat_ms)).await;
    }

    /// Waits for the hold that this stop needs. Returns false if a hold is needed and does not
    /// begin.
    async fn lease_survives(&mut self) -> bool {
        let snapshot = self.snapshot.borrow().clone();
        if !snapshot.with_view(hold::stop_prevents_renewal) {
            return true;
        }
        let is_held = |snapshot: &Arc<AgentSnapshot>| match snapshot.is_primary() {
            true => snapshot.guard.postmaster.as_ref().is_some_and(|server| server.hold.is_some()),
            false => snapshot.record.hold.is_some(),
        };
        if !is_held(&snapshot) && !snapshot.with_view(hold::can_begin) {
            // In a group the databases run without a lease.
            return snapshot.record.maintenance.is_some();
        }
        let held =
            timeout(HOLD_TIMEOUT, self.snapshot.wait_for(is_held)).await.is_ok_and(|r| r.is_ok());
        // Routers and the other members learn of the hold.
        self.two_heartbeats().await;
        held
    }

    async fn switch_over(&mut self) {
        let snapshot = self.snapshot.borrow().clone();
        if !snapshot.is_primary() || snapshot.record.paused {
            return;
        }

        let request = Switchover { patience: Patience::Brief, ..Switchover::now(None) };
        let refusal = |snapshot: &AgentSnapshot| {
            let barrier = snapshot.record.promotion_barrier().map(str::to_owned);
            barrier.or_else(|| {
                snapshot.with_view(|view| leader::target(view, view.me, &request).err())
            })
        };
        if let Some(why) = refusal(&snapshot) {
            tracing::warn!(why, "the primary's agent stops without a switchover");
            return;
        }
        tracing::info!("switching over before the stop");
        let until = Instant::now() + SWITCHOVER_TIMEOUT;
        let has_applied = |snapshot: &Arc<AgentSnapshot>| {
            snapshot.with_view(|view| {
                let target = leader::target(view, view.me, &request).ok();
                target.and_then(|to| leader::replay_objection(view, &to)).is_none()
            })
        };
        // After that time, a slow switchover is still better than a failover.
        let _ = timeout(REPLAY_TIMEOUT, self.snapshot.wait_for(has_applied)).await;
        if !self.snapshot.borrow().is_primary() {
            return;
        }
        let Some(version) = self.propose(Change::RequestSwitchover(request.clone())).await else {
            return;
        };
        let is_over = |snapshot: &Arc<AgentSnapshot>| {
            let is_cancelled = snapshot.record.switchover.is_none() || refusal(snapshot).is_some();
            let is_settled =
                snapshot.record.phase == Phase::Serving && snapshot.record.version >= version;
            is_settled && (!snapshot.is_primary() || is_cancelled) || !snapshot.hears_majority()
        };
        let _ = timeout_at(until, self.snapshot.wait_for(is_over)).await;
        let is_pending = self.snapshot.borrow().record.switchover.is_some();
        if is_pending {
            self.propose(Change::CancelSwitchover).await;
        }
    }

    /// Returns the version of the cluster state that has the change.
    async fn propose(&self, change: Change) -> Option<u64> {
        let applied = self.consensus.propose(clock::stamp(change)).await;
        let applied = applied.inspect_err(|error| tracing::warn!(%error, "the switchover failed"));
        applied.ok().map(|record| record.version)
    }
}
