//! Notices a follower that has lost entries which it had acknowledged, as after a return to a
//! snapshot.
//!
//! openraft never sends such entries again, so the follower would stay behind for the rest of the
//! term. A new instance of the leader has no progress yet, and finds the follower's real position.

use sempre_model::NodeId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::Notify;

/// The last term and log index that each follower has acknowledged to one Raft instance.
pub(crate) struct Acknowledged {
    by_follower: Mutex<BTreeMap<NodeId, (u64, u64)>>,
    /// Notified when the instance must be replaced.
    pub reverted: Arc<Notify>,
}

impl Acknowledged {
    pub fn new(reverted: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self { by_follower: Mutex::default(), reverted })
    }

    /// Whether the follower has acknowledged this index in this term.
    pub fn covers(&self, follower: NodeId, term: u64, index: u64) -> bool {
        let all = self.by_follower.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&follower).is_some_and(|(of, last)| *of == term && index <= *last)
    }

    pub fn record(&self, follower: NodeId, term: u64, index: u64) {
        let mut all = self.by_follower.lock().unwrap_or_else(PoisonError::into_inner);
        let last = all.entry(follower).or_default();
        *last = (term, index).max(*last);
    }
}
