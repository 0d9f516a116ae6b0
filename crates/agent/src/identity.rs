//! Keeps removed machines and copies of machines out of the cluster.
//!
//! [`Admission`] checks the agents that call this member, and safety rests on it. [`SelfCheck`] asks
//! the others about this agent, so that a machine that they refuse also stops serving.
//! [`sempre_decide::identity`] has the rules.

mod admission;
mod forgotten;
mod refusal;
mod self_check;
mod watch;

pub use admission::Admission;
pub use refusal::{Refusal, refuse_left, was_removed};
pub use self_check::SelfCheck;
pub use watch::watch_other_machines;

use sempre_model::{ClusterState, NodeId, claim::Claim};
use sempre_net::Identity;
use std::sync::{Arc, LazyLock};

/// The peer call that returns the agent's run ID.
pub const IDENTIFY: &str = "identity/run";
/// The peer call that answers an [`sempre_model::claim::Inquiry`].
pub const INQUIRE: &str = "identity/inquire";

/// Identifies this process. It is never stored, so a copy of the machine has another.
pub static RUN: LazyLock<u64> = LazyLock::new(rand::random);

/// Adds this agent's claim to all of its peer calls. `current` returns its cluster state, and
/// whether it is the only voter.
pub fn send_claims(
    identity: &Identity,
    node: NodeId,
    current: impl Fn() -> (Arc<ClusterState>, bool) + Send + Sync + 'static,
) {
    let name = identity.member().clone();
    identity.set_claim(Box::new(move || {
        let (state, is_only_voter) = current();
        serde_json::to_vec(&Claim { is_only_voter, ..Claim::new(&state, &name, node, *RUN) })
            .unwrap_or_default()
    }));
}
