//! Translates the keys of Patroni's dynamic configuration, for `/config` and `sempre config set`.

use super::{bad, policy_pairs};
use crate::units::show_ms;
use sempre_model::{
    Policy,
    policy::{Durability, PolicyError},
};

/// Patroni's keys that have an equivalent, and the policy key of each.
pub const EQUIVALENTS: [(&str, &str); 5] = [
    ("ttl", "lease_ttl_ms"),
    ("maximum_lag_on_failover", "max_lag_bytes"),
    ("synchronous_mode", "durability"),
    ("synchronous_mode_strict", "strict"),
    ("synchronous_node_count", "sync_count"),
];

/// Patroni's keys that have no equivalent, with the reason.
const IGNORED: [(&[&str], &str); 12] = [
    (
        &["loop_wait", "retry_timeout", "primary_race_backoff"],
        "failure detection is set with heartbeat_ms and detect_ms",
    ),
    (
        &[
            "primary_start_timeout",
            "primary_stop_timeout",
            "master_start_timeout",
            "master_stop_timeout",
        ],
        "the reaction to a crashed or hung primary is set with on_crash and hang_ms",
    ),
    (&["maximum_lag_on_syncnode"], "a standby leaves the sync set after sync_timeout_ms"),
    (&["failsafe_mode"], "there is no external configuration store that could fail"),
    (&["check_timeline", "max_timelines_history"], "sempre manages timelines itself"),
    (
        &["standby_cluster"],
        "the role of a site changes only with `sempre site switchover` or `sempre site failover`",
    ),
    (
        &["slots", "ignore_slots"],
        "declare physical slots with physical_slots, and create logical slots with SQL; see docs/guides/replication-slots.md",
    ),
    (
        &["member_slots_ttl", "postgresql.use_slots"],
        "members always use replication slots, limited by slot_max_wal_bytes",
    ),
    (
        &[
            "postgresql.use_pg_rewind",
            "postgresql.remove_data_directory_on_rewind_failure",
            "postgresql.remove_data_directory_on_diverged_timelines",
        ],
        "a former primary is always rewound, or cloned again",
    ),
    (&["postgresql.recovery_conf"], "sempre configures replication and recovery itself"),
    (&["postgresql.pg_ident"], "each member uses its own pg_ident.conf"),
    (
        &[
            "postgresql.parameters_primary",
            "postgresql.parameters_replica",
            "postgresql.parameters_standby_leader",
            "postgresql.pg_hba_primary",
            "postgresql.pg_hba_replica",
            "postgresql.pg_hba_standby_leader",
            "postgresql.pg_ident_primary",
            "postgresql.pg_ident_replica",
            "postgresql.pg_ident_standby_leader",
        ],
        "the configuration does not depend on the role of a member",
    ),
];

/// Why this key of Patroni, or a key below it, has no effect. `None` for all other keys.
pub fn ignored_reason(key: &str) -> Option<&'static str> {
    let covers = |name: &&str| {
        key.strip_prefix(*name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    IGNORED.iter().find(|(names, _)| names.iter().any(covers)).map(|(_, reason)| *reason)
}

/// The policy change for a key of Patroni or of the policy; `None` for all other keys.
///
/// A value of `None` selects sempre's default. Patroni's default would turn synchronous commit off.
pub fn policy_change(
    key: &str,
    value: Option<&str>,
) -> Result<Option<(String, String)>, PolicyError> {
    let name = EQUIVALENTS.iter().find(|(patroni, _)| *patroni == key).map_or(key, |pair| pair.1);
    let mut defaults = policy_pairs(&Policy::default()).into_iter();
    let Some((_, default)) = defaults.find(|(known, _)| *known == name) else { return Ok(None) };
    let value = match (key, value) {
        (_, None) => default,
        ("ttl", Some(seconds)) if seconds.trim().parse::<f64>().is_ok() => format!("{seconds}s"),
        ("synchronous_mode", Some(mode)) => match mode.trim().to_ascii_lowercase().as_str() {
            "quorum" => "quorum".into(),
            "on" | "true" | "yes" | "1" => "sync".into(),
            "off" | "false" | "no" | "0" => "async".into(),
            _ => return Err(bad(key, mode, "give true, false or quorum")),
        },
        (_, Some(value)) => value.to_owned(),
    };
    Ok(Some((name.to_owned(), value)))
}

/// The guarantees that a change of the policy weakens.
pub fn weakened_guarantees(old: &Policy, new: &Policy) -> Vec<String> {
    let is_async = new.durability == Durability::Async;
    let mut warnings = Vec::new();
    if is_async && (old.durability != Durability::Async || new.max_lag_bytes > old.max_lag_bytes) {
        warnings.push(format!(
            "durability is async: a failover can lose acknowledged commits, up to {} bytes of WAL",
            new.max_lag_bytes
        ));
    }
    if !is_async && old.strict && !new.strict {
        warnings.push("strict is off: commits stop waiting when too few standbys are left".into());
    }
    if !is_async && new.sync_count < old.sync_count {
        warnings.push(format!(
            "sync_count was lowered from {} to {}: commits wait for fewer standbys",
            old.sync_count, new.sync_count
        ));
    }
    for (key, was_on, is_on) in [
        ("restrict_anonymous_reads", old.restrict_anonymous_reads, new.restrict_anonymous_reads),
        ("client_tls", old.client_tls, new.client_tls),
        ("route_tls", old.route_tls, new.route_tls),
    ] {
        if was_on && !is_on {
            warnings.push(format!("{key} is turned off: access to the cluster is less protected"));
        }
    }
    if u64::from(old.switchover_wait_ms) > 0 && u64::from(new.switchover_wait_ms) == 0 {
        warnings
            .push("switchover_wait_ms is 0: planned changes interrupt long transactions".into());
    }
    if new.lease_ttl_ms > old.lease_ttl_ms {
        warnings.push(format!(
            "lease_ttl_ms was raised: a failover after the loss of a host waits up to {}",
            show_ms(new.lease_ttl_ms)
        ));
    }
    warnings
}
