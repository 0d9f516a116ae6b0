//! PostgreSQL parameters: those that sempre manages, and the checks of those that users set.

mod change;
mod file;
mod last_good;
mod trial;
mod values;

pub(crate) use change::FEEDBACK;
pub use change::{Stored, stored, unquote};
pub(crate) use file::{
    ConfigFile, DEPTH_MAX, included_files, parse_line, read_text, split_literal,
};
pub use last_good::LastGood;
pub use trial::{Configuration, Rejection, fatal_message};
pub(crate) use values::canonical;
pub use values::{parse_boolean, parse_integer};

/// A parameter that cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadParameter {
    /// sempre sets it.
    #[error("PostgreSQL parameter `{name}` is managed by sempre: {reason}")]
    Managed {
        /// Its name.
        name: String,
        /// The reason, with advice.
        reason: &'static str,
    },
    /// The name is invalid.
    #[error("`{name}` is not a valid PostgreSQL parameter name")]
    Name {
        /// The requested name.
        name: String,
    },
    /// The value is invalid.
    #[error("`{value}` is not a valid value for PostgreSQL parameter `{name}`: {reason}")]
    Value {
        /// Its name.
        name: String,
        /// The requested value.
        value: String,
        /// The reason.
        reason: String,
    },
}

const MEMBER: &str = "it is derived from the member's configuration file";
const POLICY: &str =
    "it is derived from the policy (durability, sync_count); see `sempre config show`";
const REPLICATION: &str = "it depends on which member is the primary";
const REWIND: &str = "it must be on, or pg_rewind could not rejoin a former primary";
const LOSS: &str = "it must be on, or acknowledged commits could be lost";
const RECOVERY: &str = "restores are done by `sempre restore --target DIR`";
const HBA: &str = "client lines of pg_hba.conf are set with `sempre config edit`";

/// Parameters a user cannot set, with the reason.
const MANAGED: [(&str, &str); 34] = [
    ("config_file", MEMBER),
    ("data_directory", MEMBER),
    ("hba_file", HBA),
    ("ident_file", HBA),
    ("listen_addresses", MEMBER),
    ("port", MEMBER),
    ("unix_socket_directories", "set `socket` in the member's configuration file"),
    ("cluster_name", "it is the name of the member"),
    ("primary_conninfo", REPLICATION),
    ("primary_slot_name", REPLICATION),
    ("promote_trigger_file", REPLICATION),
    ("synchronous_standby_names", POLICY),
    ("max_slot_wal_keep_size", "it is the policy's `slot_max_wal_bytes`"),
    ("sync_replication_slots", "it is on where wal_level is logical"),
    ("synchronized_standby_slots", POLICY),
    ("hot_standby", "standbys must accept monitoring queries"),
    ("ssl_sni", "pg_hosts.conf would replace the certificates that members and routers rely on"),
    ("wal_log_hints", REWIND),
    ("full_page_writes", REWIND),
    ("fsync", LOSS),
    (
        "restart_after_crash",
        "after a crash, clients may connect only once the standbys have all of the recovered WAL",
    ),
    ("recovery_target", RECOVERY),
    ("recovery_target_action", RECOVERY),
    ("recovery_target_inclusive", RECOVERY),
    ("recovery_target_lsn", RECOVERY),
    ("recovery_target_name", RECOVERY),
    ("recovery_target_time", RECOVERY),
    ("recovery_target_timeline", "standbys follow the latest timeline"),
    ("recovery_target_xid", RECOVERY),
    ("allow_system_table_mods", "it is for manual repairs in single-user mode"),
    ("ignore_checksum_failure", "it spreads damaged pages to every member"),
    ("ignore_invalid_pages", "it hides lost data on standbys"),
    ("zero_damaged_pages", "it destroys data on every member"),
    ("debug_assertions", "it cannot be changed"),
];

/// The managed parameters that have the same value on every member.
const ENFORCED: [(&str, &str); 11] = [
    ("hot_standby", "on"),
    ("ssl_sni", "off"),
    ("wal_log_hints", "on"),
    ("full_page_writes", "on"),
    ("fsync", "on"),
    ("restart_after_crash", "off"),
    ("recovery_target_timeline", "latest"),
    ("allow_system_table_mods", "off"),
    ("ignore_checksum_failure", "off"),
    ("ignore_invalid_pages", "off"),
    ("zero_damaged_pages", "off"),
];

/// Parameters that a user may raise, but not lower below what replication needs. They are also
/// removed from `postgresql.auto.conf`, where they would override `sempre.conf`.
pub(crate) const FLOORED: [&str; 3] = ["wal_level", "max_wal_senders", "max_replication_slots"];

/// Whether sempre manages this parameter.
pub fn is_managed(name: &str) -> bool {
    MANAGED.iter().any(|(managed, _)| *managed == name.to_ascii_lowercase())
}

/// Whether a managed parameter has this value anyway.
fn is_enforced(name: &str, value: &str) -> bool {
    let same = |enforced: &str| match parse_boolean(enforced) {
        Some(on) => parse_boolean(value) == Some(on),
        None => value.trim().eq_ignore_ascii_case(enforced),
    };
    ENFORCED.iter().any(|(managed, enforced)| *managed == name && same(enforced))
}

/// Whether a setting or a `pg_hba.conf` line appears to contain a secret.
pub(crate) fn has_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let words = ["password", "passwd", "passphrase", "secret", "token", "_key"];
    // `password` is also the name of an authentication method.
    text.contains('=') && words.iter().any(|word| text.contains(word))
}

/// Checks that a user may set this parameter to this value. [`crate::Instance::check_change`] finds
/// the names and values that PostgreSQL itself rejects.
pub fn check_parameter(name: &str, value: &str) -> std::result::Result<(), BadParameter> {
    let name = name.to_ascii_lowercase();
    let is_name = name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_.$".contains(c));
    if !is_name {
        return Err(BadParameter::Name { name });
    }
    if let Some((_, reason)) = MANAGED.iter().find(|(managed, _)| *managed == name) {
        return match is_enforced(&name, value) {
            true => Ok(()),
            false => Err(BadParameter::Managed { name, reason }),
        };
    }
    let wrong = |reason: &str| {
        Err(BadParameter::Value {
            name: name.clone(),
            value: value.to_owned(),
            reason: reason.to_owned(),
        })
    };
    if value.contains(['\0', '\n', '\r']) {
        return wrong("it must be one line");
    }
    let usual = canonical(&name, value);
    match name.as_str() {
        "ssl" if usual != "on" => wrong(
            "it must be on: replication between members is always encrypted (the policy's client_tls controls TLS for clients)",
        ),
        "wal_level" if !["replica", "logical"].contains(&usual.as_str()) => {
            wrong("it must be replica or logical, or standbys could not replicate")
        }
        "synchronous_commit" if !["on", "remote_apply"].contains(&usual.as_str()) => wrong(
            "it must be on or remote_apply; for asynchronous commits, set the policy's durability to async",
        ),
        "max_wal_senders" | "max_replication_slots"
            if usual.parse::<u32>().is_ok_and(|n| n < MIN_SENDERS) =>
        {
            wrong("replication needs at least 10")
        }
        _ => Ok(()),
    }
}

/// The minimum of `max_wal_senders` and `max_replication_slots`, which is PostgreSQL's default.
pub(crate) const MIN_SENDERS: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_and_harmful_parameters_are_refused_with_the_reason() {
        for (name, value, word) in [
            ("port", "1", "configuration file"),
            ("Primary_Conninfo", "", "which member is the primary"),
            ("fsync", "off", "lost"),
            ("wal_level", "minimal", "standbys"),
            ("ssl", "off", "encrypted"),
            ("synchronous_commit", "local", "durability"),
            ("max_wal_senders", "2", "at least"),
            ("max_wal_senders", "0x2", "at least"),
            ("Synchronous_Commit", "FALSE", "durability"),
            ("hot_standby", "of", "standbys"),
            ("a b", "1", "not a valid PostgreSQL parameter name"),
            ("work_mem", "1\nport=1", "one line"),
        ] {
            let error = check_parameter(name, value).unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
        for (name, value) in [
            ("work_mem", "8MB"),
            ("wal_level", "logical"),
            ("pg_stat_statements.max", "1"),
            ("FSYNC", "t"),
            ("synchronous_commit", "true"),
        ] {
            check_parameter(name, value).unwrap();
        }
    }
}
