//! The policy: the settings of the whole cluster.
//!
//! `sempre config set` changes any key at run time. The policy is validated as a whole.

use crate::virtual_ip::VirtualIps;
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

impl OldWal {
    pub(crate) fn is_auto(&self) -> bool {
        *self == Self::Auto
    }
}

/// The default of `agent_restart_ms`. It is not stored, so it must never change.
const AGENT_RESTART_MS: u64 = 60_000;
/// The default of `archive_flush_interval_ms`. It is not stored, so it must never change.
const ARCHIVE_FLUSH_INTERVAL_MS: u64 = 1_000;

/// The settings of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Policy {
    /// The condition for acknowledging a commit.
    pub durability: Durability,
    /// The number of standbys that must flush a commit before it is acknowledged (k).
    pub sync_count: usize,
    /// The number of standbys in the sync set beyond k, so that losing one does not stall commits.
    pub sync_spares: usize,
    /// Keep waiting for k standbys when fewer are available, which stops writes.
    pub strict: bool,
    /// Commits wait for standbys outside the primary's zone whenever there are any.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sync_across_zones: bool,
    /// With asynchronous durability, the largest lag of a standby that a failover promotes, bytes.
    pub max_lag_bytes: u64,
    /// The interval between heartbeats on each network path, ms.
    pub heartbeat_ms: u64,
    /// The time without a heartbeat on any path after which a member is unreachable, ms.
    pub detect_ms: u64,
    /// The time without a heartbeat after which a network path is down, ms.
    pub path_detect_ms: u64,
    /// How long the primary may serve after one lease renewal, ms.
    pub lease_ttl_ms: u64,
    /// How long before the lease expires the guard begins to kill the database, ms.
    pub lease_margin_ms: u64,
    /// The largest tolerated difference between the rates of two clocks, parts per million.
    pub clock_drift_ppm: u64,
    /// The minimum Raft election timeout, ms.
    pub election_min_ms: u64,
    /// The maximum Raft election timeout, ms.
    pub election_max_ms: u64,
    /// The time without a response to a liveness query after which a database is hung, ms.
    pub hang_ms: u64,
    /// The time after which a failed synchronous standby is removed from the sync set, ms.
    pub sync_timeout_ms: u64,
    /// How long the cluster waits for the last primary after all members have restarted, ms.
    pub startup_grace_ms: u64,
    /// How long the primary keeps running after a planned stop of its agent, ms. No failover
    /// happens in that time. 0: the agent switches over before it stops.
    #[serde(skip_serializing_if = "Policy::is_default_agent_restart")]
    pub agent_restart_ms: u64,
    /// Promote as soon as the sync set is fenced, without waiting for the old lease to end.
    /// The old primary can then no longer commit, but may serve stale reads until its lease ends.
    pub fast_promotion: bool,
    /// The response when only the primary's database process crashes.
    pub on_crash: OnCrash,
    /// The zone in which the primary should run. Empty: none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub preferred_zone: String,
    /// The member that should be the primary. Empty: none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub preferred_member: String,
    /// How long a preferred member must be healthy before the primary returns to it, ms. 0: the
    /// primary does not return.
    #[serde(skip_serializing_if = "crate::member::is_zero")]
    pub failback_after_ms: u64,
    /// How long sessions may finish their work before a switchover closes them, ms.
    pub drain_timeout_ms: u64,
    /// How long routers may take to open connections to a switchover target, ms. 0: no warm-up.
    pub switchover_warm_up_ms: u64,
    /// The largest replication lag of a switchover target, bytes.
    pub switchover_max_lag_bytes: u64,
    /// The largest replication lag of a standby that receives read-only connections, bytes.
    pub route_max_lag_bytes: u64,
    /// Send read-only connections to the primary when no standby qualifies.
    pub route_read_only_fallback: bool,
    /// While there is no known primary, keep routing reads to standbys, whose lag is then unknown.
    pub route_stale_reads: bool,
    /// Every member of a group accepts writes on its database port. If two concurrent transactions
    /// change the same rows, one fails.
    pub write_anywhere: bool,
    /// The maximum number of client connections that are held while there is no primary.
    pub route_hold_max: usize,
    /// How long a client connection is held, ms.
    pub route_hold_timeout_ms: u64,
    /// Offer TLS to clients of a database that uses the cluster's own certificate.
    pub client_tls: bool,
    /// Every router that can authenticate clients offers and terminates TLS, so that encrypted
    /// sessions survive a failover. `sempre init` turns it on for PostgreSQL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub route_tls: bool,
    /// The most WAL that a replication slot may retain (`max_slot_wal_keep_size`), bytes. 0: no
    /// limit.
    pub slot_max_wal_bytes: u64,
    /// Standbys keep copies of the primary's logical replication slots. PostgreSQL 17 and later do
    /// this themselves for failover slots.
    pub logical_slots: bool,
    /// The physical replication slots of users that survive a change of primary, separated by
    /// commas.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub physical_slots: String,
    /// When fewer than k standbys are available, commits wait for repositories in their place.
    /// Those commits survive the loss of every database.
    pub archive_in_sync_set: bool,
    /// The minimum interval between WAL writes to an S3 repository while no commit waits, ms.
    #[serde(skip_serializing_if = "Policy::is_default_flush_interval")]
    pub archive_flush_interval_ms: u64,
    /// When no standby is left, a member without data restores from a repository in the sync set
    /// and becomes primary.
    pub recover_from_backup: bool,
    /// How long the cluster waits for the last primary before `recover_from_backup` applies, ms.
    pub recover_from_backup_after_ms: u64,
    /// The interval between base backups to each repository, ms. 0: no schedule.
    pub backup_interval_ms: u64,
    /// The maximum read rate of a base backup, bytes per second. 0: no limit.
    pub backup_max_bytes_per_s: u64,
    /// The number of threads of a backup, and of a restore that a member runs. 0: by the number of
    /// CPUs.
    #[serde(skip_serializing_if = "crate::member::is_zero")]
    pub backup_threads: u64,
    /// Fail a base backup if a page has a wrong checksum.
    pub backup_refuse_wrong_pages: bool,
    /// The number of newest backups to keep.
    pub backup_keep_last: u32,
    /// The number of hours for which the newest backup is kept.
    pub backup_keep_hourly: u32,
    /// The number of days for which the newest backup is kept.
    pub backup_keep_daily: u32,
    /// The number of weeks for which the newest backup is kept.
    pub backup_keep_weekly: u32,
    /// The number of months for which the newest backup is kept.
    pub backup_keep_monthly: u32,
    /// The number of years for which the newest backup is kept.
    pub backup_keep_yearly: u32,
    /// The window for point-in-time recovery, ms.
    pub backup_window_ms: u64,
    /// What becomes of the log between older backups.
    #[serde(skip_serializing_if = "OldWal::is_auto")]
    pub backup_old_wal: OldWal,
    /// The recovery point objective if all members are lost, ms. 0: none.
    pub backup_rpo_ms: u64,
    /// The recovery time objective, as restore drills measure it, ms. 0: none.
    pub backup_rto_ms: u64,
    /// The interval between restore drills from each repository, ms. 0: no schedule.
    pub drill_interval_ms: u64,
    /// The interval between comparisons of the members' data, ms. 0: no schedule.
    #[serde(skip_serializing_if = "crate::member::is_zero")]
    pub compare_interval_ms: u64,
    /// The times of backups in cron syntax.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_schedule: String,
    /// The times of restore drills.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub drill_schedule: String,
    /// The times at which each repository and each copy is verified.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub verify_schedule: String,
    /// The times of comparisons of the members' data.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub compare_schedule: String,
    /// The time zone of all schedules.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub schedule_time_zone: String,
    /// The retention of single repositories, file sets and images.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_retention: String,
    /// The addresses on which one member's routing ports answer, at most one per network.
    #[serde(skip_serializing_if = "VirtualIps::is_empty")]
    pub virtual_ips: VirtualIps,
    /// The virtual IPs move to the primary whenever it can hold them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub virtual_ip_follows_primary: bool,
    /// Without a token, only the health checks and the metrics can be read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restrict_anonymous_reads: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            durability: Durability::Quorum,
            sync_count: 1,
            sync_spares: 1,
            strict: false,
            sync_across_zones: false,
            max_lag_bytes: 1 << 20,
            heartbeat_ms: 150,
            detect_ms: 500,
            path_detect_ms: 300,
            lease_ttl_ms: 2_000,
            lease_margin_ms: 100,
            clock_drift_ppm: 1_000,
            election_min_ms: 500,
            election_max_ms: 1_000,
            hang_ms: 2_000,
            sync_timeout_ms: 1_000,
            startup_grace_ms: 10_000,
            agent_restart_ms: AGENT_RESTART_MS,
            fast_promotion: false,
            on_crash: OnCrash::Auto,
            preferred_zone: String::new(),
            preferred_member: String::new(),
            failback_after_ms: 0,
            drain_timeout_ms: 1_000,
            switchover_warm_up_ms: 15_000,
            switchover_max_lag_bytes: 16 << 20,
            route_max_lag_bytes: 16 << 20,
            route_read_only_fallback: true,
            route_stale_reads: true,
            write_anywhere: false,
            route_hold_max: 10_000,
            route_hold_timeout_ms: 30_000,
            client_tls: false,
            route_tls: false,
            slot_max_wal_bytes: 16 << 30,
            logical_slots: true,
            physical_slots: String::new(),
            archive_in_sync_set: false,
            archive_flush_interval_ms: ARCHIVE_FLUSH_INTERVAL_MS,
            recover_from_backup: false,
            recover_from_backup_after_ms: 10_000,
            backup_interval_ms: 0,
            backup_max_bytes_per_s: 0,
            backup_threads: 0,
            backup_refuse_wrong_pages: false,
            backup_keep_last: 0,
            backup_keep_hourly: 0,
            backup_keep_daily: 0,
            backup_keep_weekly: 0,
            backup_keep_monthly: 0,
            backup_keep_yearly: 0,
            backup_window_ms: 0,
            backup_old_wal: OldWal::Auto,
            backup_rpo_ms: 0,
            backup_rto_ms: 0,
            drill_interval_ms: 0,
            compare_interval_ms: 0,
            backup_schedule: String::new(),
            drill_schedule: String::new(),
            verify_schedule: String::new(),
            compare_schedule: String::new(),
            schedule_time_zone: String::new(),
            backup_retention: String::new(),
            virtual_ips: VirtualIps::default(),
            virtual_ip_follows_primary: false,
            restrict_anonymous_reads: false,
        }
    }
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
        let rules: [(bool, String); 19] = [
            (self.heartbeat_ms >= 20, "heartbeat_ms must be at least 20".into()),
            (
                self.detect_ms >= 2 * self.heartbeat_ms,
                format!(
                    "detect_ms ({}) must be at least two heartbeats (2 x heartbeat_ms = {}); otherwise one lost heartbeat counts as a failure",
                    self.detect_ms,
                    2 * self.heartbeat_ms
                ),
            ),
            (
                self.path_detect_ms >= 2 * self.heartbeat_ms,
                format!(
                    "path_detect_ms ({}) must be at least two heartbeats (2 x heartbeat_ms = {})",
                    self.path_detect_ms,
                    2 * self.heartbeat_ms
                ),
            ),
            (
                self.lease_ttl_ms >= 4 * self.heartbeat_ms + self.lease_margin_ms,
                format!(
                    "lease_ttl_ms ({}) must be at least four heartbeats plus the margin (4 x heartbeat_ms + lease_margin_ms = {}); otherwise a few lost renewals stop the primary",
                    self.lease_ttl_ms,
                    4 * self.heartbeat_ms + self.lease_margin_ms
                ),
            ),
            (self.lease_ttl_ms <= 300_000, "lease_ttl_ms must be at most 300000 (5 minutes)".into()),
            (self.lease_margin_ms >= 20, "lease_margin_ms must be at least 20".into()),
            (
                self.election_min_ms >= 2 * self.heartbeat_ms,
                format!(
                    "election_min_ms ({}) must be at least two heartbeats (2 x heartbeat_ms = {})",
                    self.election_min_ms,
                    2 * self.heartbeat_ms
                ),
            ),
            (
                self.election_max_ms > self.election_min_ms,
                format!(
                    "election_max_ms ({}) must be more than election_min_ms ({})",
                    self.election_max_ms, self.election_min_ms
                ),
            ),
            (self.election_max_ms <= 60_000, "election_max_ms must be at most 60000 (1 minute)".into()),
            (self.clock_drift_ppm <= 100_000, "clock_drift_ppm must be at most 100000 (10 %)".into()),
            (self.agent_restart_ms <= 3_600_000, "agent_restart_ms must be at most 3600000 (1 hour); use maintenance mode for longer work".into()),
            (self.archive_flush_interval_ms <= 60_000, "archive_flush_interval_ms must be at most 60000 (1 minute)".into()),
            (self.failback_after_ms == 0 || self.failback_after_ms >= 1_000, "failback_after_ms must be 0 (no failback) or at least 1000 (1 second)".into()),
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

    /// The keys whose text is case-sensitive and is parsed when it is used, with their values.
    pub fn text_keys(&self) -> [(&'static str, &str); 6] {
        [
            ("backup_schedule", &self.backup_schedule),
            ("drill_schedule", &self.drill_schedule),
            ("verify_schedule", &self.verify_schedule),
            ("compare_schedule", &self.compare_schedule),
            ("schedule_time_zone", &self.schedule_time_zone),
            ("backup_retention", &self.backup_retention),
        ]
    }

    pub(crate) fn is_default_flush_interval(ms: &u64) -> bool {
        *ms == ARCHIVE_FLUSH_INTERVAL_MS
    }

    pub(crate) fn is_default_agent_restart(ms: &u64) -> bool {
        *ms == AGENT_RESTART_MS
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
