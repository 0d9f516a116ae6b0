//! Copies this member's addresses, ports and tags from its config file into the cluster state.

use crate::peer::ANNOUNCE;
use anyhow::Result;
use sempre_consensus::{Consensus, ProposeError};
use sempre_engine::peer_call::write;
use sempre_member::clock;
use sempre_model::{ClusterState, Member, command::Change};
use sempre_net::Peers;
use std::{sync::Arc, time::Duration};

/// The timeout of an announcement through another member, which reads the state and changes it.
const RELAY_WITHIN: Duration = Duration::from_secs(7);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Returns when the cluster state has `configured`.
pub async fn run(configured: Member, consensus: Arc<dyn Consensus>, peers: Arc<Peers>) {
    let mut record = consensus.record();
    // A member that has rejoined replays the entries of its former Raft node first.
    let is_listed = |record: &Arc<ClusterState>| {
        record.member(&configured.name).is_some_and(|known| known.node == configured.node)
    };
    loop {
        let Ok(state) = record.wait_for(is_listed).await.map(|state| state.clone()) else { return };
        if state.member(&configured.name) == Some(&configured) {
            return;
        }
        match announce(&configured, &state, &*consensus, &peers).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(%error, "could not update this member in the cluster state; retrying");
            }
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

async fn announce(
    configured: &Member,
    state: &ClusterState,
    consensus: &dyn Consensus,
    peers: &Peers,
) -> Result<()> {
    let change = Change::PutMember { member: Box::new(configured.clone()), token_hash: None };
    let Err(error) = consensus.propose(clock::stamp(change)).await else { return Ok(()) };
    if matches!(error, ProposeError::Rejected(_)) {
        return Err(error.into());
    }
    // The leader calls the old address, so this member may never learn which member leads.
    for name in state.members.keys().filter(|name| **name != configured.name) {
        match peers.call(name, ANNOUNCE, write(configured)?, RELAY_WITHIN).await {
            Ok(_) => return Ok(()),
            Err(error) => tracing::debug!(%error, "a member did not relay the announcement"),
        }
    }
    Err(error.into())
}
