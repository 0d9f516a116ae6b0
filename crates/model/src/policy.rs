//! The policy: the settings of the whole cluster.
//!
//! `sempre config set` changes any key at run time. The policy is validated as a whole.

mod keys;

pub use keys::{KEYS, Key, Policy, Unit};

use serde::{Deserialize, Serialize};

/// The condition for acknowledging a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// Any `sync_count` standbys of the sync set have flushed it (`ANY k (...)`).
    #[default]
    Quorum,
    /// The first `sync_count` standbys by priority have flushed it (`FIRST k (...)`).
    Sync,
    /// The primary has flushed it. A failover loses commits that are not yet replicated, and
    /// promotes only a standby within `max_lag_bytes`.
    Async,
}

/// The response to a crash of the primary's database process while its agent keeps running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnCrash {
    /// Choose whichever is estimated to be faster.
    #[default]
    Auto,
    /// Restart the database on the same member.
    Restart,
    /// Promote a standby.
    Failover,
}

/// What becomes of the archived log between backups that are older than the recovery window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OldWal {
    /// Remove it, unless a release before 0.3.0 created the repository.
    #[default]
    Auto,
    /// Keep all of it since the oldest backup.
    Keep,
    /// Keep only what makes each backup consistent.
    Remove,
}

/// The reason why a policy is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum PolicyError {
    /// The key does not exist.
    #[error("there is no policy key `{key}`{}", nearest.as_ref().map(|n| format!("; did you mean `{n}`?")).unwrap_or_default())]
    UnknownKey {
        /// The key as given.
        key: String,
        /// A similar known key, if there is one.
        nearest: Option<String>,
    },
    /// The value is not valid for the key.
    #[error("invalid value `{value}` for policy key `{key}`: {reason}")]
    BadValue {
        /// The key.
        key: String,
        /// The value as given.
        value: String,
        /// Why the value is invalid.
        reason: String,
    },
    /// A value is out of range, or conflicts with another.
    #[error("{0}")]
    Contradiction(String),
}

impl Policy {
    /// Checks the limits of the values and the relations between them.
    pub fn validate(&self) -> Result<(), PolicyError> {
        let two_heartbeats = |key: &str, ms: u64, why: &str| {
            let least = 2 * self.heartbeat_ms;
            let rule = format!("must be at least two heartbeats (2 x heartbeat_ms = {least})");
            (ms >= least, format!("{key} ({ms}) {rule}{why}"))
        };
        let rules: [(bool, String); 19] = [
            (self.heartbeat_ms >= 20, "heartbeat_ms must be at least 20".into()),
            two_heartbeats("detect_ms", self.detect_ms, "; otherwise one lost heartbeat counts as a failure"),
            two_heartbeats("path_detect_ms", self.path_detect_ms, ""),
            (
                self.lease_ttl_ms >= 4 * self.heartbeat_ms + self.lease_margin_ms,
                format!(
                    "lease_ttl_ms ({}) must be at least four heartbeats plus the margin (4 x \
                     heartbeat_ms + lease_margin_ms = {}); otherwise a few lost renewals stop the \
                     primary",
                    self.lease_ttl_ms,
                    4 * self.heartbeat_ms + self.lease_margin_ms
                ),
            ),
            (self.lease_ttl_ms <= 300_000, "lease_ttl_ms must be at most 300000 (5 minutes)".into()),
            (self.lease_margin_ms >= 20, "lease_margin_ms must be at least 20".into()),
            two_heartbeats("election_min_ms", self.election_min_ms, ""),
            (
                self.election_max_ms > self.election_min_ms,
                format!(
                    "election_max_ms ({}) must be more than election_min_ms ({})",
                    self.election_max_ms, self.election_min_ms
                ),
            ),
            (self.election_max_ms <= 60_000, "election_max_ms must be at most 60000 (1 minute)".into()),
            (self.clock_drift_ppm <= 100_000, "clock_drift_ppm must be at most 100000 (10 %)".into()),
            (self.agent_restart_ms <= 3_600_000, "agent_restart_ms must be at most 3600000 (1 hour); use maintenance mode for \
                 longer work".into()),
            (self.archive_flush_interval_ms <= 60_000, "archive_flush_interval_ms must be at most 60000 (1 minute)".into()),
            (self.failback_after_ms == 0 || self.failback_after_ms >= 1_000,
                "failback_after_ms must be 0 (no failback) or at least 1000 (1 second)".into()),
            (
                self.failback_after_ms == 0 || !self.preferred_zone.is_empty() || !self.preferred_member.is_empty(),
                "failback_after_ms requires preferred_zone or preferred_member; otherwise the primary has no place to return to".into(),
            ),
            (
                !(self.sync_across_zones && self.durability == Durability::Async),
                "sync_across_zones requires synchronous replication; with durability=async, commits wait for no standby".into(),
            ),
            (self.backup_threads <= 64, "backup_threads must be at most 64".into()),
            (self.hang_ms >= 500, "hang_ms must be at least 500".into()),
            (
                self.durability == Durability::Async || self.sync_count >= 1,
                "sync_count must be at least 1 unless durability is async".into(),
            ),
            (
                !(self.fast_promotion && self.durability != Durability::Quorum),
                "fast_promotion requires durability=quorum; otherwise the old primary could still acknowledge commits".into(),
            ),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            None => self.check_physical_slots(),
            Some((_, why)) => Err(PolicyError::Contradiction(why)),
        }
    }

    /// The duration of a lease as a voter counts it: the TTL plus the possible clock drift.
    pub fn lease_as_voter_ms(&self, ttl_ms: u64) -> u64 {
        ttl_ms + ttl_ms * self.clock_drift_ppm / 1_000_000 + 1
    }
}

/// The known key that is most similar to `key`, if any is similar enough.
pub fn nearest<'a>(key: &str, known: impl IntoIterator<Item = &'a str>) -> Option<String> {
    known
        .into_iter()
        .map(|k| (strsim::jaro_winkler(key, k), k))
        .filter(|(score, _)| *score > 0.75)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, k)| k.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_policy_is_valid() {
        assert_eq!(Policy::default().validate(), Ok(()));
    }

    #[test]
    fn conflicting_values_are_rejected() {
        for (change, word) in [
            (Policy { detect_ms: 150, ..Policy::default() }, "detect_ms"),
            (Policy { lease_ttl_ms: 450, ..Policy::default() }, "lease_ttl_ms"),
            (Policy { election_max_ms: 500, ..Policy::default() }, "election_max_ms"),
            (
                Policy { fast_promotion: true, durability: Durability::Async, ..Policy::default() },
                "fast_promotion",
            ),
        ] {
            let error = change.validate().unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
    }

    #[test]
    fn the_nearest_key_is_named() {
        assert_eq!(
            nearest("lease_tll_ms", ["lease_ttl_ms", "strict"]),
            Some("lease_ttl_ms".into())
        );
        assert_eq!(nearest("zzz", ["lease_ttl_ms", "strict"]), None);
    }
}
