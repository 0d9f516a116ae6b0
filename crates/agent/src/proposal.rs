//! Proposals on behalf of an operator: the quorum check, the wait for the result, and the errors.

use sempre_api::{ActionError, codes};
use sempre_consensus::{Consensus, ProposeError};
use sempre_decide::LeaderView;
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{ClusterState, MemberId, Observation, command::Change};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time};

/// How long a request waits for a majority. A briefly overloaded machine or packet loss must not
/// make it fail.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval. Heartbeats become stale without an event.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for the members to report a change.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(3);

type Snapshots = watch::Receiver<Arc<AgentSnapshot>>;

/// Commits a change, and waits until it is in the snapshot from which this member answers requests.
pub(crate) async fn propose(
    consensus: &dyn Consensus,
    snapshots: &Snapshots,
    change: Change,
) -> Result<Arc<ClusterState>, ActionError> {
    await_majority(snapshots).await?;
    let record = consensus.propose(clock::stamp(change)).await.map_err(proposal_error)?;
    wait_until(snapshots, VISIBLE_TIMEOUT, |view| view.record.version >= record.version).await;
    Ok(record)
}

/// Waits until `condition` holds. Returns false after `limit`.
pub(crate) async fn wait_until(
    snapshots: &Snapshots,
    limit: Duration,
    condition: impl Fn(&LeaderView) -> bool,
) -> bool {
    let mut snapshots = snapshots.clone();
    let met = snapshots.wait_for(|snapshot| snapshot.with_view(&condition));
    time::timeout(limit, met).await.is_ok_and(|met| met.is_ok())
}

/// Waits until every reachable member has applied `version`, and has loaded its configuration if
/// `configures` is set. The change is committed in any case.
pub(crate) async fn wait_until_visible(snapshots: &Snapshots, version: u64, configures: bool) {
    let has_it = |o: &Observation| o.record_version >= version && !(configures && o.configuring);
    wait_until(snapshots, VISIBLE_TIMEOUT, |view| {
        let mut heard = view.record.members.keys().filter_map(|name| view.observation(name));
        view.record.version >= version && heard.all(has_it)
    })
    .await;
}

/// Waits briefly for a majority. A Raft leader accepts proposals as long as it believes that it
/// leads. Without a majority they would hang, and their outcome would be unknown.
///
/// # Errors
///
/// SEMPRE-0011, with the names of the unreachable voters.
pub async fn await_majority(snapshot: &Snapshots) -> Result<(), ActionError> {
    let until = time::Instant::now() + MAJORITY_TIMEOUT;
    loop {
        let Err(why) = check_majority(&snapshot.borrow()) else { return Ok(()) };
        if time::Instant::now() >= until {
            return Err(codes::NO_QUORUM.error("nothing was changed", why));
        }
        time::sleep(POLL_INTERVAL).await;
    }
}

fn check_majority(snapshot: &AgentSnapshot) -> Result<(), String> {
    let (record, voters) = (&snapshot.record, &snapshot.standing.voters);
    let (now, limit) = (clock::now_ms(), record.policy.detect_ms);
    let answers = |member: &MemberId| {
        *member == snapshot.me
            || snapshot.heard.get(member).is_some_and(|h| now.saturating_sub(h.at) < limit)
    };
    let silent: Vec<_> = record
        .members
        .values()
        .filter(|m| voters.contains(&m.node) && !answers(&m.name))
        .map(|m| m.name.as_str())
        .collect();
    if voters.len() - silent.len().min(voters.len()) > voters.len() / 2 || voters.is_empty() {
        return Ok(());
    }
    Err(format!("unreachable voters ({} of {}): {}", silent.len(), voters.len(), silent.join(", ")))
}

/// Converts the error of a proposal for the operator.
pub fn proposal_error(error: ProposeError) -> ActionError {
    let what = "nothing was changed";
    match error {
        ProposeError::Rejected(why) => why.into(),
        ProposeError::NoLeader { .. } => codes::NO_QUORUM.error(what, error.to_string()),
        ProposeError::TimedOut { .. } => {
            codes::TIMED_OUT.error("the outcome of the change is not known", error.to_string())
        }
        ProposeError::Fault { .. } => codes::INTERNAL
            .error(what, error.to_string())
            .next("Check this member's log and disk, and send the request to another member."),
    }
}
