//! Parses and applies changes of the policy that are given as text.
//!
//! The keys come from the serialized form of [`Policy`], so a new key needs only its row in
//! [`KEYS`].

mod keys;
pub mod patroni;

pub use keys::{KEYS, Key, Unit};

use crate::units::{parse_bytes, parse_ms};
use sempre_model::{
    Policy,
    policy::{PolicyError, nearest},
};
use serde_json::{Map, Value};

/// Applies `changes`, given as pairs of key and text value. Either all apply or none does.
///
/// `*_ms` keys accept `2s` and `500ms`, `*_bytes` keys accept `16MB`, and booleans accept `on` and
/// `off`. The result is validated as a whole.
pub fn apply_policy_changes(
    policy: &Policy,
    changes: &[(String, String)],
) -> Result<Policy, PolicyError> {
    let mut map = as_map(policy);
    for (name, value) in changes {
        let Some(present) = map.get(name.as_str()) else {
            return Err(PolicyError::UnknownKey {
                key: name.clone(),
                nearest: nearest(name, map.keys().map(String::as_str)),
            });
        };
        let read = read_value(name, present, value)?;
        map.insert(name.clone(), read);
        // Deserialize after each change, so that an error names its key.
        from_map(map.clone()).map_err(|reason| bad(name, value, reason))?;
    }
    let policy = from_map(map).map_err(|reason| {
        PolicyError::Contradiction(format!("the policy cannot be read: {reason}"))
    })?;
    policy.validate()?;
    Ok(policy)
}

/// All keys with their values as text, in the order of [`KEYS`].
pub fn policy_pairs(policy: &Policy) -> Vec<(&'static str, String)> {
    let map = as_map(policy);
    KEYS.iter().map(|key| (key.name, show_value(map.get(key.name)))).collect()
}

fn show_value(value: Option<&Value>) -> String {
    match value {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => String::new(),
    }
}

/// The keys that differ from their defaults, with their values.
pub(crate) fn non_default_values(policy: &Policy) -> Map<String, Value> {
    let defaults = as_map(&Policy::default());
    let mut map = as_map(policy);
    map.retain(|key, value| defaults.get(key) != Some(value));
    map
}

/// The policy with every key, including those that are not stored while they have their default.
pub(crate) fn as_map(policy: &Policy) -> Map<String, Value> {
    match serde_json::to_value(policy) {
        Ok(Value::Object(mut map)) => {
            map.insert("agent_restart_ms".into(), policy.agent_restart_ms.into());
            map.insert("archive_flush_interval_ms".into(), policy.archive_flush_interval_ms.into());
            let old_wal = serde_json::to_value(policy.backup_old_wal).unwrap_or_default();
            map.insert("backup_old_wal".into(), old_wal);
            map.insert("backup_threads".into(), policy.backup_threads.into());
            map.insert("compare_interval_ms".into(), policy.compare_interval_ms.into());
            map.insert("failback_after_ms".into(), policy.failback_after_ms.into());
            map.insert("preferred_member".into(), policy.preferred_member.as_str().into());
            map.insert("preferred_zone".into(), policy.preferred_zone.as_str().into());
            map.insert("sync_across_zones".into(), policy.sync_across_zones.into());
            map.insert("physical_slots".into(), policy.physical_slots.as_str().into());
            map.insert("restrict_anonymous_reads".into(), policy.restrict_anonymous_reads.into());
            map.insert("route_tls".into(), policy.route_tls.into());
            map.insert("virtual_ips".into(), policy.virtual_ips.to_string().into());
            map.extend(policy.text_keys().map(|(key, text)| (key.into(), text.into())));
            let follows = policy.virtual_ip_follows_primary;
            map.insert("virtual_ip_follows_primary".into(), follows.into());
            map
        }
        // A struct of plain fields always serializes to an object.
        _ => Map::new(),
    }
}

fn from_map(map: Map<String, Value>) -> Result<Policy, String> {
    serde_json::from_value(Value::Object(map)).map_err(|error| error.to_string())
}

fn bad(key: &str, value: &str, reason: impl Into<String>) -> PolicyError {
    PolicyError::BadValue { key: key.into(), value: value.into(), reason: reason.into() }
}

/// Parses `value` as the type of `present`, in the unit that the key's suffix names.
fn read_value(key: &str, present: &Value, value: &str) -> Result<Value, PolicyError> {
    let value = value.trim();
    match present {
        Value::Bool(_) => match value.to_ascii_lowercase().as_str() {
            "true" | "on" | "yes" | "1" => Ok(Value::Bool(true)),
            "false" | "off" | "no" | "0" => Ok(Value::Bool(false)),
            _ => Err(bad(key, value, "expected true or false")),
        },
        Value::Number(_) if key.ends_with("_ms") => {
            parse_ms(value).map(Value::from).ok_or_else(|| {
                bad(key, value, "expected milliseconds, or a duration such as 500ms or 2s")
            })
        }
        Value::Number(_) if key.ends_with("_bytes") || key.ends_with("_bytes_per_s") => {
            parse_bytes(value).map(Value::from).ok_or_else(|| {
                bad(key, value, "expected bytes, or a size such as 512kB, 16MB or 1GB")
            })
        }
        Value::Number(_) => value
            .parse::<u64>()
            .map(Value::from)
            .map_err(|_| bad(key, value, "expected a whole number")),
        _ if Policy::default().text_keys().iter().any(|(name, _)| *name == key) => {
            let checked = match key {
                _ if value.is_empty() => Ok(()),
                "backup_retention" => sempre_model::retention::parse(value).map(drop),
                "schedule_time_zone" => sempre_decide::schedule::check_zone(value),
                _ => sempre_decide::schedule::check(value),
            };
            checked.map(|()| value.into()).map_err(|why| bad(key, value, why))
        }
        // The name of a zone is case-sensitive.
        _ if key == "preferred_zone" => Ok(Value::String(value.into())),
        _ => Ok(Value::String(value.to_ascii_lowercase())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::policy::{Durability, OnCrash};

    fn change(changes: &[(&str, &str)]) -> Result<Policy, PolicyError> {
        let changes: Vec<_> =
            changes.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        apply_policy_changes(&Policy::default(), &changes)
    }

    #[test]
    fn values_accept_units_and_any_case() {
        let expected = Policy {
            lease_ttl_ms: 5_000,
            heartbeat_ms: 120,
            route_max_lag_bytes: 1 << 30,
            strict: true,
            durability: Durability::Sync,
            on_crash: OnCrash::Restart,
            sync_count: 2,
            ..Policy::default()
        };
        let changed = change(&[
            ("lease_ttl_ms", "5s"),
            ("heartbeat_ms", " 120 ms"),
            ("route_max_lag_bytes", "1GB"),
            ("strict", "on"),
            ("durability", "Sync"),
            ("on_crash", "restart"),
            ("sync_count", "2"),
        ]);
        assert_eq!(changed, Ok(expected));
    }

    #[test]
    fn invalid_key_or_value_is_rejected_with_a_reason() {
        for (key, value, word) in [
            ("lease_tll_ms", "5s", "did you mean `lease_ttl_ms`?"),
            ("zzz", "1", "there is no policy key `zzz`"),
            ("lease_ttl_ms", "soon", "expected milliseconds"),
            ("max_lag_bytes", "much", "expected bytes"),
            ("strict", "maybe", "expected true or false"),
            ("sync_count", "-1", "expected a whole number"),
            ("durability", "none", "unknown variant"),
            ("lease_ttl_ms", "300ms", "lease_ttl_ms (300) must be at least"),
            ("lease_ttl_ms", "99999999999999999999s", "expected milliseconds"),
            ("clock_drift_ppm", "200000", "clock_drift_ppm"),
        ] {
            let error = change(&[(key, value)]).unwrap_err().to_string();
            assert!(error.contains(word), "{key}={value}: {error}");
        }
    }

    #[test]
    fn dependent_values_are_validated_together() {
        assert!(change(&[("heartbeat_ms", "1s")]).is_err());
        let together = [
            ("heartbeat_ms", "1s"),
            ("detect_ms", "3s"),
            ("path_detect_ms", "2s"),
            ("lease_ttl_ms", "10s"),
            ("election_min_ms", "2s"),
            ("election_max_ms", "4s"),
        ];
        assert!(change(&together).is_ok());
    }

    #[test]
    fn every_key_is_described_in_order() {
        let described: Vec<_> = KEYS.iter().map(|key| key.name).collect();
        // The field order of the struct, which a map would lose. A key of feature level 2 is
        // serialized only when it differs from its default.
        let policy = Policy {
            sync_across_zones: true,
            preferred_zone: "a".into(),
            preferred_member: "a".into(),
            failback_after_ms: 1,
            compare_interval_ms: 1,
            backup_schedule: "a".into(),
            drill_schedule: "a".into(),
            verify_schedule: "a".into(),
            compare_schedule: "a".into(),
            schedule_time_zone: "a".into(),
            backup_retention: "a".into(),
            backup_threads: 1,
            backup_old_wal: sempre_model::policy::OldWal::Keep,
            agent_restart_ms: 0,
            route_tls: true,
            physical_slots: "a".into(),
            archive_flush_interval_ms: 0,
            virtual_ips: "10.0.0.9/24".to_owned().try_into().unwrap(),
            virtual_ip_follows_primary: true,
            restrict_anonymous_reads: true,
            ..Policy::default()
        };
        let toml_order: Vec<String> = serde_json::to_string(&policy)
            .unwrap()
            .trim_matches(['{', '}'])
            .split(',')
            .map(|pair| pair.split(':').next().unwrap().trim_matches('"').to_owned())
            .collect();
        assert_eq!(described, toml_order);
        for key in KEYS {
            let by_name = match key.name {
                name if name.ends_with("_ms") => Unit::Milliseconds,
                name if name.ends_with("_bytes") => Unit::Bytes,
                name if name.ends_with("_ppm") => Unit::PartsPerMillion,
                _ => key.unit,
            };
            assert_eq!(key.unit, by_name, "{}", key.name);
            if let Unit::Choice(words) = key.unit {
                for word in words {
                    let changed = change(&[(key.name, word)]);
                    assert!(changed.is_ok(), "{}={word}: {changed:?}", key.name);
                }
            }
        }
    }
}
