//! Opens the Raft store, and runs the tasks that follow the cluster state.

use crate::peer::{REENTER, ReenterAnswer, transport::PeerTransport};
use anyhow::Result;
use sempre_api::codes;
use sempre_consensus::{Consensus, ConsensusConfig, OpenError, RaftConsensus, RaftStatus};
use sempre_engine::peer_call::write;
use sempre_member::{Config, MemberDir, MemberIdentity};
use sempre_model::{ClusterState, FeatureLevel};
use sempre_net::Peers;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{fs, sync::watch, time::sleep};

/// The size of the test write that shows whether the Raft store is writable again.
const PROBE_BYTES: usize = 1 << 20;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a request to rejoin after the local cluster state was lost.
const REENTER_WITHIN: Duration = Duration::from_secs(5);

/// Waits until the Raft store has failed, for example on a full disk, and is writable again.
/// Returns the cause. After the failure, this member's cluster state no longer advances.
pub async fn wait_for_store_failure(
    mut standing: watch::Receiver<RaftStatus>,
    dir: &Path,
) -> String {
    let has_fault = |standing: &RaftStatus| standing.fault.is_some();
    let fault = standing.wait_for(has_fault).await.map(|standing| standing.fault.clone());
    let Ok(Some(why)) = fault else {
        // Consensus ended without a fault, so the daemon is stopping.
        return std::future::pending().await;
    };
    tracing::error!(why, "could not write the cluster state; continuing with the last known state");
    // A restart now would fail for the same reason, and the lease would expire meanwhile.
    let probe = dir.join("probe");
    // The write is asynchronous, so that a hung disk does not block a stop of the member.
    let write = async || {
        fs::write(&probe, vec![0; PROBE_BYTES]).await?;
        fs::File::open(&probe).await?.sync_all().await
    };
    while write().await.is_err() {
        sleep(PROBE_INTERVAL).await;
    }
    let _ = fs::remove_file(&probe).await;
    why
}

/// Opens the Raft store. A corrupt store is quarantined, and the member rejoins under a new Raft
/// node ID, because the old node may have voted and must never vote again.
pub async fn open_store(
    config: &Config,
    dir: &MemberDir,
    member_identity: &mut MemberIdentity,
    peers: &Arc<Peers>,
    transport: &Arc<PeerTransport>,
) -> Result<Arc<dyn Consensus>> {
    // An older binary must not open the log once it may have entries of this level.
    if member_identity.format < FeatureLevel::OLDEST {
        member_identity.format = FeatureLevel::OLDEST;
        dir.set_identity(member_identity)?;
    }
    let known = dir.members();
    let open =
        |node| RaftConsensus::open(ConsensusConfig::new(dir.record(), node), transport.clone());
    let damage = match open(member_identity.node).await {
        Ok(consensus) => return Ok(Arc::new(consensus)),
        Err(error @ OpenError::Corrupt { .. }) => {
            tracing::error!(%error, "the cluster state is damaged; asking the other members to rejoin");
            error
        }
        Err(other) => return Err(other.into()),
    };
    peers.set_members(&known);
    let configured = write(&config.member(member_identity.node))?;
    let mut node = None;
    for member in known.iter().filter(|m| m.name != member_identity.name) {
        let call = peers.call(&member.name, REENTER, configured.clone(), REENTER_WITHIN).await;
        match call {
            Ok(bytes) => {
                node = Some(serde_json::from_slice::<ReenterAnswer>(&bytes)?.node);
                break;
            }
            Err(error) => tracing::warn!(%error, "the request to rejoin failed"),
        }
    }
    let Some(node) = node else {
        let what =
            "the cluster state is damaged, and no other member accepted the request to rejoin";
        let next =
            "Start the other members first. If they are permanently lost, use `sempre recover`.";
        return Err(codes::RECORD_CORRUPT.error(what, damage.to_string()).next(next).into());
    };
    let aside = sempre_consensus::quarantine(&dir.record())?;
    tracing::warn!(aside = %aside.display(), node, "the damaged cluster state was set aside");
    member_identity.node = node;
    dir.set_identity(member_identity)?;
    Ok(Arc::new(open(node).await?))
}

pub async fn track_members(
    mut record: watch::Receiver<Arc<ClusterState>>,
    transport: Arc<PeerTransport>,
    dir: MemberDir,
) {
    let mut known = Vec::new();
    record.mark_changed();
    while record.changed().await.is_ok() {
        let record = record.borrow_and_update().clone();
        transport.set_nodes(&record);
        let members: Vec<_> = record.members.values().cloned().collect();
        if members != known {
            if let Err(error) = dir.set_members(&members) {
                tracing::warn!(%error, "could not store the members' addresses");
            }
            known = members;
        }
        if let Err(error) = dir.set_tokens_of(&record) {
            tracing::warn!(%error, "could not store the REST token");
        }
    }
}

pub async fn track_hang_ms(
    mut record: watch::Receiver<Arc<ClusterState>>,
    hang: watch::Sender<u64>,
) {
    while record.changed().await.is_ok() {
        hang.send_replace(record.borrow_and_update().policy.hang_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn store_failure_is_returned_once_the_store_is_writable_again() {
        let (sender, standing) = watch::channel(RaftStatus::default());
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("record");
        let at = dir.clone();
        let mut ends = tokio::spawn(async move { wait_for_store_failure(standing, &at).await });
        let soon = Duration::from_millis(50);
        sender.send_modify(|standing| standing.term = 2);
        assert!(tokio::time::timeout(soon, &mut ends).await.is_err());
        sender.send_modify(|standing| standing.fault = Some("no space".into()));
        assert!(
            tokio::time::timeout(soon, &mut ends).await.is_err(),
            "the directory is not writable yet"
        );
        std::fs::create_dir(&dir).unwrap();
        assert_eq!(ends.await.unwrap(), "no space");
    }
}
