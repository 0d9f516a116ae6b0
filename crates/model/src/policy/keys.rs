//! The table of policy keys. It defines [`Policy`], its stored form and `docs/reference/policy.md`.
//!
//! A release refuses a policy with a key that it does not know. A key above feature level 1 is
//! therefore stored only while it differs from its default, and that default must never change.

use super::{Durability, OldWal, OnCrash};
use crate::{FeatureLevel, access::Role, drain::SwitchoverWait, virtual_ip::VirtualIps};
use serde::{Deserialize, Serialize, Serializer, ser::SerializeStruct};

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Milliseconds, or a duration such as `2s`.
    Milliseconds,
    /// Bytes, or a size such as `16MB`.
    Bytes,
    /// A whole number.
    Count,
    /// Parts per million.
    PartsPerMillion,
    /// `true` or `false` (also `on`, `off`, `yes`, `no`).
    Flag,
    /// A cron expression, or nothing.
    Cron,
    /// The name of a time zone, or nothing.
    TimeZone,
    /// Rules in the syntax of [`crate::retention`].
    Retention,
    /// The name of a zone, which is case-sensitive, or nothing.
    Zone,
    /// The name of a member, or nothing.
    Name,
    /// Names, separated by commas.
    Names,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// IP addresses with prefix lengths, separated by commas, or `none`.
    Addresses,
}

/// One key of the policy.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name of the key.
    pub name: &'static str,
    /// The heading of its section in the reference.
    pub topic: &'static str,
    /// The type of its value.
    pub unit: Unit,
    /// The feature level that added the key.
    pub level: FeatureLevel,
    /// The lowest role that may give it any value.
    pub role: Role,
    /// Its description.
    pub meaning: &'static str,
}

const DURABILITY: &str = "Durability";
const DETECTION: &str = "Failure detection";
const LEASE: &str = "Lease and Raft elections";
const FAILOVER: &str = "Failover";
const ZONES: &str = "Zones";
const SWITCHOVER: &str = "Switchover";
const ROUTING: &str = "Routing";
const SLOTS: &str = "Replication slots";
const ARCHIVING: &str = "Log archiving";
const BACKUPS: &str = "Backups and restore drills";
const ACCESS: &str = "Access";
const RETENTION: &str = "Backup retention";

macro_rules! keys {
    ($(
        $name:ident: $type:ty = $default:expr, $unit:ident $(($choices:expr))?,
        level $level:literal, $role:ident, $topic:ident, $meaning:literal
    )*) => {
        /// The settings of the whole cluster.
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct Policy {
            $(#[doc = $meaning] pub $name: $type,)*
        }

        impl Default for Policy {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        /// All keys, in the order in which they are stored.
        pub const KEYS: &[Key] = &[$(Key {
            name: stringify!($name),
            topic: $topic,
            unit: Unit::$unit $(($choices))?,
            level: FeatureLevel($level),
            role: Role::$role,
            meaning: $meaning,
        }),*];

        impl Policy {
            /// Each key, and whether its value differs from the default.
            fn compare_with_defaults(&self) -> impl Iterator<Item = (&'static Key, bool)> {
                let default = Self::default();
                KEYS.iter().zip([$(self.$name != default.$name),*])
            }

            /// Serializes the keys whose entry in `included` is true.
            fn serialize_keys<S: Serializer>(
                &self,
                included: &[bool],
                serializer: S,
            ) -> Result<S::Ok, S::Error> {
                let count = included.iter().filter(|is_included| **is_included).count();
                let mut fields = serializer.serialize_struct("Policy", count)?;
                let mut included = included.iter();
                $(if included.next() == Some(&true) {
                    fields.serialize_field(stringify!($name), &self.$name)?;
                })*
                fields.end()
            }
        }
    };
}

impl Policy {
    /// The keys whose values differ from their defaults.
    pub fn changed_keys(&self) -> impl Iterator<Item = &'static Key> {
        self.compare_with_defaults().filter_map(|(key, is_changed)| is_changed.then_some(key))
    }

    /// The level that a member needs to read this policy.
    pub fn feature_level(&self) -> FeatureLevel {
        self.changed_keys().map(|key| key.level).max().unwrap_or(FeatureLevel::FIRST)
    }

    /// Serializes every key, including those that are not stored while they have their default.
    pub fn serialize_all<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.serialize_keys(&[true; KEYS.len()], serializer)
    }
}

impl Serialize for Policy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let keys = self.compare_with_defaults();
        let stored: Vec<_> =
            keys.map(|(key, is_changed)| is_changed || key.level.is_first()).collect();
        self.serialize_keys(&stored, serializer)
    }
}

keys! {
    durability: Durability = Durability::Quorum, Choice(&["quorum", "sync", "async"]), level 1, Admin, DURABILITY,
        "What a commit waits for: any `sync_count` standbys of the sync set (`quorum`), the first \
         `sync_count` by priority (`sync`), or only the primary's disk (`async`)."
    sync_count: usize = 1, Count, level 1, Admin, DURABILITY,
        "The number of standbys that must flush a commit before it is acknowledged."
    sync_spares: usize = 1, Count, level 1, Admin, DURABILITY,
        "The number of standbys in the sync set beyond `sync_count`, so that losing one does not stall commits."
    strict: bool = false, Flag, level 1, Admin, DURABILITY,
        "Keep waiting for `sync_count` standbys when fewer are available. Writes then stop instead of continuing with fewer copies."
    sync_across_zones: bool = false, Flag, level 2, Admin, DURABILITY,
        "Every commit waits for a standby outside the primary's [zone](../guides/zones.md), so \
         that the loss of that zone loses no commit. While no such standby is available, commits \
         wait in the primary's zone, or stop with `strict`."
    max_lag_bytes: u64 = 1 << 20, Bytes, level 1, Admin, DURABILITY,
        "With `durability=async`, the largest replication lag of a standby that an automatic \
         failover promotes. Also the default lag limit of `/readiness`."
    heartbeat_ms: u64 = 150, Milliseconds, level 1, Admin, DETECTION,
        "The interval between heartbeats on each network path. At least 20 ms."
    detect_ms: u64 = 500, Milliseconds, level 1, Operator, DETECTION,
        "A member is unreachable after this time without a heartbeat on any network path. At least two heartbeat intervals."
    path_detect_ms: u64 = 300, Milliseconds, level 1, Operator, DETECTION,
        "A network path is down after this time without a heartbeat. At least two heartbeat intervals."
    lease_ttl_ms: u64 = 2_000, Milliseconds, level 1, Admin, LEASE,
        "How long the primary may serve after one lease renewal. At least four heartbeat intervals \
         plus `lease_margin_ms`, and at most 5 minutes."
    lease_margin_ms: u64 = 100, Milliseconds, level 1, Admin, LEASE,
        "How long before the lease expires the guard begins to kill the database. At least 20 ms."
    clock_drift_ppm: u64 = 1_000, PartsPerMillion, level 1, Admin, LEASE,
        "The largest tolerated difference between the clock rates of two members. At most 100000."
    election_min_ms: u64 = 500, Milliseconds, level 1, Admin, LEASE,
        "The minimum Raft election timeout. At least two heartbeat intervals. A change takes effect immediately, without an election."
    election_max_ms: u64 = 1_000, Milliseconds, level 1, Admin, LEASE,
        "The maximum Raft election timeout. More than `election_min_ms`, and at most 1 minute. It \
         bounds the time in which the cluster state cannot change after the Raft leader is lost. \
         A command waits three times as long for a leader, but at least 3 s and at most 75 s."
    hang_ms: u64 = 2_000, Milliseconds, level 1, Operator, DETECTION,
        "A database that does not respond to a liveness query for this long is considered hung, \
         and a hung primary is replaced. At least 500 ms."
    sync_timeout_ms: u64 = 1_000, Milliseconds, level 1, Admin, DURABILITY,
        "A synchronous standby that is down or unreachable for this long is removed from the sync set."
    startup_grace_ms: u64 = 10_000, Milliseconds, level 1, Admin, FAILOVER,
        "How long the cluster waits for the last primary after all members have restarted."
    agent_restart_ms: u64 = 60_000, Milliseconds, level 2, Operator, FAILOVER,
        "How long the primary keeps running after a planned stop of its agent. No failover happens \
         in that time. At most 1 hour. With 0, the agent switches over before it stops."
    fast_promotion: bool = false, Flag, level 1, Admin, FAILOVER,
        "Promote as soon as the sync set is fenced, without waiting for the old lease to expire. \
         Until it expires, clients that still reach the old primary can read stale data. Requires \
         `durability=quorum`."
    on_crash: OnCrash = OnCrash::Auto, Choice(&["auto", "restart", "failover"]), level 1, Operator, FAILOVER,
        "The response when only the primary's database process crashes: `restart` it in place, \
         `failover` to a standby, or choose whichever is estimated to be faster (`auto`)."
    preferred_zone: String = String::new(), Zone, level 2, Operator, ZONES,
        "The [zone](../guides/zones.md) in which the primary should run. A failover prefers it after the zone of the failed primary."
    preferred_member: String = String::new(), Name, level 2, Operator, ZONES,
        "The member that should be the primary. It ranks before the other members of `preferred_zone`."
    failback_after_ms: u64 = 0, Milliseconds, level 2, Operator, ZONES,
        "The primary returns to the preferred member or zone by a switchover once a member there \
         has been healthy for this long. Each recent failback doubles the time. At least 1 second; \
         0 disables failback."
    drain_timeout_ms: u64 = 1_000, Milliseconds, level 1, Operator, SWITCHOVER,
        "How long sessions may finish their work while new transactions wait."
    switchover_wait_ms: SwitchoverWait = SwitchoverWait::default(), Milliseconds, level 4, Operator, SWITCHOVER,
        "How long a switchover or a step of a rolling restart \
         [waits](../guides/operations.md#long-transactions) for long transactions and for sessions \
         that cannot migrate, before it is refused. With 0, it does not wait, and closes them \
         after `drain_timeout_ms`."
    switchover_warm_up_ms: u64 = 15_000, Milliseconds, level 1, Operator, SWITCHOVER,
        "How long a switchover may wait while routers open connections to the target in advance. 0 disables the warm-up."
    switchover_max_lag_bytes: u64 = 16 << 20, Bytes, level 1, Operator, SWITCHOVER,
        "The largest replication lag of a switchover target."
    route_max_lag_bytes: u64 = 16 << 20, Bytes, level 1, Operator, ROUTING,
        "The largest replication lag of a standby that receives read-only connections."
    route_read_only_fallback: bool = true, Flag, level 1, Operator, ROUTING,
        "Send read-only connections to the primary when no standby qualifies."
    route_stale_reads: bool = true, Flag, level 1, Operator, ROUTING,
        "While there is no known primary, send read-only connections to standbys although their lag is unknown."
    write_anywhere: bool = false, Flag, level 1, Admin, ROUTING,
        "Group topology and NDB Cluster only. Every member accepts writes on its database port, \
         while the router still connects to the primary. If two concurrent transactions change the \
         same rows, one fails."
    route_hold_max: usize = 10_000, Count, level 1, Operator, ROUTING,
        "The maximum number of client connections that are held while there is no primary."
    route_hold_timeout_ms: u64 = 30_000, Milliseconds, level 1, Operator, ROUTING,
        "How long a client connection is held while there is no primary."
    client_tls: bool = false, Flag, level 1, Admin, ROUTING,
        "Every router offers TLS, even if encrypted sessions then cannot migrate: a standalone \
         router without a certificate passes TLS through to the database. Use it for MariaDB. For \
         PostgreSQL, prefer `route_tls`."
    route_tls: bool = false, Flag, level 2, Admin, ROUTING,
        "PostgreSQL only. A router offers TLS if it can end TLS itself, so that encrypted sessions \
         migrate. If the database has a certificate of yours, members present that one. `sempre \
         init` turns it on unless it is given `client_tls`."
    slot_max_wal_bytes: u64 = 16 << 30, Bytes, level 1, Admin, SLOTS,
        "The maximum amount of WAL that a replication slot may retain. 0 means no limit."
    logical_slots: bool = true, Flag, level 1, Admin, SLOTS,
        "With `wal_level = logical`, standbys keep copies of the primary's logical replication \
         slots, so that consumers continue after a failover or switchover. PostgreSQL 17 and later \
         synchronize slots created with `failover` regardless of this key."
    physical_slots: String = String::new(), Names, level 2, Admin, SLOTS,
        "PostgreSQL only. The physical replication slots of your own consumers, such as \
         `pg_receivewal`, that [survive a failover or \
         switchover](../guides/replication-slots.md#physical-slots). At most 10."
    archive_in_sync_set: bool = false, Flag, level 1, Admin, ARCHIVING,
        "When fewer than `sync_count` standbys are available, commits wait for backup repositories \
         in their place. Those commits survive the loss of every database."
    archive_flush_interval_ms: u64 = 1_000, Milliseconds, level 2, Admin, ARCHIVING,
        "The minimum interval between writes of the log to an S3 repository while no commit waits \
         for the repository. At most 1 minute. With 0, the log is written after every commit."
    recover_from_backup: bool = false, Flag, level 1, Admin, ARCHIVING,
        "When the primary is lost and no standby is left, a member without data restores from a \
         repository in the sync set and becomes primary."
    recover_from_backup_after_ms: u64 = 10_000, Milliseconds, level 1, Admin, ARCHIVING,
        "How long the cluster waits for the last primary before `recover_from_backup` applies."
    backup_interval_ms: u64 = 0, Milliseconds, level 1, Admin, BACKUPS,
        "The interval between scheduled base backups to each repository, and between backups of each file set. 0 disables the schedule."
    backup_max_bytes_per_s: u64 = 0, Bytes, level 1, Operator, BACKUPS,
        "The maximum number of bytes that a base backup or file backup reads per second. 0 means no limit."
    backup_threads: u64 = 0, Count, level 3, Operator, BACKUPS,
        "The number of [threads](../guides/backup.md#base-backups) of a backup, a scheduled drill \
         or a seeding, at most 64. Each needs up to 40 MB of memory. 0 means a quarter of the \
         member's CPUs, from 2 to 4."
    backup_refuse_wrong_pages: bool = false, Flag, level 1, Admin, BACKUPS,
        "Fail a base backup if a page has a wrong checksum. Otherwise the backup completes and raises an alarm."
    backup_keep_last: u32 = 0, Count, level 1, Admin, RETENTION,
        "Keep this many of the newest backups. If every retention key is 0, all backups are kept."
    backup_keep_hourly: u32 = 0, Count, level 1, Admin, RETENTION,
        "Keep the newest backup of each hour, for this many hours that have a backup."
    backup_keep_daily: u32 = 0, Count, level 1, Admin, RETENTION,
        "Keep the newest backup of each day in `schedule_time_zone`, for this many days that have a backup."
    backup_keep_weekly: u32 = 0, Count, level 1, Admin, RETENTION,
        "Keep the newest backup of each week, for this many weeks that have a backup."
    backup_keep_monthly: u32 = 0, Count, level 1, Admin, RETENTION,
        "Keep the newest backup of each month, for this many months that have a backup."
    backup_keep_yearly: u32 = 0, Count, level 1, Admin, RETENTION,
        "Keep the newest backup of each year, for this many years that have a backup."
    backup_window_ms: u64 = 0, Milliseconds, level 1, Admin, RETENTION,
        "The window for point-in-time recovery. All backups within it are kept, and so is the last backup before it."
    backup_old_wal: OldWal = OldWal::Auto, Choice(&["auto", "keep", "remove"]), level 3, Admin, RETENTION,
        "Whether to `keep` or `remove` the [log between backups](../guides/backup.md#retention) \
         that are older than the recovery window. `auto` keeps it only in a repository that a \
         release before 0.3.0 created."
    backup_rpo_ms: u64 = 0, Milliseconds, level 1, Admin, BACKUPS,
        "The recovery point objective (RPO). `sempre status` warns when commits older than this are in no repository. 0 means no objective."
    backup_rto_ms: u64 = 0, Milliseconds, level 1, Admin, BACKUPS,
        "The recovery time objective (RTO). `sempre status` warns when the last restore drill took longer. 0 means no objective."
    drill_interval_ms: u64 = 0, Milliseconds, level 1, Admin, BACKUPS,
        "The interval between scheduled restore drills from each repository. A member other than \
         the primary runs the drill if possible, and its duration is recorded. 0 disables the \
         schedule."
    compare_interval_ms: u64 = 0, Milliseconds, level 3, Operator, DURABILITY,
        "The interval between scheduled [comparisons of the members' \
         data](../guides/divergence.md#comparing-the-members). With 0, only PostgreSQL is \
         compared, once in each period of the scheduled scrubs."
    backup_schedule: String = String::new(), Cron, level 3, Admin, BACKUPS,
        "The [times](../guides/backup.md#schedules) of backups in cron syntax, such as `0 2 * * *`. It replaces `backup_interval_ms`."
    drill_schedule: String = String::new(), Cron, level 3, Admin, BACKUPS,
        "The times of restore drills. It replaces `drill_interval_ms`."
    verify_schedule: String = String::new(), Cron, level 3, Admin, BACKUPS,
        "The times at which each repository and each copy is verified."
    compare_schedule: String = String::new(), Cron, level 3, Operator, DURABILITY,
        "The times of comparisons of the members' data. It replaces `compare_interval_ms`."
    schedule_time_zone: String = String::new(), TimeZone, level 3, Admin, BACKUPS,
        "The time zone of all schedules, such as `Europe/Berlin`. Without it, they use UTC."
    backup_retention: String = String::new(), Retention, level 3, Admin, RETENTION,
        "The retention of single repositories, file sets and images, such as `offsite daily=30; files:etc last=5`."
    virtual_ips: VirtualIps = VirtualIps::default(), Addresses, level 2, Admin, ROUTING,
        "The [virtual IPs](../guides/routing.md#virtual-ip) on which one member's routing ports \
         answer, such as `10.0.0.100/24,fd00::100/64`. At most one per network, and 8 in all."
    virtual_ip_follows_primary: bool = false, Flag, level 2, Operator, ROUTING,
        "Move the virtual IPs to the primary whenever it can hold them. A switchover then ends the sessions that use them."
    restrict_anonymous_reads: bool = false, Flag, level 3, Admin, ACCESS,
        "Without a [token](../guides/security.md#anonymous-reads), the REST port answers only \
         health checks and metrics. A standalone PostgreSQL router then needs `--token-file`. \
         `sempre setup` turns it on."
    scrub_interval_ms: u64 = 7 * 86_400_000, Milliseconds, level 4, Operator, DURABILITY,
        "The interval between scheduled [scrubs](../guides/divergence.md#damaged-pages) of each \
         member. The members take turns. 0 disables the schedule, and with it the default \
         comparison of PostgreSQL members."
    scrub_schedule: String = String::new(), Cron, level 4, Operator, DURABILITY,
        "The times at which all members begin a scrub. It replaces `scrub_interval_ms`."
    scrub_max_bytes_per_s: u64 = 16 << 20, Bytes, level 4, Operator, DURABILITY,
        "The rate at which a scrub reads on each member. 0 means no limit."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_key_is_stored_in_its_place_and_raises_the_level_only_when_changed() {
        let stored = |policy: &Policy| serde_json::to_string(policy).unwrap();
        let mut policy = Policy { strict: true, ..Policy::default() };
        assert!(stored(&policy).contains(r#""strict":true,"max_lag_bytes":1048576,"#));
        assert_eq!(policy.feature_level(), FeatureLevel(1));
        policy.sync_across_zones = true;
        assert!(stored(&policy).contains(r#""strict":true,"sync_across_zones":true,"max_lag"#));
        assert_eq!(policy.feature_level(), FeatureLevel(2));
        policy.backup_threads = 1;
        assert_eq!(policy.feature_level(), FeatureLevel(3));
        assert!(!stored(&policy).contains("scrub"));
        policy.scrub_interval_ms = 0;
        assert_eq!(policy.feature_level(), FeatureLevel(4));
        assert_eq!(serde_json::from_str::<Policy>(&stored(&policy)).unwrap(), policy);
    }

    #[test]
    fn switchover_wait_is_stored_as_it_was_read() {
        for (stored, wait_ms, level) in
            [(None, 60_000, 1), (Some(60_000), 60_000, 4), (Some(0), 0, 4)]
        {
            let mut form = serde_json::to_value(Policy::default()).unwrap();
            if let Some(stored) = stored {
                form["switchover_wait_ms"] = stored.into();
            }
            let policy = Policy::deserialize(&form).unwrap();
            assert_eq!(u64::from(policy.switchover_wait_ms), wait_ms);
            assert_eq!(policy.feature_level(), FeatureLevel(level));
            assert_eq!(serde_json::to_value(policy).unwrap(), form);
        }
    }

    #[test]
    fn unit_agrees_with_the_name() {
        for key in KEYS {
            let by_name = match key.name {
                name if name.ends_with("_ms") => Unit::Milliseconds,
                name if name.ends_with("_bytes") || name.ends_with("_bytes_per_s") => Unit::Bytes,
                name if name.ends_with("_ppm") => Unit::PartsPerMillion,
                _ => key.unit,
            };
            assert_eq!(key.unit, by_name, "{}", key.name);
        }
    }
}
