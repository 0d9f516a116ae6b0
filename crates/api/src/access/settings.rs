//! The settings that an operator may change. Every other setting needs an admin, because any
//! extension can add a parameter that runs a command or names a file.

use crate::{apply_policy_changes, policy_edit::policy_pairs};
use sempre_model::{
    Policy,
    access::Role,
    policy::{Durability, KEYS},
};

const PARAMETERS: [&str; 21] = [
    "from_collapse_limit",
    "huge_pages",
    "jit",
    "join_collapse_limit",
    "log_autovacuum_min_duration",
    "log_checkpoints",
    "log_connections",
    "log_disconnections",
    "log_lock_waits",
    "log_slow_query_time",
    "log_temp_files",
    "long_query_time",
    "net.maxincomingconnections",
    "operationprofiling.slowopthresholdms",
    "plan_cache_mode",
    "setparameter.cursortimeoutmillis",
    "slow_query_log",
    "storage.wiredtiger.engineconfig.cachesizegb",
    "table_definition_cache",
    "table_open_cache",
    "tmp_table_size",
];
const PREFIXES: [&str; 11] = [
    "autovacuum",
    "bgwriter_",
    "checkpoint_",
    "enable_",
    "innodb_io_",
    "log_min_",
    "max_",
    "min_",
    "optimizer_",
    "tcp_",
    "vacuum_",
];
const SUFFIXES: [&str; 9] = [
    "_buffer_size",
    "_buffers",
    "_cache_size",
    "_concurrency",
    "_cost",
    "_mem",
    "_pool_size",
    "_statistics_target",
    "_timeout",
];
/// The parts of names that concern durability, replication, logins or the logging of errors.
const RESTRICTED: [&str; 13] = [
    "archive",
    "binlog",
    "flush",
    "slot",
    "sync",
    "wal_sender",
    "wal_receiver",
    "replica",
    "slave",
    "wsrep",
    "password",
    "log_min_messages",
    "log_min_error",
];

/// Whether a parameter only tunes resources, timeouts, the planner or logging.
pub fn is_tuning_parameter(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('-', "_");
    let has_pattern = PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    let is_built_in = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    PARAMETERS.contains(&name.as_str())
        || has_pattern && is_built_in && !RESTRICTED.iter().any(|part| name.contains(part))
}

/// The keys whose values would change, with the new values. An invalid request is returned as it is.
pub fn changed_keys(old: &Policy, changes: &[(String, String)]) -> Vec<(String, String)> {
    let Ok(new) = apply_policy_changes(old, changes) else { return changes.to_vec() };
    let pairs = policy_pairs(&new).into_iter().zip(policy_pairs(old));
    pairs.filter(|(new, old)| new != old).map(|((key, value), _)| (key.into(), value)).collect()
}

/// The first key of a change that is invalid, or that may weaken durability, backups or access.
pub fn restricted_key(old: &Policy, changes: &[(String, String)]) -> Option<String> {
    let mut keys = changed_keys(old, changes).into_iter().map(|(key, _)| key);
    let Ok(new) = apply_policy_changes(old, changes) else { return keys.next() };
    keys.find(|key| !match key.as_str() {
        "durability" => new.durability != Durability::Async,
        "strict" => new.strict,
        "sync_count" => new.sync_count > old.sync_count,
        name => KEYS.iter().any(|key| key.name == name && key.role <= Role::Operator),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replication_timeouts_and_login_limits_need_an_admin() {
        for name in
            ["wal_sender_timeout", "max_wal_senders", "max_password_errors", "log_min_messages"]
        {
            assert!(!is_tuning_parameter(name), "{name}");
        }
        assert!(is_tuning_parameter("statement_timeout"));
    }
}
