//! Proves that two members see the same store, that a race between them has one winner, and that a
//! claim ends before the lease does.

use super::{claims::Claims, placement};
use anyhow::{Context, Result, ensure};
use sempre_backup_jobs::RepositoryLocation;
use sempre_model::{ClusterState, MemberId, NodeId, Policy, backup::StoreAt, tie_breaker::Place};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, net::IpAddr, time::Duration};
use tokio::{task::spawn_blocking, time::timeout};

/// The number of races. Each has several objects, so that some requests overlap.
const ROUNDS: u32 = 3;
const OBJECTS: u32 = 4;
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks a member to take part in one race.
#[derive(Clone, Serialize, Deserialize)]
pub struct Race {
    place: Place,
    round: u32,
}

/// A member's result.
#[derive(Serialize, Deserialize)]
pub struct Raced {
    node: NodeId,
    /// For each object, whether the member created it, and the creator that it read afterwards.
    objects: Vec<(bool, Option<NodeId>)>,
    machine: String,
    has_store: bool,
    /// The time of a test claim, ms. Release 0.3.0 makes none.
    claim_ms: Option<u64>,
}

/// The error of a store in which a claim outlasts the primary's lease.
#[derive(Debug, PartialEq, Eq)]
pub struct TooSlow {
    claim_ms: u64,
    allowed_ms: u64,
    /// A lease that leaves time for a claim that is twice as slow, seconds.
    pub lease_s: u64,
}

impl TooSlow {
    fn of(claim_ms: u64, policy: &Policy) -> Option<Self> {
        let used_ms = policy.detect_ms + policy.heartbeat_ms + policy.lease_margin_ms;
        let allowed_ms = policy.lease_ttl_ms.saturating_sub(used_ms);
        let lease_s = (used_ms + 2 * claim_ms).div_ceil(1000);
        (claim_ms > allowed_ms).then_some(Self { claim_ms, allowed_ms, lease_s })
    }
}

impl fmt::Display for TooSlow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a claim takes {} ms in this repository, but the lease leaves {} ms for it, so the \
             primary's database would be killed whenever the standby is lost",
            self.claim_ms, self.allowed_ms
        )
    }
}

impl Race {
    fn names(&self) -> Vec<String> {
        (0..OBJECTS).map(|object| format!("race-{}-{object}", self.round)).collect()
    }

    pub async fn run(self, state: &ClusterState, node: NodeId) -> Result<Raced> {
        let claims = &Claims::open(state, self.place.clone())?;
        ensure!(
            claims.has_anchor().await?,
            "it does not see an object that was just written, so the members have different stores"
        );
        let attempts = self.names().into_iter().map(|name| async move {
            anyhow::Ok((claims.create(&name, node).await?, claims.creator(&name).await?))
        });
        let objects = futures_util::future::try_join_all(attempts).await?;
        let at = state.backups.repositories[&self.place.repository].store.clone();
        let me = state.members.values().filter(|member| member.node == node);
        let own: Vec<_> = me.flat_map(|it| &it.paths).map(|path| path.host.clone()).collect();
        let has_store = spawn_blocking(move || placement::is_on_this_machine(&at, &own)).await?;
        let claim_ms = claims.time_claim(node).await;
        Ok(Raced { node, objects, machine: placement::machine_id(), has_store, claim_ms })
    }
}

/// Creates the directory of `place`, and runs the races with `ask`. Returns a warning, if there is
/// one. A failed proof removes its objects.
pub async fn prove<F: Future<Output = Result<Raced>>>(
    state: &ClusterState,
    place: &Place,
    location: RepositoryLocation,
    ask: impl Fn(MemberId, Race) -> F,
) -> Result<Option<&'static str>> {
    // Nothing may be written into an empty mount point.
    timeout(OPEN_TIMEOUT, location.open())
        .await
        .ok()
        .context("the repository does not answer")??;
    let claims = Claims::open(state, place.clone())?;
    claims.create_anchor(0).await?;
    let mut outcome = Ok(None);
    // Each member's fastest claim counts, so that a short delay causes no refusal.
    let mut fastest = BTreeMap::<NodeId, u64>::new();
    for round in 0..ROUNDS {
        let race = Race { place: place.clone(), round };
        let asked: Vec<_> =
            state.members.keys().map(|member| ask(member.clone(), race.clone())).collect();
        let results: Result<Vec<Raced>> =
            futures_util::future::join_all(asked).await.into_iter().collect();
        futures_util::future::join_all(Vec::from_iter(
            race.names().iter().map(|name| claims.discard(name)),
        ))
        .await;
        for raced in results.iter().flatten() {
            if let Some(ms) = raced.claim_ms {
                let known = fastest.entry(raced.node).or_insert(ms);
                *known = ms.min(*known);
            }
        }
        outcome = results.and_then(|results| judge(state, &location.store, &results));
        if outcome.is_err() {
            break;
        }
    }
    if outcome.is_ok()
        && let Some(slow) =
            fastest.into_values().max().and_then(|ms| TooSlow::of(ms, &state.policy))
    {
        outcome = Err(anyhow::Error::msg(slow));
    }
    if outcome.is_err() {
        claims.discard_proof().await;
    }
    outcome
}

fn judge(state: &ClusterState, at: &StoreAt, results: &[Raced]) -> Result<Option<&'static str>> {
    let [a, b] = results else { anyhow::bail!("the cluster does not have two members") };
    for (of_a, of_b) in a.objects.iter().zip(&b.objects) {
        let winner = Some(if of_a.0 { a.node } else { b.node });
        ensure!(
            of_a.0 != of_b.0 && of_a.1 == winner && of_b.1 == winner,
            "a race of the two members did not have exactly one winner: the store ignores the \
             conditions of writes, or the members write to replicas of it"
        );
    }
    let Some(holder) =
        results.iter().find(|it| it.has_store).and_then(|it| state.member_of_node(it.node))
    else {
        return Ok(None);
    };
    // Members on one machine are a trial, in which nothing can be elsewhere.
    let is_loopback =
        holder.paths.iter().all(|path| path.host.parse().is_ok_and(|it: IpAddr| it.is_loopback()));
    let is_trial = a.machine == b.machine
        && a.has_store
        && b.has_store
        && (is_loopback || matches!(at, StoreAt::Folder(_)));
    ensure!(is_trial, "{at} is on the machine of {}, and would be lost with it", holder.name);
    Ok(Some("both members and the repository are on one machine"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_that_outlasts_the_lease_gets_a_lease_that_suffices() {
        let policy = Policy::default();
        assert_eq!(TooSlow::of(1250, &policy), None);
        let slow = TooSlow::of(1700, &policy);
        assert_eq!(slow, Some(TooSlow { claim_ms: 1700, allowed_ms: 1250, lease_s: 5 }));
        assert_eq!(TooSlow::of(3400, &Policy { lease_ttl_ms: 5000, ..policy }), None);
    }

    #[test]
    fn races_of_release_0_4_0_keep_every_field() {
        sempre_test_support::released::assert_state_file::<Vec<Race>>(
            "d69220ca",
            "tie-breaker-races",
        );
    }
}
