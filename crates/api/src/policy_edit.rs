//! Parses and applies changes of the policy that are given as text.

#[cfg(test)]
mod keys;
pub mod patroni;

use crate::units::{parse_bytes, parse_ms};
use sempre_decide::schedule;
use sempre_model::{
    Policy,
    policy::{KEYS, Key, PolicyError, Unit, nearest},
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
        let Some(key) = KEYS.iter().find(|key| key.name == name) else {
            return Err(PolicyError::UnknownKey {
                key: name.clone(),
                nearest: nearest(name, KEYS.iter().map(|key| key.name)),
            });
        };
        let read = read_value(key, value.trim()).map_err(|why| bad(name, value.trim(), why))?;
        map.insert(name.clone(), read);
        // Deserialize after each change, so that an error names its key.
        from_map(map.clone()).map_err(|reason| bad(name, value, reason))?;
    }
    let mut changed = from_map(map).map_err(|reason| {
        PolicyError::Contradiction(format!("the policy cannot be read: {reason}"))
    })?;
    // The map does not tell whether this key has been set.
    if u64::from(changed.switchover_wait_ms) == u64::from(policy.switchover_wait_ms) {
        changed.switchover_wait_ms = policy.switchover_wait_ms;
    }
    changed.validate()?;
    Ok(changed)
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
    let mut map = as_map(policy);
    map.retain(|name, _| policy.changed_keys().any(|key| key.name == name));
    map
}

/// The policy with every key, including those that are not stored while they have their default.
pub(crate) fn as_map(policy: &Policy) -> Map<String, Value> {
    match policy.serialize_all(serde_json::value::Serializer) {
        Ok(Value::Object(map)) => map,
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

/// Parses `value` in the unit of its key.
fn read_value(key: &Key, value: &str) -> Result<Value, String> {
    let number = |parsed: Option<u64>, form: &str| {
        parsed.map(Value::from).ok_or_else(|| format!("expected {form}"))
    };
    match key.unit {
        Unit::Flag => match value.to_ascii_lowercase().as_str() {
            "true" | "on" | "yes" | "1" => Ok(Value::Bool(true)),
            "false" | "off" | "no" | "0" => Ok(Value::Bool(false)),
            _ => Err("expected true or false".into()),
        },
        Unit::Milliseconds => {
            number(parse_ms(value), "milliseconds, or a duration such as 500ms or 2s")
        }
        Unit::Bytes => number(parse_bytes(value), "bytes, or a size such as 512kB, 16MB or 1GB"),
        Unit::Count | Unit::PartsPerMillion => number(value.parse().ok(), "a whole number"),
        _ if value.is_empty() => Ok(value.into()),
        Unit::Cron => schedule::check(value).map(|()| value.into()),
        Unit::TimeZone => schedule::check_zone(value).map(|()| value.into()),
        Unit::Retention => sempre_model::retention::parse(value).map(|_| value.into()),
        Unit::Zone => Ok(value.into()),
        Unit::Name | Unit::Names | Unit::Choice(_) | Unit::Addresses => {
            Ok(value.to_ascii_lowercase().into())
        }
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
    fn change_of_another_key_keeps_the_stored_form_of_the_switchover_wait() {
        for switchover_wait_ms in [Default::default(), 0.into(), 60_000.into()] {
            let old = Policy { switchover_wait_ms, ..Policy::default() };
            let new = apply_policy_changes(&old, &[("drain_timeout_ms".into(), "3s".into())]);
            assert_eq!(new, Ok(Policy { drain_timeout_ms: 3_000, ..old }));
        }
    }

    #[test]
    fn every_listed_choice_is_accepted() {
        for key in KEYS {
            if let Unit::Choice(words) = key.unit {
                for word in words {
                    let changed = change(&[(key.name, word)]);
                    assert!(changed.is_ok(), "{}={word}: {changed:?}", key.name);
                }
            }
        }
    }
}
