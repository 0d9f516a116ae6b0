//! `sempre recover`: re-forms the cluster from this member alone after a permanent loss of quorum.

use super::NoPeers;
use crate::tie_breaker::claims::Claims;
use anyhow::{Context, Result, bail, ensure};
use sempre_consensus::{Consensus, ConsensusConfig, RaftConsensus, StoreSummary};
use sempre_member::{Config, MemberDir, MemberIdentity, clock};
use sempre_model::{
    ClusterState, FeatureLevel, Generation, MemberId, MemberKind, NodeId, Topology,
    cluster_state::{Cause, Phase},
    command::Change,
    replica_set::SetChange,
    tie_breaker::{Pairing, TieChange},
};
use std::{sync::Arc, time::Duration};

/// The effects of a recovery, which are shown before it runs.
#[derive(Clone, Debug)]
pub struct RecoveryPreview {
    /// This member's copy of the cluster state.
    pub record: ClusterState,
    /// The members that would be removed and must join again.
    pub dropped: Vec<MemberId>,
    /// Descriptions of what may be lost.
    pub warnings: Vec<String>,
    /// The warnings say that the other member may have won the tie-breaker.
    pub may_have_lost: bool,
}

/// Previews a recovery without writing anything. The daemon must not be running.
pub async fn preview(config: &Config) -> Result<RecoveryPreview> {
    let dir = MemberDir::new(config);
    let member_identity = member_identity(&dir)?;
    let summary = sempre_consensus::inspect(&dir.record())?;
    let of_tie_breaker = tie_breaker_warning(&summary, member_identity.node).await;
    let record = summary.record;
    let dropped = record.members.keys().filter(|m| **m != member_identity.name).cloned().collect();
    let mut warnings = vec![
        "changes of the cluster state that this member has not received are lost".to_owned(),
        "the removed members must never run with their old state again: remove their directories, then join them again".to_owned(),
    ];
    let may_have_lost = of_tie_breaker.is_some();
    warnings.extend(of_tie_breaker);
    let primaries = [summary.record_with_log.last_serving(), record.last_serving()];
    if let Some(last) = primaries.into_iter().find(|it| *it != Some(&member_identity.name)) {
        let last = last.map_or("no member".to_owned(), |m| m.to_string());
        warnings.push(format!(
            "{last} was the last known primary: commits that it acknowledged and {} does not have are lost",
            member_identity.name
        ));
    }
    if let Some(primary) = record.primary.as_ref().filter(|_| record.hold.is_some()) {
        warnings.push(format!(
            "the lease of {primary} is held, so its database may run without an agent: stop it first"
        ));
    }
    ensure!(
        config.kind == MemberKind::Data || !record.topology().keeps_own_membership(),
        "a witness has no data; run `sempre recover` on a member with a database"
    );
    match record.topology() {
        Topology::Standbys | Topology::Group => {}
        Topology::Ndb => {
            warnings.truncate(1);
            warnings.extend([
                "the removed NDB nodes keep serving without their agents: shut their machines down first".into(),
                "the data directory of a removed member may have the only copy of a node group: do not delete it".into(),
            ]);
        }
        Topology::ReplicaSet => warnings.push(
            "the removed servers can still elect a second primary among themselves, even without agents: stop them first".into(),
        ),
    }
    Ok(RecoveryPreview { record, dropped, warnings, may_have_lost })
}

/// The claims of which the other voter needs at least one.
fn open_claims(summary: &StoreSummary) -> Vec<String> {
    let mut names = Vec::from_iter(
        [&summary.record, &summary.record_with_log]
            .iter()
            .filter_map(|it| it.tie_breaker.claim_name()),
    );
    names.dedup();
    names
}

/// Warns if the other voter may serve without this member.
async fn tie_breaker_warning(summary: &StoreSummary, node: NodeId) -> Option<String> {
    let state = &summary.record_with_log;
    state.tie_breaker.place.as_ref()?;
    let has_lost = async {
        let claims = Claims::of(state)?;
        let mut has_lost = [&summary.record, state]
            .iter()
            .any(|it| matches!(it.tie_breaker.pairing, Pairing::Won(winner) if winner != node));
        for name in open_claims(summary) {
            has_lost |= claims.creator(&name).await?.is_some_and(|winner| winner != node);
        }
        claims.expect_anchor().await?;
        anyhow::Ok(has_lost || claims.newest_pairing().await? > state.tie_breaker.number)
    };
    let finding = match has_lost.await {
        Ok(false) => return None,
        Ok(true) => "the other member has won the tie-breaker".into(),
        Err(error) => {
            format!("the tie-breaker cannot be read ({error}), so the other member may have won it")
        }
    };
    Some(format!(
        "{finding}: its later commits are lost, and it is a second primary unless it is off and \
         stays off; the tie-breaker must then be set again"
    ))
}

/// Keeps the other voter from winning later. Fails if it has won since the preview.
async fn claim_tie_breaker(summary: &StoreSummary, node: NodeId) -> Result<()> {
    let state = &summary.record_with_log;
    for name in open_claims(summary) {
        let has_won =
            Claims::of(state)?.claim(&name, node, state.tie_breaker.number, false).await?;
        ensure!(has_won, "the other member has just won the tie-breaker");
    }
    Ok(())
}

/// Re-forms the cluster. The daemon must not be running. Afterwards, start it and join the other
/// members again.
pub async fn recover(config: &Config, preview: &RecoveryPreview) -> Result<Generation> {
    let dir = MemberDir::new(config);
    let mut member_identity = member_identity(&dir)?;
    let summary = sempre_consensus::inspect(&dir.record())?;
    if !preview.may_have_lost {
        claim_tie_breaker(&summary, member_identity.node).await?;
    }
    let node = summary.record_with_log.next_node();
    let before = summary.record;
    let reformed = sempre_consensus::reform(&dir.record(), node)?;
    member_identity.node = node;
    member_identity.format = member_identity.format.max(FeatureLevel::OLDEST);
    dir.set_identity(&member_identity)?;
    let consensus =
        RaftConsensus::open(ConsensusConfig::new(dir.record(), node), Arc::new(NoPeers)).await?;
    wait_for_leader(&consensus).await?;
    let propose = async |change: Change| consensus.propose(clock::stamp(change)).await;
    if let Some(raise) = consensus.read_barrier().await?.raise_to_oldest_level() {
        propose(raise).await?;
    }
    let mut me = before
        .member(&member_identity.name)
        .cloned()
        .context("this member is not in the cluster state")?;
    me.node = node;
    propose(Change::PutMember { member: Box::new(me), token_hash: None }).await?;
    for name in reformed.members.keys().filter(|m| **m != member_identity.name) {
        propose(Change::RemoveMember { name: name.clone(), force: true }).await?;
    }
    // Unlike `before`, this state includes the entries that were not known to be committed.
    let record = consensus.record().borrow().clone();
    if record.tie_breaker.place.is_some() {
        let (expect, pairing) = (record.tie_breaker.number, Pairing::Won(node));
        propose(Change::TieBreaker(TieChange::Pair { expect, pairing })).await?;
    }
    if preview.may_have_lost {
        // The claims belong to the other member's history. That member stops at its next test.
        if let Err(error) = async { Claims::of(&record)?.close(node).await }.await {
            tracing::warn!(%error, "could not close the tie-breaker");
        }
        propose(Change::TieBreaker(TieChange::Set(None))).await?;
    }
    if record.maintenance.is_some() {
        propose(Change::SetMaintenance(false)).await?;
    }
    if let Some(hold) = record.hold {
        propose(Change::EndHold { version: hold.version, why: "`sempre recover`".into() }).await?;
    }
    if record.paused {
        propose(Change::SetPaused(false)).await?;
    }
    let mut generation = record.generation;
    if record.topology().elects_primary() && !record.replica_set.name.is_empty() {
        // The agent forces the configuration once its server runs.
        propose(Change::ReplicaSet(SetChange::Reform(member_identity.name.clone()))).await?;
    } else if record.phase != Phase::Forming && !record.is_standby_site() {
        // A new generation promotes this member and fences every earlier primary.
        let after = propose(Change::BeginFailover {
            expect: record.generation,
            cause: Cause::Recover,
            target: Some(member_identity.name.clone()),
            allow_data_loss: true,
            served_until_unix_ms: clock::now_unix_ms(),
            evidence: vec![format!("re-formed by an operator from {}", member_identity.name)],
        })
        .await?;
        generation = after.generation;
    }
    consensus.shutdown().await;
    Ok(generation)
}

async fn wait_for_leader(consensus: &RaftConsensus) -> Result<()> {
    let mut standing = consensus.standing();
    let node = consensus.node();
    let leads = standing.wait_for(|s| s.leader == Some(node));
    tokio::time::timeout(Duration::from_secs(10), leads)
        .await
        .context("the re-formed cluster did not elect a Raft leader")??;
    Ok(())
}

fn member_identity(dir: &MemberDir) -> Result<MemberIdentity> {
    match dir.identity()? {
        Some(member_identity) => Ok(member_identity),
        None => bail!("{} holds no member; there is nothing to recover from", dir.root().display()),
    }
}
