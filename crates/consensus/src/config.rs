//! The location of the store and the Raft timeouts.

use sempre_model::{NodeId, Policy};
use std::path::PathBuf;

/// More frequent heartbeats would saturate the disk and the CPU.
const HEARTBEAT_MIN_MS: u64 = 10;

/// The number of entries between snapshots. It keeps the log small and snapshots rare.
pub(crate) const SNAPSHOT_EVERY: u64 = 500;

/// The number of entries kept after a snapshot, so that a member that was briefly away needs no
/// snapshot.
pub(crate) const LOG_KEEP: u64 = 200;

/// The maximum number of entries per call. With the limit on commands, it bounds the size of a
/// call.
pub(crate) const ENTRIES_PER_CALL: u64 = 64;

/// The timeout for sending and installing a snapshot of about 1 MB over any reasonable network.
pub(crate) const SNAPSHOT_TIMEOUT_MS: u64 = 10_000;

fn snapshots() -> (u64, u64) {
    #[cfg(feature = "simulation")]
    if let Some(machine) = crate::simulation::machine() {
        return machine.snapshots();
    }
    (SNAPSHOT_EVERY, LOG_KEEP)
}

/// The settings for opening the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusConfig {
    /// The directory of the store. It is created if missing.
    pub dir: PathBuf,
    /// The ID of this node. It is fixed for the life of the store.
    pub node: NodeId,
    /// The longest interval between the leader's calls to a follower, ms.
    pub heartbeat_ms: u64,
    /// The minimum time without a heartbeat before a follower starts an election, ms.
    pub election_min_ms: u64,
    /// The approximate maximum of that time, ms.
    pub election_max_ms: u64,
}

impl ConsensusConfig {
    /// The default timings: heartbeat 200 ms, election 500 to 1000 ms.
    pub fn new(dir: impl Into<PathBuf>, node: NodeId) -> Self {
        Self {
            dir: dir.into(),
            node,
            heartbeat_ms: 200,
            election_min_ms: 500,
            election_max_ms: 1000,
        }
    }

    /// A copy with the election timeouts of `policy`. The Raft heartbeat is independent of the
    /// policy's. It is shortened only if the election timeout requires it.
    pub(crate) fn with_policy(&self, policy: &Policy) -> Self {
        let Policy { election_min_ms, election_max_ms, .. } = *policy;
        let heartbeat_ms = self.heartbeat_ms.min(election_min_ms / 2);
        Self { heartbeat_ms, election_min_ms, election_max_ms, ..self.clone() }
    }

    /// Checks that the timeouts are consistent.
    pub fn validate(&self) -> Result<(), BadConfig> {
        let Self { heartbeat_ms, election_min_ms, election_max_ms, .. } = *self;
        let least = heartbeat_ms.saturating_mul(2);
        if heartbeat_ms < HEARTBEAT_MIN_MS {
            return Err(BadConfig(format!(
                "heartbeat_ms is {heartbeat_ms}; at least {HEARTBEAT_MIN_MS} is needed"
            )));
        }
        if election_min_ms < least {
            return Err(BadConfig(format!(
                "election_min_ms is {election_min_ms}; with heartbeat_ms {heartbeat_ms} at least \
                 {least} is needed, or one lost heartbeat starts an election"
            )));
        }
        if election_max_ms <= election_min_ms {
            return Err(BadConfig(format!(
                "election_max_ms is {election_max_ms}; more than election_min_ms \
                 ({election_min_ms}) is needed, or candidates split the vote"
            )));
        }
        Ok(())
    }

    /// The equivalent openraft configuration.
    ///
    /// openraft 0.9 ticks every 1.5 heartbeat intervals and sends heartbeats on a tick, so it is
    /// given two thirds of our interval. Its followers wait for the maximum election timeout (the
    /// leader's lease), then for their own random timeout, then for the next tick. The two timeouts
    /// are chosen to add up to ours.
    pub(crate) fn to_raft(&self) -> openraft::Config {
        let heartbeat = (self.heartbeat_ms * 2 / 3).max(1);
        let lease = ((self.election_max_ms - self.heartbeat_ms) / 2)
            .max(self.election_min_ms / 2 + 1)
            .max(heartbeat + 2);
        let wait = self.election_min_ms.saturating_sub(lease).clamp(heartbeat + 1, lease - 1);
        let (snapshot_every, log_keep) = snapshots();
        openraft::Config {
            cluster_name: "sempre".into(),
            heartbeat_interval: heartbeat,
            election_timeout_min: wait,
            election_timeout_max: lease,
            install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
            max_payload_entries: ENTRIES_PER_CALL,
            replication_lag_threshold: snapshot_every * 2,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(snapshot_every),
            max_in_snapshot_log_to_keep: log_keep,
            purge_batch_size: 1,
            enable_tick: true,
            enable_heartbeat: true,
            enable_elect: true,
            ..Default::default()
        }
    }
}

/// Inconsistent timeouts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadConfig(String);

#[cfg(test)]
mod tests {
    use super::*;

    fn config(heartbeat_ms: u64, election_min_ms: u64, election_max_ms: u64) -> ConsensusConfig {
        ConsensusConfig {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
            ..ConsensusConfig::new("x", 1)
        }
    }

    #[test]
    fn valid_timeouts_are_accepted_by_openraft() {
        for (heartbeat, min, max) in
            [(200, 500, 1000), (20, 40, 41), (10, 20, 21), (1000, 2000, 2001), (50, 1000, 5000)]
        {
            let ours = config(heartbeat, min, max);
            ours.validate().unwrap();
            let raft = ours.to_raft().validate().unwrap();
            // A follower waits for the lease, its own timeout, and the next tick.
            let (lease, wait) = (raft.election_timeout_max, raft.election_timeout_min);
            assert!(lease + wait >= min, "{heartbeat} {min} {max}");
            assert!(raft.heartbeat_interval * 3 / 2 <= heartbeat);
        }
        let raft = config(200, 500, 1000).to_raft();
        assert!(raft.election_timeout_max * 2 + 200 <= 1000);
    }

    #[test]
    fn every_valid_policy_gives_valid_timeouts() {
        for (heartbeat_ms, election_min_ms, election_max_ms) in
            [(150, 500, 1000), (20, 40, 41), (20, 59_999, 60_000), (5_000, 10_000, 10_001)]
        {
            let detect_ms = heartbeat_ms * 2;
            let policy = Policy {
                heartbeat_ms,
                detect_ms,
                path_detect_ms: detect_ms,
                lease_ttl_ms: heartbeat_ms * 4 + 100,
                election_min_ms,
                election_max_ms,
                ..Policy::default()
            };
            policy.validate().unwrap();
            let ours = ConsensusConfig::new("x", 1).with_policy(&policy);
            ours.validate().unwrap();
            assert!(ours.heartbeat_ms <= 200 && ours.election_min_ms == election_min_ms);
            ours.to_raft().validate().unwrap();
        }
    }

    #[test]
    fn inconsistent_timeouts_are_rejected() {
        assert!(config(5, 500, 1000).validate().unwrap_err().0.starts_with("heartbeat_ms is"));
        assert!(config(300, 500, 1000).validate().unwrap_err().0.starts_with("election_min_ms is"));
        assert!(config(200, 500, 500).validate().unwrap_err().0.starts_with("election_max_ms is"));
        assert!(config(u64::MAX, 1, 2).validate().is_err());
    }
}
