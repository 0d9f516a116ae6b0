//! Admits routed clients to this member's database after the replays, and confirms those (ADR 101).

use sempre_engine::{AgentSnapshot, Instance};
use sempre_model::{
    Generation,
    replay::{Claim, Declaration},
};
use sempre_route::replay::Barrier;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The barrier of this member, and the evidence of its database.
#[derive(Clone)]
pub struct ReplayGate {
    barrier: Arc<Barrier>,
    instance: Option<Arc<dyn Instance>>,
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
}

impl ReplayGate {
    pub fn new(
        instance: Option<Arc<dyn Instance>>,
        snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    ) -> Self {
        // An earlier agent may have admitted clients in this generation.
        let barrier = Arc::new(Barrier::new(snapshot.borrow().record.generation));
        Self { barrier, instance, snapshot }
    }

    /// Whether this member is the primary of `generation`, holds the lease and accepts clients.
    pub fn serves(&self, generation: Generation) -> bool {
        self.snapshot.borrow().serves(generation)
    }

    /// Like [`Self::serves`], but waits for the replays first.
    pub async fn admits(&self, generation: Generation) -> bool {
        if self.barrier.is_closed(generation) {
            if !self.serves(generation) {
                return false;
            }
            let limit = Duration::from_millis(self.snapshot.borrow().record.policy.detect_ms);
            self.barrier.pass(generation, limit).await;
        }
        self.serves(generation)
    }

    pub fn declare(&self, declaration: Declaration) {
        self.barrier.declare(declaration);
    }

    /// Whether a replay that has ended on this member came before all other work.
    pub async fn confirms(&self, claim: &Claim) -> bool {
        let Some(generation) = claim.lost.0.checked_add(1).map(Generation) else { return false };
        let Some(instance) = &self.instance else { return false };
        if !self.serves(generation) || !self.barrier.is_closed(generation) {
            return false;
        }
        instance.confirms_replay(claim).await.unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "could not confirm a replay");
            false
        })
    }
}
