//! The table of policy keys, from which `docs/reference/policy.md` is generated.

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
    /// Text in the syntax that the description gives.
    Text,
    /// One name, or nothing.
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
    ($($name:ident $topic:ident $unit:ident $(($choices:expr))?, $meaning:literal)*) => {
        /// All keys, in the order of the fields of `Policy`.
        pub const KEYS: &[Key] = &[$(Key {
            name: stringify!($name),
            topic: $topic,
            unit: Unit::$unit $(($choices))?,
            meaning: $meaning,
        }),*];
    };
}

keys! {
    durability DURABILITY Choice(&["quorum", "sync", "async"]),
        "What a commit waits for: any `sync_count` standbys of the sync set (`quorum`), the first `sync_count` by priority (`sync`), or only the primary's disk (`async`)."
    sync_count DURABILITY Count,
        "The number of standbys that must flush a commit before it is acknowledged."
    sync_spares DURABILITY Count,
        "The number of standbys in the sync set beyond `sync_count`, so that losing one does not stall commits."
    strict DURABILITY Flag,
        "Keep waiting for `sync_count` standbys when fewer are available. Writes then stop instead of continuing with fewer copies."
    sync_across_zones DURABILITY Flag,
        "Every commit waits for a standby outside the primary's [zone](../guides/zones.md), so that the loss of that zone loses no commit. While no such standby is available, commits wait in the primary's zone, or stop with `strict`."
    max_lag_bytes DURABILITY Bytes,
        "With `durability=async`, the largest replication lag of a standby that an automatic failover promotes. Also the default lag limit of `/readiness`."
    heartbeat_ms DETECTION Milliseconds,
        "The interval between heartbeats on each network path. At least 20 ms."
    detect_ms DETECTION Milliseconds,
        "A member is unreachable after this time without a heartbeat on any network path. At least two heartbeat intervals."
    path_detect_ms DETECTION Milliseconds,
        "A network path is down after this time without a heartbeat. At least two heartbeat intervals."
    lease_ttl_ms LEASE Milliseconds,
        "How long the primary may serve after one lease renewal. At least four heartbeat intervals plus `lease_margin_ms`, and at most 5 minutes."
    lease_margin_ms LEASE Milliseconds,
        "How long before the lease expires the guard begins to kill the database. At least 20 ms."
    clock_drift_ppm LEASE PartsPerMillion,
        "The largest tolerated difference between the clock rates of two members. At most 100000."
    election_min_ms LEASE Milliseconds,
        "The minimum Raft election timeout. At least two heartbeat intervals. A change takes effect immediately, without an election."
    election_max_ms LEASE Milliseconds,
        "The maximum Raft election timeout. More than `election_min_ms`, and at most 1 minute. It bounds the time in which the cluster state cannot change after the Raft leader is lost."
    hang_ms DETECTION Milliseconds,
        "A database that does not respond to a liveness query for this long is considered hung, and a hung primary is replaced. At least 500 ms."
    sync_timeout_ms DURABILITY Milliseconds,
        "A synchronous standby that is down or unreachable for this long is removed from the sync set."
    startup_grace_ms FAILOVER Milliseconds,
        "How long the cluster waits for the last primary after all members have restarted."
    agent_restart_ms FAILOVER Milliseconds,
        "How long the primary keeps running after a planned stop of its agent. No failover happens in that time. At most 1 hour. With 0, the agent switches over before it stops. Needs feature level 2."
    fast_promotion FAILOVER Flag,
        "Promote as soon as the sync set is fenced, without waiting for the old lease to expire. Until it expires, clients that still reach the old primary can read stale data. Requires `durability=quorum`."
    on_crash FAILOVER Choice(&["auto", "restart", "failover"]),
        "The response when only the primary's database process crashes: `restart` it in place, `failover` to a standby, or choose whichever is estimated to be faster (`auto`)."
    preferred_zone ZONES Name,
        "The [zone](../guides/zones.md) in which the primary should run. A failover prefers it after the zone of the failed primary."
    preferred_member ZONES Name,
        "The member that should be the primary. It ranks before the other members of `preferred_zone`."
    failback_after_ms ZONES Milliseconds,
        "The primary returns to the preferred member or zone by a switchover once a member there has been healthy for this long. Each recent failback doubles the time. At least 1 second; 0 disables failback."
    drain_timeout_ms SWITCHOVER Milliseconds,
        "How long sessions may finish their work before they are closed."
    switchover_warm_up_ms SWITCHOVER Milliseconds,
        "How long a switchover may wait while routers open connections to the target in advance. 0 disables the warm-up."
    switchover_max_lag_bytes SWITCHOVER Bytes,
        "The largest replication lag of a switchover target."
    route_max_lag_bytes ROUTING Bytes,
        "The largest replication lag of a standby that receives read-only connections."
    route_read_only_fallback ROUTING Flag,
        "Send read-only connections to the primary when no standby qualifies."
    route_stale_reads ROUTING Flag,
        "While there is no known primary, send read-only connections to standbys although their lag is unknown."
    write_anywhere ROUTING Flag,
        "Group topology and NDB Cluster only. Every member accepts writes on its database port, while the router still connects to the primary. If two concurrent transactions change the same rows, one fails."
    route_hold_max ROUTING Count,
        "The maximum number of client connections that are held while there is no primary."
    route_hold_timeout_ms ROUTING Milliseconds,
        "How long a client connection is held while there is no primary."
    client_tls ROUTING Flag,
        "Every router offers TLS, even if encrypted sessions then cannot migrate: a standalone router without a certificate passes TLS through to the database. Use it for MariaDB. For PostgreSQL, prefer `route_tls`."
    route_tls ROUTING Flag,
        "PostgreSQL only. A router offers TLS if it can end TLS itself, so that encrypted sessions migrate. If the database has a certificate of yours, members present that one. `sempre init` turns it on unless it is given `client_tls`. Needs feature level 2."
    slot_max_wal_bytes SLOTS Bytes,
        "The maximum amount of WAL that a replication slot may retain. 0 means no limit."
    logical_slots SLOTS Flag,
        "With `wal_level = logical`, standbys keep copies of the primary's logical replication slots, so that consumers continue after a failover or switchover. PostgreSQL 17 and later synchronize slots created with `failover` regardless of this key."
    physical_slots SLOTS Names,
        "PostgreSQL only. The physical replication slots of your own consumers, such as `pg_receivewal`, that [survive a failover or switchover](../guides/physical-slots.md). At most 10. Needs feature level 2."
    archive_in_sync_set ARCHIVING Flag,
        "When fewer than `sync_count` standbys are available, commits wait for backup repositories in their place. Those commits survive the loss of every database."
    archive_flush_interval_ms ARCHIVING Milliseconds,
        "The minimum interval between writes of the log to an S3 repository while no commit waits for the repository. At most 1 minute. With 0, the log is written after every commit. Needs feature level 2."
    recover_from_backup ARCHIVING Flag,
        "When the primary is lost and no standby is left, a member without data restores from a repository in the sync set and becomes primary."
    recover_from_backup_after_ms ARCHIVING Milliseconds,
        "How long the cluster waits for the last primary before `recover_from_backup` applies."
    backup_interval_ms BACKUPS Milliseconds,
        "The interval between scheduled base backups to each repository, and between backups of each file set. 0 disables the schedule."
    backup_max_bytes_per_s BACKUPS Bytes,
        "The maximum number of bytes that a base backup or file backup reads per second. 0 means no limit."
    backup_threads BACKUPS Count,
        "The number of [threads](../guides/backup.md#large-databases) of a backup, a scheduled drill or a seeding, at most 64. Each needs up to 40 MB of memory. 0 means a quarter of the member's CPUs, from 2 to 4. Needs feature level 3."
    backup_refuse_wrong_pages BACKUPS Flag,
        "Fail a base backup if a page has a wrong checksum. Otherwise the backup completes and raises an alarm."
    backup_keep_last RETENTION Count,
        "Keep this many of the newest backups. If every retention key is 0, all backups are kept."
    backup_keep_hourly RETENTION Count,
        "Keep the newest backup of each hour, for this many hours that have a backup."
    backup_keep_daily RETENTION Count,
        "Keep the newest backup of each day in `schedule_time_zone`, for this many days that have a backup."
    backup_keep_weekly RETENTION Count,
        "Keep the newest backup of each week, for this many weeks that have a backup."
    backup_keep_monthly RETENTION Count,
        "Keep the newest backup of each month, for this many months that have a backup."
    backup_keep_yearly RETENTION Count,
        "Keep the newest backup of each year, for this many years that have a backup."
    backup_window_ms RETENTION Milliseconds,
        "The window for point-in-time recovery. All backups within it are kept, and so is the last backup before it."
    backup_old_wal RETENTION Choice(&["auto", "keep", "remove"]),
        "Whether to `keep` or `remove` the [log between backups](../guides/backup.md#retention) that are older than the recovery window. `auto` keeps it only in a repository that a release before 0.3.0 created. Needs feature level 3."
    backup_rpo_ms BACKUPS Milliseconds,
        "The recovery point objective (RPO). `sempre status` warns when commits older than this are in no repository. 0 means no objective."
    backup_rto_ms BACKUPS Milliseconds,
        "The recovery time objective (RTO). `sempre status` warns when the last restore drill took longer. 0 means no objective."
    drill_interval_ms BACKUPS Milliseconds,
        "The interval between scheduled restore drills from each repository. A member other than the primary runs the drill if possible, and its duration is recorded. 0 disables the schedule."
    compare_interval_ms DURABILITY Milliseconds,
        "The interval between scheduled [comparisons of the members' data](../guides/compare.md). 0 disables the schedule. Needs feature level 3."
    backup_schedule BACKUPS Text,
        "The [times](../guides/schedules.md) of backups in cron syntax, such as `0 2 * * *`. It replaces `backup_interval_ms`. Needs feature level 3."
    drill_schedule BACKUPS Text,
        "The times of restore drills. It replaces `drill_interval_ms`. Needs feature level 3."
    verify_schedule BACKUPS Text,
        "The times at which each repository and each copy is verified. Needs feature level 3."
    compare_schedule DURABILITY Text,
        "The times of comparisons of the members' data. It replaces `compare_interval_ms`. Needs feature level 3."
    schedule_time_zone BACKUPS Text,
        "The time zone of all schedules, such as `Europe/Berlin`. Without it, they use UTC. Needs feature level 3."
    backup_retention RETENTION Text,
        "The retention of single repositories, file sets and images, such as `offsite daily=30; files:etc last=5`. Needs feature level 3."
    virtual_ips ROUTING Addresses,
        "The [virtual IPs](../guides/virtual-ip.md) on which one member's routing ports answer, such as `10.0.0.100/24,fd00::100/64`. At most one per network, and 8 in all. Needs feature level 2."
    virtual_ip_follows_primary ROUTING Flag,
        "Move the virtual IPs to the primary whenever it can hold them. A switchover then ends the sessions that use them. Needs feature level 2."
    restrict_anonymous_reads ACCESS Flag,
        "Without a [token](../guides/access.md#anonymous-reads), the REST port answers only health checks and metrics. A standalone PostgreSQL router then needs `--token-file`. `sempre setup` turns it on. Needs feature level 3."
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy_edit::{apply_policy_changes, policy_pairs};
    use sempre_model::Policy;
    use std::{fs, path::Path};

    const INTRODUCTION: &str = "# Policy reference

<!-- Generated from crates/api/src/policy_edit/keys.rs. Run its tests with SEMPRE_UPDATE_DOCS=1. -->

The policy holds the settings of the whole cluster. Every key can be changed at run time:

```sh
sempre config set lease_ttl_ms=5s
```

The policy is validated as a whole, so change keys that depend on each other in one command.

- A duration is a number of milliseconds, or has a unit: `500ms`, `2s`, `3min`, `1h`, `1d`.
- A size is a number of bytes, or has a unit: `512kB`, `16MB`, `1GB`. Units are powers of 1024.
- A boolean is `true` or `false`. `on`, `off`, `yes` and `no` are also accepted.
- On MariaDB and MySQL, one transaction counts as 4 kB of replication lag.
- [MongoDB](../engines/mongodb.md#parameters) has no lease and no lag in bytes, and refuses the keys
  that have no effect on it.

The [glossary](../concepts/glossary.md) defines sync set, lease and network path.
[Engines](../engines/README.md) lists the features that each database supports. The settings of a
single member are in its [config file](config-file.md).
";

    /// `value` in the largest unit that divides it, as it can be typed.
    fn with_unit(value: &str, units: &[(u64, &str)]) -> String {
        let number: u64 = value.parse().unwrap();
        let unit = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
        unit.map_or(value.to_owned(), |(size, name)| format!("{}{name}", number / size))
    }

    fn row(key: &Key, value: &str) -> String {
        let (kind, default) = match key.unit {
            Unit::Milliseconds => {
                ("duration".into(), with_unit(value, &[(60_000, "min"), (1_000, "s"), (1, "ms")]))
            }
            Unit::Bytes => ("size".into(), with_unit(value, &[(1 << 30, "GB"), (1 << 20, "MB")])),
            Unit::Count => ("integer".into(), value.into()),
            Unit::PartsPerMillion => ("parts per million".into(), value.into()),
            Unit::Name => ("name".into(), value.into()),
            Unit::Text => ("text".into(), value.into()),
            Unit::Names => ("list".into(), value.into()),
            Unit::Flag => ("boolean".into(), value.into()),
            Unit::Addresses => ("addresses".into(), value.into()),
            Unit::Choice(words) => (format!("`{}`", words.join("`, `")), value.into()),
        };
        let typed = apply_policy_changes(&Policy::default(), &[(key.name.into(), default.clone())]);
        assert_eq!(typed, Ok(Policy::default()), "{}={default}", key.name);
        let default = if default.is_empty() { "empty".into() } else { format!("`{default}`") };
        format!("| `{}` | {kind} | {default} | {} |\n", key.name, key.meaning)
    }

    /// One section per topic, in the order in which the topics first appear.
    fn reference() -> String {
        let mut sections: Vec<(&str, String)> = Vec::new();
        for (key, (_, default)) in KEYS.iter().zip(policy_pairs(&Policy::default())) {
            match sections.iter_mut().find(|(topic, _)| *topic == key.topic) {
                Some((_, rows)) => rows.push_str(&row(key, &default)),
                None => sections.push((key.topic, row(key, &default))),
            }
        }
        let header = "| Key | Type | Default | Description |\n|---|---|---|---|";
        sections.iter().fold(INTRODUCTION.to_owned(), |page, (topic, rows)| {
            format!("{page}\n## {topic}\n\n{header}\n{rows}")
        })
    }

    #[test]
    fn policy_reference_is_current() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/policy.md");
        if std::env::var_os("SEMPRE_UPDATE_DOCS").is_some() {
            fs::write(&path, reference()).unwrap();
        }
        let page = fs::read_to_string(&path).unwrap_or_default();
        assert_eq!(page, reference(), "the page is stale: set SEMPRE_UPDATE_DOCS=1");
    }
}
