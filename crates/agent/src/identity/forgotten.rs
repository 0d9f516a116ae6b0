//! Notices that this machine went back to a time before other members joined.
//!
//! Such a machine can be a majority of the members that it knows, and it calls no others. They still
//! call it, with certificates of the cluster and node IDs that it has not issued.

use sempre_consensus::Consensus;
use sempre_decide::identity::joined_later;
use sempre_model::{MemberId, NodeId};
use std::time::Duration;
use tokio::{sync::watch, time::timeout};

/// The time within which the heartbeats of a running member arrive, with the default policy.
const HEARTBEAT_WITHIN: Duration = Duration::from_millis(600);
/// The time within which a running member sends its next inquiry.
const INQUIRY_WITHIN: Duration = Duration::from_secs(6);

/// The calls of members that the cluster state does not list.
#[derive(Default)]
pub struct UnknownCallers {
    has_called: watch::Sender<bool>,
    /// The last caller whose node ID the cluster state had not issued.
    later: watch::Sender<Option<(MemberId, NodeId)>>,
    /// The last caller that knew a later pairing of the tie-breaker, and its number.
    pairing: watch::Sender<Option<(MemberId, u64)>>,
}

impl UnknownCallers {
    /// Notes a call. Only an inquiry tells a removed member from a forgotten one.
    pub fn note_call(&self) {
        self.has_called.send_replace(true);
    }

    pub(super) fn note_later(&self, name: &MemberId, node: NodeId) {
        self.later.send_replace(Some((name.clone(), node)));
    }

    pub(super) fn note_pairing(&self, name: &MemberId, number: u64) {
        self.pairing.send_replace(Some((name.clone(), number)));
    }

    /// Gives forgotten members the time to call.
    pub(super) async fn listen(&self) {
        let (mut calls, mut later) = (self.has_called.subscribe(), self.later.subscribe());
        if timeout(HEARTBEAT_WITHIN, calls.wait_for(|has_called| *has_called)).await.is_ok() {
            drop(timeout(INQUIRY_WITHIN, later.wait_for(Option::is_some)).await);
        }
    }

    /// A caller that this member's majority has forgotten. A member that merely lags finds it in the
    /// newest state, or gets no such state.
    pub(super) async fn forgotten(&self, consensus: &dyn Consensus) -> Option<MemberId> {
        if let Some((name, number)) = self.pairing.send_replace(None)
            && consensus.standing().borrow().voters.iter().eq([&consensus.node()])
            && consensus.read_barrier().await.is_ok_and(|newest| newest.tie_breaker.number < number)
        {
            return Some(name);
        }
        let (name, node) = self.later.send_replace(None)?;
        let newest = consensus.read_barrier().await.ok()?;
        joined_later(&newest, &name, node).then_some(name)
    }
}
